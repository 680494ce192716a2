"""Recognises the format of a text with class names, and parses it.

A text has one name on each line, or names between commas; lines may be numbered. It may also be
JSON, a Python literal, a table with a header, YAML, or a label map. `contract.models.classes`
checks the names and puts them in order.

The scheduler reads such texts in its own process, so each step here takes linear time. Possessive
quantifiers (`*+`, `++`) keep the regular expressions from going over a run of blanks again.
"""

from __future__ import annotations

import contextlib
import csv
import json
import re
from collections.abc import Sequence
from itertools import product
from typing import Any

from tinymlaas.contract.models import label_map

NUMBER = "[0-9]{1,9}"
# A line such as "0: cat", in three groups: the number, the separator and the name.
_NUMBER_FIRST = re.compile(rf"({NUMBER})(\s*[:,;=)]\s*|\.?\s+)(.+)")
# A line such as "cat,0", in two groups: the name and the number.
_NUMBER_LAST = re.compile(rf"(.*?\S)(?: ?[:,;=]\s*|\t)({NUMBER})")
_NAME_COLUMNS = ("display_name", "class_name", "name", "label", "class", "category")
_NUMBER_COLUMNS = ("index", "id", "class_id", "idx", "number")
_MAX_TITLE_LINES = 8
# The keys under which JSON and YAML files keep the names, in order of preference.
_KEYS = ("id2label", "names", "class_names", "classes", "labels")
_YAML_KEY = re.compile(rf"""^["']?(?:{"|".join(_KEYS)})["']? *+:(?!\w)""", re.MULTILINE)
# Two items that begin with a dash, after any comments; or a whole text in one pair of brackets.
_YAML_LIST = re.compile(r"(?:(?:#.*+|---)?\n)*+-\s.*+\s++-\s|\[[^][]*+\]\Z")
# A line such as 0: "cat".
_YAML_QUOTED_ENTRY = re.compile(rf"""^{NUMBER}: ++["']""", re.MULTILINE)
_MAX_YAML_EVENTS = 30_000  # 4,096 numbered names take 8,192; each becomes a node in memory
_MAX_YAML_DEPTH = 20  # the library composes nodes recursively
# The tokens that Python prints differently from JSON: strings, numbers as keys, trailing commas,
# comments, parentheses and constants. A string without its closing quote matches too, so that its
# text is not scanned again.
_PYTHON_TOKEN = re.compile(
    r"""(?P<string>[uU]?(?P<quote>["'])(?:(?!(?P=quote))[^\\\n]|\\.)*+(?P=quote)?)"""
    r"|(?P<number>[0-9]++)(?P<key>\s*+:)?|,(?:\s++|#.*+)*+(?=[])}])|#.*+|[()]|True|False|None"
)
_JSON_SPELLINGS = {"(": "[", ")": "]", "True": "true", "False": "false", "None": "null"}


class NumberedNames(list[tuple[int, object]]):
    """Names with their class numbers, in the order of the text."""


class _RepeatedKey(ValueError):
    """A mapping has a key twice, so one of its names would be lost."""


def parse_class_names(text: str) -> object:
    """Return the names in `text` as a list, a mapping or `NumberedNames`.

    Raises:
        ValueError: the text is malformed in the format that it appears to have.
    """
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    stripped = text.strip()
    # A brace, or a bracket before a quote, a digit or the final bracket.
    if re.match(r"""\{|\[\s*+(["'0-9]|\]$)""", stripped):
        return _parse_literal(stripped)
    if label_map.is_label_map(text):
        return NumberedNames(label_map.parse_items(text))
    if _YAML_KEY.search(text) or _YAML_LIST.match(stripped) or _YAML_QUOTED_ENTRY.search(text):
        return _parse_yaml(text)
    return _parse_lines([line.strip() for line in stripped.splitlines()])


# ---------------------------------------------------------------------------------- JSON and YAML


def _parse_literal(text: str) -> object:
    """Parse class names from JSON, or from a list or dictionary as Python prints it."""
    for read in (_parse_json, _parse_python_literal):
        try:
            return _find_class_names(read(text))
        except _RepeatedKey:
            raise
        except (ValueError, SyntaxError, RecursionError):
            continue
    raise ValueError("it begins like JSON, but is no list or object of class names")


def _parse_json(text: str) -> object:
    # A name such as 0.10 keeps its digits.
    return json.loads(text, parse_float=str, object_pairs_hook=_dict_of_unique_keys)


def _parse_python_literal(text: str) -> object:
    """Parse a Python literal by rewriting it as JSON; Python's parser needs too much memory.

    That parser takes hundreds of bytes for each character.
    """
    import ast

    def as_json(token: re.Match[str]) -> str:
        if token["string"]:
            return json.dumps(ast.literal_eval(token["string"]))
        if token["number"]:
            return f'"{token["number"]}":' if token["key"] else token["number"]
        return _JSON_SPELLINGS.get(token[0], "")  # or a comment, or a comma after the last item

    return _parse_json(_PYTHON_TOKEN.sub(as_json, text))


def _dict_of_unique_keys(pairs: Sequence[tuple[str, object]]) -> dict[str, object]:
    mapping: dict[str, object] = {}
    for key, value in pairs:
        if key in mapping:
            raise _RepeatedKey(f"the key {key[:40]!r} is given twice")
        mapping[key] = value
    return mapping


def _find_class_names(document: object) -> object:
    """Return the part of a document that holds the names, as `id2label` does in a config.json."""
    if not isinstance(document, dict):
        return document
    nested = {key: value for key, value in document.items() if isinstance(value, list | dict)}
    for key in _KEYS:
        if key in nested:
            return nested[key]
    return next(iter(nested.values())) if len(nested) == len(document) == 1 else document


def _parse_yaml(text: str) -> object:
    """Return the names in YAML. Scalars stay text, so `no`, `007` and `1.10` are not converted."""
    import yaml

    loader = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
    try:
        depth = 0
        for count, event in enumerate(yaml.parse(text, loader)):
            if isinstance(event, yaml.CollectionStartEvent):
                depth += 1
            elif isinstance(event, yaml.CollectionEndEvent):
                depth -= 1
            if count > _MAX_YAML_EVENTS or depth > _MAX_YAML_DEPTH:
                raise ValueError("the YAML has too many values or levels for a list of names")
        node: Any = yaml.compose(text, loader)
    except (yaml.YAMLError, UnicodeError) as error:
        mark = getattr(error, "problem_mark", None)
        line_suffix = f" in line {mark.line + 1}" if mark else ""
        problem = str(getattr(error, "problem", None) or getattr(error, "reason", ""))
        raise ValueError(
            f"it looks like YAML, but has a fault{line_suffix}: {problem[:100]}"
        ) from None
    if node.id == "mapping":
        entries = {key.value: value for key, value in node.value if key.id == "scalar"}
        node = next((entries[key] for key in _KEYS if key in entries), node)
        if node.id == "scalar" and "," in node.value:
            return _split_line(node.value, ",")
    if node.id == "sequence":
        return [_scalar_text(item) for item in node.value]
    if node.id == "mapping":
        return _dict_of_unique_keys(
            [(_scalar_text(key), _scalar_text(value)) for key, value in node.value]
        )
    raise ValueError("the YAML has no list of names: write one as in names: [cat, dog]")


def _scalar_text(node: Any) -> str:
    if node.id != "scalar":
        line = node.start_mark.line + 1
        raise ValueError(f"line {line} of the YAML has a {node.id}, not a name: put it in quotes")
    return str(node.value)


# ---------------------------------------------------------------------------------- lines and CSV


def _parse_lines(lines: list[str]) -> list[str] | NumberedNames:
    """Parse class names that are on one line, in a table, or one on each line."""
    if len(lines) == 1 and (separator := next((c for c in ",;\t" if c in lines[0]), None)):
        return _split_line(lines[0], separator)
    if table := _parse_table_column(lines):
        return table
    non_empty = [line for line in lines if line]
    if numbered := _parse_leading_indices(non_empty) or _parse_trailing_indices(non_empty):
        return numbered
    if len(non_empty) < len(lines):
        raise ValueError(f"line {lines.index('') + 1} is empty: remove it, or name that class")
    return [_strip_quotes(line) for line in lines]


def _parse_leading_indices(lines: Sequence[str]) -> NumberedNames | None:
    """Return the lines split into class number and name, if they clearly begin with an index.

    A mark such as a colon makes it clear. A blank or a full stop is also found in names, as in
    "2 fingers", "20 km/h" and "1. Gang", and so is a mark between digits, as in "1,5 mm" and "2:1".
    """
    parsed = [match.groups() for match in map(_NUMBER_FIRST.fullmatch, lines) if match]
    numbers = [int(groups[0]) for groups in parsed]
    names = [groups[2] for groups in parsed]
    if not parsed or len(parsed) < len(lines) or min(numbers) > 1:
        return None
    has_weak_mark = any("\t" not in mark and mark.strip() in ("", ".") for _, mark, _ in parsed)
    between_digits = all(mark in (",", ":") and name[0].isdigit() for _, mark, name in parsed)
    if has_weak_mark or between_digits:
        # Class numbers are distinct and fairly dense, unlike quantities such as 20 and 50 km/h.
        counts_up = len(set(numbers)) == len(numbers) and max(numbers) <= 2 * len(numbers)
        # Two lines are no pattern, except for "0 no" and "1 yes", as Teachable Machine writes them.
        enough = len(lines) > 2 or (has_weak_mark and len(lines) == 2 and min(numbers) == 0)
        if not counts_up or not enough or _differ_mostly_in_numbers(names):
            return None
    return NumberedNames(zip(numbers, map(_strip_quotes, names), strict=True))


def _parse_trailing_indices(lines: Sequence[str]) -> NumberedNames | None:
    """Return the lines split into name and class number, if they clearly end with an index."""
    parsed = [match.groups() for match in map(_NUMBER_LAST.fullmatch, lines) if match]
    names = [groups[0] for groups in parsed]
    numbers = [int(groups[1]) for groups in parsed]
    if (
        not parsed
        or len(parsed) < len(lines)
        or min(numbers) > 1
        or _differ_mostly_in_numbers(names)
    ):
        return None
    # "ratio 2:1" and "1,5" are names, but "sensor 7,0" and "sensor 9,1" are the rows of a table.
    counts_up = sorted(numbers) == [*range(min(numbers), min(numbers) + len(numbers))]
    enough = len(lines) > 2 or min(numbers) == 0
    if all(name[-1].isdigit() for name in names) and not (counts_up and enough):
        return None
    return NumberedNames(zip(numbers, map(_strip_quotes, names), strict=True))


def _differ_mostly_in_numbers(names: Sequence[str]) -> bool:
    """Return whether these names differ mostly in their numbers, as "1 finger" and "2 fingers" do.

    A few equal names are normal in a long list: COCO's has "???" for each unused number.
    """
    # Remove plural endings. The result is true if a quarter or more of the names are then repeats.
    singular = {re.sub(r"(?<=\w\w)(?:es|s|e)\b", "", name.casefold()) for name in names}
    return 4 * len(singular) <= 3 * len(names)


def _split_line(line: str, separator: str) -> list[str]:
    """Split one line into class names at `separator`, which may also end the line."""
    cells = _parse_csv_rows([line], separator)[0]
    while cells and not cells[-1]:
        cells.pop()
    return [cell[1:-1] if re.fullmatch("'[^']*'", cell) else cell for cell in cells]


def _parse_csv_rows(lines: list[str], separator: str) -> list[list[str]]:
    try:
        ended = (f"{line}\n" for line in lines if line)  # a quoted cell keeps its line breaks
        rows = csv.reader(ended, delimiter=separator, skipinitialspace=True)
        return [[cell.strip() for cell in row] for row in rows]
    except csv.Error as error:
        raise ValueError(f"it is no table of class names: {error}") from None


def _parse_table_column(lines: list[str]) -> list[str] | NumberedNames | None:
    """Return the column of names, if the lines are a table whose header has one.

    A title or comments may come before a header that also has a column of class numbers.
    """
    for start, separator in product(range(min(len(lines), _MAX_TITLE_LINES + 1)), ",;\t"):
        cells = _parse_csv_rows([lines[start]], separator)[0] if separator in lines[start] else []
        headings = [re.sub("[ -]", "_", cell.lower()) for cell in cells]
        name_columns = [headings.index(heading) for heading in _NAME_COLUMNS if heading in headings]
        number_columns = [
            headings.index(heading) for heading in _NUMBER_COLUMNS if heading in headings
        ]
        if len(headings) < 2 or not name_columns or (start > 0 and not number_columns):
            continue
        rows = [row for row in _parse_csv_rows(lines[start + 1 :], separator) if any(row)]
        if any(len(row) != len(headings) for row in rows):
            raise ValueError(f"each row of the table needs {len(headings)} columns")
        for column in number_columns:
            if all(re.fullmatch(NUMBER, row[column]) for row in rows):
                return NumberedNames((int(row[column]), row[name_columns[0]]) for row in rows)
        return [row[name_columns[0]] for row in rows]
    return None


def _strip_quotes(text: str) -> str:
    """Return a name without the quotes that a spreadsheet or a JSON tool has put around it."""
    if re.fullmatch("'[^']*'", text):
        return text[1:-1]
    if "\\" in text and re.fullmatch(r'"(?:[^"\\]|\\.)*+"', text):
        with contextlib.suppress(ValueError):
            return str(json.loads(text))
    if re.fullmatch('"(?:[^"]|"")*+"', text):
        return text[1:-1].replace('""', '"')
    return text
