"""Reads what a sketch has printed, such as ``Accel: 0.1, 0.2`` or ``{"x":0.1}``, by its numbers.

Lines that have the same words and the same count of values are rows, whatever stands between the
values. A reading may also be printed as several such lines, which then repeat in one order.

A sketch is an Arduino program. A line is "printed" if its numbers stand among other text, and not
in cells of their own. A line's parts are what a pattern of `_VALUES` splits it into: text at even
indices, and values at odd ones. Its shape is its count of values and its text. The cycle is the
sequence of shapes that makes up one reading. A line is "filled" if it is not empty.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, compress, islice

import numpy as np

from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.clocks import is_stamp
from tinymlaas.data.samples.tables.number_notation import is_number
from tinymlaas.data.samples.tables.table_dialect import (
    CONTINUED,
    EMPTY,
    SEPARATORS,
    is_message,
    split_line,
)
from tinymlaas.data.samples.tables.table_text import HEAD_LINES, normalise_cell

_MAX_LINES_PER_ROW = 24
_MAX_LINE_CHARS = 2000
# A first cell is taken for a label only if it is the same in at least this many rows.
_MIN_LABELLED_ROWS = 10
_MIN_CYCLE_SHARE = 0.6  # of the lines that are looked at
_MAX_PLAIN_SHARE = 0.2  # lines of plain numbers, for each printed one
# A time of day, with or without a date, or a date alone.
_STAMP = (
    r"(?:\d{4}-\d\d-\d\d[T ]|\d\d?[/.]\d\d?[/.]\d{4} )?\d\d:\d\d:\d\d(?:\.\d+)?|\d{4}-\d\d-\d\d"
)
_DIGITS = r"(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?"
# A word is a value only between a name and the next one, as in label:walk.
_WORD_VALUE = (
    r"""(?:(?<=[:=])|(?<=[:=][ "'])|(?<=[:=] ["']))[^\W\d][\w-]{0,99}"""
    r"""(?=["']? ?(?:[,;|\t}]|$)| \w{1,40}[:=])"""
)
# Each pattern splits a line at its values. The first that fits as many lines as any other is used.
_VALUES = tuple(
    re.compile(rf"({_STAMP}|\b0x[0-9a-fA-F]+|{number}|{_WORD_VALUE})")
    for number in (
        # The digits in emg1, m/s^2 and "Sensor 1:" belong to words.
        rf"(?!(?<=[^\W\d])[ -]\d+ ?[:=]|(?<=[^\W\d][ -])\d+ ?[:=])(?:[-+]|(?<![\w.^])){_DIGITS}",
        # All digits are values, as in X12Y-3.
        rf"[-+]?{_DIGITS}",
    )
)
_DECIMAL_COMMA = re.compile(r"(?<=\d),(?=\d)")
# Signs that commas separate cells: 0.5, 1,-2 or 1,2,3.
_NO_DECIMAL_COMMA = re.compile(r"\d\.\d|\d,-\d|\d,\d+,\d")
# Such as x: 1 or rpm=900.
_NAMED_NUMBER = re.compile(r"""[^\W\d][^:=,;|\t]{0,40}[:=][ \t"'\[({<]{0,12}[-+]?\.?\d""")
# A first cell such as "Accel: 12" or "Accel 0.5", but not "user 1".
_PREFIXED = re.compile(
    r"""[^,;|\t]{0,80}?[^\W\d][^:=,;|\t]{0,40}?(?:[:=][\s"'\[({<]*[-+]?[\d.]+| [-+]?\d+\.\d+)"""
    r"(?:[eE][-+]?\d+)?(?:[\s,;|]|$)"
)
# Such as "idle 1.5". The group is the decimals.
_NUMBERED_LABEL = re.compile(r"[^\W\d][^:=]* [-+]?\d+\.(\d+)")
# Such as 9.81 m/s2. The group is the unit.
_DECIMAL_WITH_UNIT = re.compile(r"[-+]?\d+\.\d+ ?([^\d\s._,][^\d\s]{0,7}[23]?)")
# A digit that does not belong to a word, or a decimal number.
_LONE_DIGIT = re.compile(r"(?<![\w.])\d|\d\.\d")
_FILE_NAME = re.compile(r"\d_|_\d|\d\.[^\W\d]")
# Such as [1, 2, 3].
_BRACKETED = re.compile(r"[\[({<] *[-+]?\.?\d.*\d *[\])}>]")
# A number with words or signs around it, but not a name such as 0_NoGas, 12.png or 3rd floor.
_ADORNED = re.compile(r"\D*?[-+]?\d+(\.\d+)?( ?[^\d\s._,][^\d\s]{0,7}[23]?)?")
# The name at the end of the text before a value: with : or =, or else bare.
_NAME = re.compile(r"""([^\W\d][^:=,;|\t\n"'{}>]{0,40})["']? *[:=][\s"'\[({<]*$""")
_BARE_NAME = re.compile(r"([^\W\d]\w{0,40}) *$")
_WORD = re.compile(r"[^\W\d]\w*")
_BETWEEN_CELLS = " ".join(SEPARATORS)
_SPACING = str.maketrans("", "", EMPTY)
_Shape = tuple[int, str]
"""The count of a line's values, and the text around them without separators."""


@dataclass(frozen=True)
class _Style:
    """How a reading is printed: the `shapes` of its lines, when split by the pattern `values`."""

    values: re.Pattern[str]
    shapes: tuple[_Shape, ...]


def rewrite_printed_rows(
    lines: list[str], wanted_names: Sequence[str] = ()
) -> tuple[list[str], tuple[str, ...]]:
    """Rewrite printed readings as ``0.1,0.2``; return the lines, and the values' names if any.

    Each line keeps its place. A table is returned as it is. A capture may begin within a reading,
    so a reading begins with the line that gives its values the `wanted_names`, if any does.
    """
    if not any(map(_may_be_printed, _list_probes(lines))):
        return lines, ()
    filled = [line for line in lines if line.strip(EMPTY)]
    # Judge by lines from the middle and the end, since a capture may begin with boot messages.
    middle = max(len(filled) // 2 - HEAD_LINES // 2, 0)
    sample = (
        filled[middle : middle + HEAD_LINES] + filled[middle + HEAD_LINES :][-HEAD_LINES:]
        if filled[2 * HEAD_LINES :]
        else filled
    )
    sample = [line[:_MAX_LINE_CHARS] for line in sample]
    printed = lines
    if _has_decimal_commas(sample):
        printed, sample = (
            [_DECIMAL_COMMA.sub(".", x) for x in line_list] for line_list in (lines, sample)
        )
    if (style := _find_style(sample)) is None:
        return lines, ()
    # Split all lines in that style, and group them into rows of one reading each.
    parts = [style.values.split(line) for line in printed]
    shapes = [*map(_get_shape, parts)]
    filled_indices = [index for index, line in enumerate(printed) if line.strip(EMPTY)]
    beginnings = _list_first_readings(style.shapes, shapes, printed, filled_indices)
    names = (_name_values(_list_texts(parts, reading)) for reading in beginnings)
    plain_names = set(map(normalise_cell, wanted_names))
    fitting = compress(beginnings, (plain_names <= set(x) for x in names))
    cycle = [shapes[index] for index in next(chain(fitting, beginnings), ())] or style.shapes
    rows = _find_rows(cycle, shapes, filled_indices)
    if not rows or (len(cycle) == 1 and _begin_with_label([printed[row[0]] for row in rows])):
        return lines, ()
    first_row = "\n".join(printed[index] for index in rows[0])
    texts = _list_texts(parts, rows[0])
    value_names = _name_values(texts)
    # Unless each value has its own name, a line of headings above may name them.
    are_pairs = len(cycle) == 1 and all(map(_NAME.search, texts[:-1]))
    if (
        len(cycle) == 1
        and not are_pairs
        and (headings_above := _find_headings(lines[: rows[0][0]], first_row))
    ):
        if len(headings_above) != len(texts) - 1 or not _is_mostly_printed(first_row):
            return lines, ()  # a table with some columns of text
        value_names = headings_above
    return _join_values(lines, parts, rows, first_row), value_names


def _list_texts(parts: Sequence[list[str]], reading: Sequence[int]) -> list[str]:
    """Return the text before each value in the lines of a `reading`, and after its last value."""
    texts = [""]
    for index in reading:
        texts[-1] += "\n" + parts[index][0]
        texts += parts[index][2::2]
    return texts


def _begin_with_label(lines: Sequence[str]) -> bool:
    """Return whether `lines` are a table whose first cell is one label, such as ``idle 1.5``.

    The x of ``Accel 0.00, 0.01, 0.98`` may be constant too, but it has the decimals of y and z.
    """
    label, *cells = _split_cells(lines[0]) or [""]
    match = _NUMBERED_LABEL.fullmatch(label)
    if not match or len(lines) < _MIN_LABELLED_ROWS or not all(map(is_number, cells)):
        return False
    if all(len(cell.partition(".")[2]) == len(match[1]) for cell in cells):
        return False
    return all(_split_cells(line)[0] == label for line in lines)


def _list_probes(lines: Sequence[str]) -> list[str]:
    """Return a few lines from the middle and the end, so that a plain table costs no time."""
    middle = len(lines) // 2
    return [line[:_MAX_LINE_CHARS] for line in (*lines[middle : middle + 3], *lines[-4:])]


def _may_be_printed(line: str) -> bool:
    """Return whether a line gives any reason to search the whole file for printed readings."""
    if not line.strip(EMPTY + "0123456789.-+"):
        return False
    if ":" in line and not _list_stamps(line):
        return True
    cells = _split_cells(line)
    return any(map(_hides_number, cells)) or _is_printed(line) or _is_sentence(line, cells)


def _split_cells(line: str) -> list[str]:
    """Split a line at the separator that gives the most numbers, or else at spaces."""
    line = line.rstrip(_BETWEEN_CELLS)
    splittings = [split_line(line, separator) for separator in SEPARATORS if separator in line] or [
        line.split()
    ]
    rows = [[cell.strip(" \"'") for cell in cells] for cells in splittings]
    return max(rows, key=lambda cells: sum(map(is_number, cells)))


def _list_stamps(line: str) -> list[str]:
    return [cell for cell in _split_cells(line) if ":" in cell and is_stamp(cell)]


def _hides_number(cell: str) -> bool:
    """Return whether a cell has a number among other text, and is no time or name of a file."""
    if is_number(cell) or not _LONE_DIGIT.search(cell):
        return False
    return not (is_stamp(cell) or _FILE_NAME.search(cell))


def _is_sentence(line: str, cells: Sequence[str]) -> bool:
    """Return whether spaces divide a line into numbers and more words than a table has."""
    return cells == line.split() and 0 < 2 * sum(map(is_number, cells)) < len(cells)


def _is_printed(line: str) -> bool:
    """Return whether one line shows that its readings are not cells of their own.

    A table may have a column such as ``3.7 V``, ``user 1`` or ``rpm=900`` beside its numbers.
    """
    for stamp in _list_stamps(line):
        line = line.replace(stamp, "0")
    cells = _split_cells(line)
    named_count = len(_NAMED_NUMBER.findall(line))
    if _PREFIXED.match(line) or 0 < named_count >= sum(map(is_number, cells)):
        return True
    unit = _DECIMAL_WITH_UNIT.fullmatch(cells[-1]) if cells else None
    return bool(unit and unit[1] not in ("%", "V")) or _is_mostly_printed(line)


def _hides_readings(lines: Sequence[str], pattern: re.Pattern[str]) -> bool:
    """Return whether a number among the text of `lines` of one shape goes up and down."""
    rows = [_split_cells(line) for line in lines]
    is_sentence = _is_sentence(lines[0], rows[0])
    hidden = [
        [x for cell in row if is_sentence or _hides_number(cell) for x in pattern.findall(cell)]
        for row in rows
    ]
    for texts in zip(*filter(None, hidden), strict=False):
        with suppress(ValueError):  # a time or a word
            steps = np.diff([*map(float, texts)])
            if min((steps > 0).sum(), (steps < 0).sum()) > max(len(steps) / 10, 1):
                return True
    return False


def _is_mostly_printed(line: str) -> bool:
    """Return whether a line is in brackets, or most of its numbers have text attached."""
    if _BRACKETED.fullmatch(line.strip(EMPTY)):
        return True
    cells = _split_cells(line)
    number_count = sum(map(is_number, cells))
    if len(cells) == 1 and not number_count:  # such as X12Y13
        return len(re.findall(r"[^\W\d][-+]?\d", line)) > 1 or bool(re.search(r"\d\.\d", line))
    adorned_count = sum(not is_number(cell) and bool(_ADORNED.fullmatch(cell)) for cell in cells)
    return adorned_count > max(number_count, 1)


def _has_decimal_commas(lines: Sequence[str]) -> bool:
    """Return whether most lines are like ``x: 0,5 y: 1,25``."""
    if any(map(_NO_DECIMAL_COMMA.search, lines)):
        return False
    return 2 * sum(len(_DECIMAL_COMMA.findall(line)) > 1 for line in lines) > len(lines)


def _get_shape(parts: Sequence[str]) -> _Shape:
    return len(parts) // 2, "\0".join(parts[::2]).translate(_SPACING)


def _find_style(sample: Sequence[str]) -> _Style | None:
    """Return the style that fits most lines of the `sample`; None if they are rows of a table."""
    best = None
    best_count = 0
    for pattern in _VALUES:
        parts = [pattern.split(line) for line in sample]
        shapes = [*map(_get_shape, parts)]
        values = {shape: line_parts[1::2] for shape, line_parts in zip(shapes, parts, strict=True)}
        lines = defaultdict[_Shape, list[str]](list)
        for shape, line in zip(shapes, sample, strict=True):
            lines[shape].append(line)
        # `printed` has the shapes with numbers among text, and `numeric` all with numbers.
        printed = {
            shape
            for shape, shape_lines in lines.items()
            if _is_printed(shape_lines[0]) or _hides_readings(shape_lines, pattern)
        }
        numeric = [
            x for x in lines if x in printed or any(map(is_number, _split_cells(lines[x][0])))
        ]
        # Boot text may be the majority, but it has fewer numbers.
        weights = {x: len(lines[x]) * sum(map(is_number, values[x])) for x in numeric}
        if not any(weights.values()):
            continue
        cycle, count = _find_cycle(shapes, max(weights, key=weights.__getitem__))
        row = " ".join(lines[shape][0] for shape in cycle)
        is_printed = not printed.isdisjoint(cycle) or _is_printed(row)
        # A table with a column of free text has many shapes, each with as many numbers.
        rivals = [x for x in numeric if x not in cycle and x[0] >= cycle[0][0]]
        # In another, only some of the labels have numbers.
        plain_count = sum(
            len(lines[x]) for x in numeric if x not in (*printed, *cycle) and x[0] > 1
        )
        if count > best_count and count > sum(len(lines[shape]) for shape in rivals):
            is_capture = is_printed and plain_count <= _MAX_PLAIN_SHARE * count
            best = _Style(pattern, cycle) if is_capture else None
            best_count = count
        if count >= _MIN_CYCLE_SHARE * len(sample):
            break
    return best


def _find_cycle(shapes: Sequence[_Shape], usual_shape: _Shape) -> tuple[tuple[_Shape, ...], int]:
    """Return the shortest sequence of lines that repeats, and how many of the `shapes` it covers.

    It begins with the `usual_shape`, and is only that line unless others take turns with it.
    """
    starts = [index for index, shape in enumerate(shapes) if shape == usual_shape]
    if len(starts) >= _MIN_CYCLE_SHARE * len(shapes):
        return (usual_shape,), len(starts)
    # For each length, take the commonest sequence from a start. It must cover most lines, and
    # the usual shape must mostly come again right after it.
    for length in range(2, min(_MAX_LINES_PER_ROW, len(shapes) // 3) + 1):
        cycle = Counter(tuple(shapes[x : x + length]) for x in starts).most_common(1)[0][0]
        if len(cycle) == length and 2 * cycle.count(usual_shape) <= length:
            covered = length * len(_find_rows(cycle, shapes, range(len(shapes))))
            next_ones = [shapes[x + length] for x in starts if x + length < len(shapes)]
            repeats = next_ones.count(usual_shape) > _MIN_CYCLE_SHARE * len(next_ones)
            if repeats and covered >= _MIN_CYCLE_SHARE * len(shapes):
                return cycle, covered
    return (usual_shape,), len(starts)


def _list_first_readings(
    cycle: tuple[_Shape, ...], shapes: Sequence[_Shape], lines: Sequence[str], filled: Sequence[int]
) -> list[Sequence[int]]:
    """Return the lines of the readings with which a capture may begin, the likeliest first."""
    rotations = {cycle[first:] + cycle[:first] for first in range(len(cycle))}
    ranks = dict[tuple[_Shape, ...], tuple[bool, bool, bool, int]]()
    for position, index in enumerate(filled[: HEAD_LINES * len(cycle)]):
        rotation = tuple(shapes[x] for x in filled[position : position + len(cycle)])
        if rotation in rotations:
            follows_gap = index > 0 and not lines[index - 1].strip(EMPTY)
            is_later_axis = bool(re.match(r"\W*\w*[yz]\W*\0", rotation[0][1], re.IGNORECASE))
            # Prefer a first line that follows an empty line, then one without values (a title),
            # then one that is not a y or z axis, and then the earliest.
            rank = (not follows_gap, rotation[0][0] > 0, is_later_axis, position)
            ranks[rotation] = min(rank, ranks.get(rotation, rank))
    return [filled[rank[-1] : rank[-1] + len(cycle)] for rank in sorted(ranks.values())]


def _find_rows(
    cycle: Sequence[_Shape], shapes: Sequence[_Shape], filled: Sequence[int]
) -> list[Sequence[int]]:
    """Return the lines of each whole reading, among the `filled` ones."""
    sequence = [shapes[index] for index in filled]
    expected = list(cycle)
    rows = []
    position = 0
    while position < len(sequence):
        is_row = sequence[position : position + len(cycle)] == expected
        if is_row:
            rows.append(filled[position : position + len(cycle)])
        position += len(cycle) if is_row else 1
    return rows


def _find_headings(above: Sequence[str], row: str) -> tuple[str, ...]:
    """Return the headings among the last lines `above` the first `row`, if it has any."""
    width = len(_split_cells(row))
    for line in islice((x for x in reversed(above) if x.strip(EMPTY)), HEAD_LINES):
        cells = _split_cells(line)
        is_text = not (_is_printed(line) or any(map(is_number, cells)) or is_message(cells))
        if is_text and len(cells) == width and (width > 1 or not row.count(":")):
            return tuple(cells)
    return ()


def _join_values(
    lines: Sequence[str], parts: Sequence[list[str]], rows: Sequence[Sequence[int]], example: str
) -> list[str]:
    """Put the values of each row into its first line, and mark the pieces of rows as damaged."""
    row_texts: list[str | None] = [None] * len(lines)
    for row in rows:
        for index in row:
            row_texts[index] = CONTINUED
        row_texts[row[0]] = ",".join([value for index in row for value in parts[index][1::2]])
    row_words = {word for index in rows[0] for x in parts[index][::2] for word in _WORD.findall(x)}
    is_one_line = "\n" not in example
    rewritten = list[str]()
    was_damaged = False
    for line, line_parts, text in zip(lines, parts, row_texts, strict=True):
        own_words = set(_WORD.findall(line)) if text is None else set()
        # A line outside any row is a piece of one if it has values, and either a word of the rows
        # or no real word. It is damaged too if all its words are the rows'. `CONTINUED` marks a
        # line that belongs to the one before, and cells of "!" make a line count as damaged.
        is_piece = line_parts[1:] and (own_words & row_words or all(len(x) < 2 for x in own_words))
        is_damaged = text is None and bool(is_piece or (own_words and own_words <= row_words))
        if not is_damaged:
            rewritten.append(line if text is None else text)
        elif was_damaged and not is_one_line:
            rewritten.append(CONTINUED)
        else:  # its values may lack their names, so none must be read
            rewritten.append(",".join("!" * max(len(line_parts) // 2, 1)))
        was_damaged = is_damaged
    return rewritten


def _name_values(texts: Sequence[str]) -> tuple[str, ...]:
    """Return the name of each value, by the `texts` around them; none if they have no names."""
    before = texts[:-1]
    matches = [_NAME.search(text) for text in before]
    if not any(matches) and all(map(_BARE_NAME.search, before)):
        matches = [_BARE_NAME.search(text) for text in before]
    names = [match[1].strip() if match else "" for match in matches]
    if not any(names[1:]) and names[1:] and not headings.is_time(names[0]):
        return ()  # a word before all values names none of them
    if not any(names):
        return ()
    names = _share_prefixes(names)
    repeated = [name for name, count in Counter(names).items() if name and count > 1]
    section = ""
    for index, match in enumerate(matches):
        if match and names[index] in repeated:  # as in acc: x=1 y=2 gyro: x=3 y=4
            if names[index] == repeated[0]:
                section = "".join(_WORD.findall(before[index][: match.start()])[-1:])
            names[index] = f"{section} {names[index]}".strip()
    return _number_nameless(names)


def _share_prefixes(names: list[str]) -> list[str]:
    """Give the y and z of ``Acceleration x: 1, y: 2, z: 3`` the word before their x."""
    shared = list(names)
    for index, name in enumerate(names):
        following = [x.casefold() for x in names[index + 1 : index + 3]]
        if name.casefold().endswith((" x", "_x")) and following == ["y", "z"]:
            shared[index + 1 : index + 3] = (name[:-1] + x for x in names[index + 1 : index + 3])
    return shared


def _number_nameless(names: Sequence[str]) -> tuple[str, ...]:
    """Call the values of ``acc: 1, 2`` "acc 1" and "acc 2", and others by their places."""
    numbered = list(names)
    first = None  # the last value with a name that others may share
    for index, name in enumerate(names):
        if name:
            first = None if headings.is_time(name) or headings.may_be_time(name) else index
        elif first is None:
            numbered[index] = f"value {index + 1}"
        else:
            numbered[first] = f"{names[first]} 1"
            numbered[index] = f"{names[first]} {index - first + 1}"
    return tuple(numbered)
