"""Checks the names of a model's classes, and matches them with its outputs.

`contract.models.class_texts` parses the formats that people keep names in.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.class_texts import NUMBER, NumberedNames, parse_class_names
from tinymlaas.contract.text import decode_text

if TYPE_CHECKING:
    from tinymlaas.contract.models.evaluation import Meaning
    from tinymlaas.contract.models.model import ModelSummary
    from tinymlaas.contract.tensors import TensorSpec

MAX_CLASSES = 4096
MAX_CLASS_NAME_CHARS = 200
MAX_BYTES = (
    200_000  # see `names_json_bytes`; the names and the rest of an order must fit into a message
)
MAX_CLASS_TEXT_CHARS = 1 << 20
MAX_SEPARATORS = 200_000  # limits the parser's memory; it allows 48 for each of `MAX_CLASSES`
_SEPARATORS = "\n\v\f\r\x1c\x1d\x1e\x85\u2028\u2029\t,;'\"([{"
_TOO_MANY = f"give up to {MAX_CLASSES:,} names, of {MAX_BYTES:,} bytes in all"
_MAX_NAMES_SHOWN = 12
TFLITE_DETECTION_OPERATOR = "CUSTOM.TFLite_Detection_PostProcess"
# After these operators, an output holds only the best few classes, so its size does not tell how
# many classes the model has.
_DETECTION_OPERATORS = (TFLITE_DETECTION_OPERATOR, "NonMaxSuppression")
SELECTING_OPERATORS = (*_DETECTION_OPERATORS, "TopK", "TOPK_V2")
# An SVM's class comes from votes; without probabilities it need not have the highest score.
_OPERATORS_WITHOUT_CLASS_SCORES = (*_DETECTION_OPERATORS, "ai.onnx.ml.SVMClassifier")


def read_classes(value: object) -> tuple[str, ...]:
    """Return class names in class order, from a text, a list, or a number-to-name mapping.

    Raises:
        ValueError: there are none or too many, or their numbers are not clear.
    """
    if isinstance(value, str):
        if len(value) > MAX_CLASS_TEXT_CHARS or sum(map(value.count, _SEPARATORS)) > MAX_SEPARATORS:
            raise ValueError(f"the text is too long: {_TOO_MANY}")
        value = parse_class_names(value)
    if isinstance(value, Mapping):
        value = _sort_by_class_number(_class_number_and_name(*pair) for pair in value.items())
    elif isinstance(value, NumberedNames):
        value = _sort_by_class_number(value)
    elif type(value) in (set, frozenset):
        raise ValueError("a set has no order: give a list, in the order of the model's scores")
    if not isinstance(value, Iterable) or isinstance(value, bytes):
        raise ValueError("give a file with a class name on each line, or names as in yes,no")
    names = tuple(
        _validate_class_name(*numbered_name)
        for numbered_name in enumerate(islice(value, MAX_CLASSES + 1))
    )
    if not names:
        raise ValueError("there are no names in it: give one name for each class of the model")
    if len(names) > MAX_CLASSES or names_json_bytes(names) > MAX_BYTES:
        raise ValueError(_TOO_MANY)
    return names


def decode_class_file(data: bytes, encoding: str | None = None) -> str:
    """Decode a file of class names, which is Unicode unless the user states an `encoding`.

    Only Windows-1252 is guessed, because nearly any bytes are valid in every code page.

    Raises:
        ValueError: it is not text in that encoding; the message gives the next step.
    """
    # The signatures of ZIP files, such as .xlsx, and of older Office files.
    if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        raise ValueError('it is a spreadsheet or an archive: save the names as "CSV UTF-8" or text')
    try:
        return decode_text(data, encoding)
    except UnicodeError as error:
        raise ValueError(
            f"{error}: save it as UTF-8, or state its encoding, as in "
            "--labels-encoding cp1252 (Western European), cp1251 (Cyrillic), gbk or shift_jis"
        ) from None


def names_json_bytes(names: Sequence[str]) -> int:
    """Return the bytes that `names` take in a message: those of a JSON list in UTF-8."""
    return len(json.dumps(names, ensure_ascii=False, separators=(",", ":")).encode())


def abbreviate_names(names: Sequence[str]) -> str:
    """Return `names` in quotes for a message; of many, only the first few and the last."""
    if len(names) <= _MAX_NAMES_SHOWN:
        return ", ".join(map(repr, names))
    return ", ".join([*map(repr, names[:4]), "…", *map(repr, names[-2:])])


def as_labels_argument(names: Sequence[str]) -> str:
    """Return a value for ``--labels`` that is read as exactly these names.

    It lists them between commas where that is unambiguous, and is a JSON list otherwise.
    """
    if len(names) > 1 and all(re.fullmatch(r"\w[\w .+-]*", name) for name in names):
        return ",".join(names)
    return as_json(names)


def as_json(names: Sequence[str]) -> str:
    """Return `names` as a JSON list that can be copied: invisible characters are escaped."""
    text = json.dumps(names, ensure_ascii=False)
    return "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in text)


def _validate_class_name(number: int, value: Any) -> str:
    plain = value.item() if getattr(value, "ndim", None) == 0 else value  # one of NumPy's
    if not isinstance(plain, str | int | float):
        raise ValueError(f"a class name must be a text, not a {type(plain).__name__}")
    name = str(plain).strip()
    if not name:
        raise ValueError(f"the name of class {number} is empty: remove it, or name that class")
    if re.search("[\ud800-\udfff]", name):  # how Python keeps an argument's undecodable bytes
        raise ValueError(f"the name of class {number} is not UTF-8 text")
    if len(name) > MAX_CLASS_NAME_CHARS or re.search("[\0-\x1f\x7f]", name):
        raise ValueError(
            f"a class name has 1 to {MAX_CLASS_NAME_CHARS} characters on a line, not {name[:40]!a}"
        )
    return name


def _class_number_and_name(key: object, value: object) -> tuple[int, object]:
    """Return the class number and the name in a mapping's item, whichever of them is the key."""
    if isinstance(value, list | tuple) and value and re.fullmatch(NUMBER, str(key)):
        value = value[-1]  # ImageNet's has an identifier, then the name
    # Both may be numbers. Then the key is the class number if the value is a text.
    for number, name in ((key, value), (value, key))[:: 1 if isinstance(value, str) else -1]:
        if re.fullmatch(NUMBER, str(number)):
            return int(str(number)), name
    raise ValueError(f"{str(key)[:40]!a} has no class number")


def _sort_by_class_number(pairs: Iterable[tuple[int, object]]) -> list[object]:
    """Sort class names by their numbers, from 0 or 1; a skipped number becomes its own name."""
    names: dict[int, object] = {}
    for number, name in pairs:
        if number in names:
            raise ValueError(f"class {number} is given twice")
        names[number] = name
    if names and (min(names) > 1 or max(names) > MAX_CLASSES):
        raise ValueError(f"number the classes from 0 or 1, and up to {MAX_CLASSES:,}")
    numbers = range(min(names, default=0), max(names, default=-1) + 1)
    return [names.get(number, number) for number in numbers]


def find_scores_output(outputs: Sequence[TensorSpec], count: int) -> int | None:
    """Return which output has a score for each of `count` classes in its last axis, if any.

    One real number is the probability of the second of two classes.
    """
    real_outputs = [
        (index, spec)
        for index, spec in enumerate(outputs)
        if spec.quantization or "float" in spec.dtype
    ]
    # In order of preference: by the whole size, by the last axis, and a single probability.
    matches = [index for index, spec in real_outputs if spec.size == count]
    matches += [index for index, spec in real_outputs if spec.shape[-1:] == (count,)]
    matches += [index for index, spec in real_outputs if spec.size == 1 and count == 2]
    return next(iter(matches), None)


def find_classification_output(summary: ModelSummary, count: int) -> int | None:
    """Return the output whose highest score is the model's class, if there is one.

    Boxes or their count may have as many numbers as there are classes by chance. Integers of the
    same size beside them are the indices of TopK, or the verdict on a score that is no probability.
    """
    outputs = summary.outputs
    index = find_scores_output(outputs, count)
    if index is None or any(
        use.name in _OPERATORS_WITHOUT_CLASS_SCORES for use in summary.operators
    ):
        return None
    integer_sizes = {
        output.size for output in outputs if not output.quantization and "int" in output.dtype
    }
    return None if outputs[index].size in integer_sizes else index


def check_classes(
    names: Sequence[str], summary: ModelSummary, meanings: Mapping[str, Meaning] | None = None
) -> None:
    """Check that there is one class name per model score, unless the model outputs class ids.

    The stated `meanings` may say that it is a detector, whose rows hold more than scores.

    Raises:
        UsageError: their count is not the model's.
    """
    from tinymlaas.contract.models.detectors import list_grid_strides, suits_detector

    selects = any(use.name in SELECTING_OPERATORS for use in summary.operators)
    if names and not selects and not suits_detector(len(names), summary, meanings or {}):
        is_grid = not meanings and len(summary.outputs) == len(list_grid_strides(summary)) == 1
        advice = "; for a FOMO model, give --meaning heatmap" if is_grid else ""
        check_names_match_scores(names, summary.outputs, advice)


def check_names_match_scores(
    names: Sequence[str], outputs: Sequence[TensorSpec], more_advice: str = ""
) -> None:
    """Reject class `names` if the model has score outputs, but none with one score per name.

    Raises:
        UsageError: their count is not the model's.
    """
    if not names or find_scores_output(outputs, len(names)) is not None:
        return
    real_outputs = [output for output in outputs if output.quantization or "float" in output.dtype]
    if not real_outputs or any(len(names) in output.shape[1:] for output in real_outputs):
        return
    shapes_text = " and ".join(
        f"{output.name[:80]!a} has shape {output.shape}" for output in real_outputs[:4]
    )
    advice = "give one name for each score, also for a class such as background or unknown"
    advice += more_advice
    if len(names) == 1:  # a word that names no file is taken for a class
        raise UsageError(
            f"--labels has 1 name, {names[0]!r}, but output {shapes_text}: if that was meant as a "
            f"file, correct its path, or else {advice}"
        )
    raise UsageError(f"--labels has {len(names)} names, but output {shapes_text}: {advice}")
