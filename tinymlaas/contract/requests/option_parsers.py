"""Reads the value of each job option from any spelling, or raises ValueError with advice."""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from tinymlaas.contract import quantities
from tinymlaas.contract.patterns import (
    COMPILER_CHOICE,
    LABEL,
    MAX_LABEL_CHARS,
    MAX_LABELS,
    OPTION_NAME,
    OPTION_VALUE,
)
from tinymlaas.contract.quantities import (
    parse_count,
    parse_share,
    refuse_ambiguous_share,
)
from tinymlaas.contract.requests.activations import Activations
from tinymlaas.contract.requests.objective import Objective

_MAX_SIZE_BYTES = 1 << 40
_MIN_MEMORY_BYTES = 256
_MAX_WEIGHT = 1000
_MAX_ITEMS = 100  # more than an order takes: a huge request is refused before it is read
# The longest names of an output and of a class, as in `Meanings` and `MetricLimit`.
_MAX_OUTPUT_CHARS = 200
_MAX_PART_CHARS = 256
_MAX_DIMENSION = 10**12  # only for parsing; a job has stricter limits, which are checked later
# Assemblers give these another type or other flags, or linker scripts discard them.
_RESERVED_SECTIONS = (
    r"\.(note|debug|rel|dyn|eh_frame|stab|(pre)?init_array|fini_array)"
    r"|\.(text|literal|[lst]?(data|bss)|noinit|persistent|init|fini|[cd]tors|vectors|got|i?plt"
    r"|comment|hash|interp|symtab|(sh)?strtab|gnu|ARM|riscv)(\.|$)"
)


def parse_bytes(value: object) -> int:
    """Return a size such as ``512k`` in bytes. Raises ValueError above 1 TiB."""
    if (number := quantities.parse_size(value)) > _MAX_SIZE_BYTES:
        raise ValueError(f"no board has more than {_MAX_SIZE_BYTES:,} bytes")
    return number


def parse_memory(value: object) -> int:
    """Return a size such as ``512k`` in bytes. Raises ValueError below 256: the unit is missing."""
    if (number := parse_bytes(value)) < _MIN_MEMORY_BYTES:
        raise ValueError(f"that is {number} bytes; write a size as in 512k or 2M")
    return number


def parse_accuracy(value: object) -> float:
    """Return an accuracy such as ``95%`` as 0.95. Raises ValueError above 100%."""
    if (number := parse_share(value)) > 1:
        raise ValueError("write at most 1 or 100%, as in 0.95 or 95%")
    return number


def parse_accuracy_loss(value: object) -> float:
    """Return a loss of accuracy such as ``1%`` as 0.01. Raises ValueError for 100% or ``0.5``."""
    if (number := parse_share(value)) >= 1:
        raise ValueError("write less than 1 or 100%: one point of accuracy is 0.01 or 1%")
    refuse_ambiguous_share(value)
    return number


def _cap_size(items: Any) -> Any:
    """Return `items` unchanged, or raise ValueError if there are too many."""
    if len(items) > _MAX_ITEMS:
        raise ValueError(f"that is more than {_MAX_ITEMS} values")
    return items


def _name_pairs(value: object, split: Callable[[str, str], tuple[str, str, str]]) -> dict[Any, Any]:
    """Return a mapping, or one or several ``NAME=VALUE``, as a dictionary.

    `split` is `str.partition` or the like. Raises ValueError for a repeated name or too many pairs.
    """
    if isinstance(value, Mapping):
        return dict(_cap_size(value))
    pairs: dict[Any, Any] = {}
    for pair in _cap_size(value) if isinstance(value, list | tuple) else [value]:
        name, pair_value = pair if isinstance(pair, tuple) else split(str(pair), "=")[::2]
        if name in pairs:
            raise ValueError(f"{name[:80]} is given twice")
        pairs[name] = pair_value
    return pairs


def parse_shapes(value: object) -> dict[str, tuple[int, ...]]:
    """Return the shape of each input, from ``NAME=D,D,…`` pairs or a mapping."""
    shapes = _name_pairs(value, str.rpartition)  # the last "=" divides, since names may hold one
    for name, shape in shapes.items():
        try:
            parts = shape.split(",") if isinstance(shape, str) else shape
            shapes[name] = tuple(parse_count(part, _MAX_DIMENSION) for part in _cap_size(parts))
        except (TypeError, ValueError):
            shapes[name] = None
        if not name or shapes[name] is None:
            raise ValueError("write NAME=D,D,… as in input=1,49,10,1")
        if 0 in shapes[name]:
            raise ValueError("a dimension must be positive in an input's shape")
    return shapes


def parse_choice(value: object) -> str:
    """Return ``auto``, ``all`` or a compiler's name in lower case, or raise ValueError."""
    choice = value.strip().lower() if isinstance(value, str) else ""
    if not re.fullmatch(COMPILER_CHOICE, choice):
        raise ValueError(
            "write auto, all, or a name such as native or cmsis-nn/arm; 'tinymlaas compilers' "
            "lists them"
        )
    return choice


def parse_compiler_options(value: object) -> dict[str, str]:
    """Return the options for compilers, from ``NAME=VALUE`` pairs or a mapping."""
    options = _name_pairs(value, str.partition)
    if not all(options) or not all(isinstance(v, str | int) and v != "" for v in options.values()):
        raise ValueError("write NAME=VALUE as in dead-channels=off")
    texts = {k: ("off", "on")[v] if isinstance(v, bool) else str(v) for k, v in options.items()}
    for name, text in texts.items():
        if not re.fullmatch(OPTION_NAME, str(name)) or not re.fullmatch(OPTION_VALUE, text):
            raise ValueError(
                "write NAME=VALUE as in dead-channels=off, with a name in lower case and one value "
                "of up to 64 letters, digits and _.+-"
            )
    return texts


def read_labels(value: object) -> dict[str, str]:
    """Parse a job's tags, such as ``branch=main``, into a dictionary with lower-case keys.

    Raises ValueError if one is malformed, repeated or too long, or if there are too many.
    """
    raw_labels = _name_pairs(value, str.partition)
    # A second pass, which refuses names that differ only in letter case or blanks.
    labels = _name_pairs(
        [(str(name).strip().lower(), content) for name, content in raw_labels.items()],
        str.partition,
    )
    for name, raw_content in labels.items():
        labels[name] = text = (
            str(raw_content).strip() if isinstance(raw_content, str | int | float) else ""
        )
        if not re.fullmatch(LABEL, name) or not text or not text.isprintable():
            raise ValueError("write NAME=VALUE as in branch=main, with a name of a-z, 0-9 and _./-")
    if len(labels) > MAX_LABELS or any(
        len(label_text) > MAX_LABEL_CHARS for label_text in labels.values()
    ):
        raise ValueError(f"a job has up to {MAX_LABELS} labels of {MAX_LABEL_CHARS} characters")
    return labels


def parse_class_names(value: object) -> object:
    """Parse class names given as a list or mapping; leave a text or path for the client."""
    from tinymlaas.contract.models.classes import read_classes

    return value if isinstance(value, str) or hasattr(value, "__fspath__") else read_classes(value)


def is_class_name_list(labels: object) -> bool:
    """Return whether a `labels` value lists class names, and not ``NAME=VALUE`` job labels."""
    if isinstance(labels, Mapping) or labels is None:
        return False
    words = labels if isinstance(labels, list | tuple) else [labels]
    return bool(words) and not any(isinstance(v, tuple) or is_pair(str(v)) for v in words)


def holds_truth(labels: Any, samples: Any) -> bool:
    """Guess whether `labels` is the ground truth for `samples`, and not a list of class names.

    It is if it has several dimensions, floats or many repeats. A list must have one item a sample.
    """
    if isinstance(labels, list) and tuple(getattr(samples, "shape", ()))[:1] == (len(labels),):
        values = labels
    elif len(getattr(labels, "shape", ())) == 1 and hasattr(labels, "tolist"):
        values = labels.tolist()
    else:
        return len(getattr(labels, "shape", ())) > 1
    # Names of classes seldom repeat.
    repeats = 2 * len(set(map(str, values))) <= len(values)
    return repeats or any(isinstance(label, float) for label in values)


def is_pair(text: str) -> bool:
    """Return whether `text` is a ``NAME=VALUE`` pair; class names such as ``<=50K`` are not."""
    return re.match(r"[^=,<>[]*=", text) is not None


def parse_name(value: object) -> str:
    """Return the module's name, which must be a text."""
    if not isinstance(value, str):
        raise ValueError("write a text, such as keywords")
    return value


def parse_hop(value: object) -> int:
    """Parse the number of new time steps in each streaming call, which must be positive."""
    if not (number := parse_count(value, 2**31 - 1)):
        raise ValueError(
            "a hop has at least one step of time: the new input of each streaming call"
        )
    return number


def parse_state_pairs(value: object) -> dict[str, str]:
    """Parse ``--state``: pairs of an input and an output, or ``auto``, which gives no pairs."""
    pair_texts = [value] if isinstance(value, str) else value
    if isinstance(pair_texts, list | tuple) and all(isinstance(text, str) for text in pair_texts):
        pair_texts = [pair.strip() for text in _cap_size(pair_texts) for pair in text.split(",")]
        if [text.lower() for text in pair_texts] == ["auto"]:
            return {}
    pairs = _name_pairs(pair_texts, str.partition)
    if not all(type(n) in (str, int) and n != "" for pair in pairs.items() for n in pair):
        raise ValueError("write INPUT=OUTPUT as in h_in=h_out, or auto")
    return {str(name): str(other) for name, other in pairs.items()}


def parse_columns(value: object) -> tuple[str, ...]:
    """Parse ``x,y,z``, ``2,3,4`` or a list into a tuple of texts that select a table's columns.

    A heading with a comma stands in double quotes, as in a CSV file.
    """
    from tinymlaas.contract.front_ends.sensor import MAX_COLUMNS

    columns = _split_columns(value) if isinstance(value, str) else value
    if isinstance(columns, list | tuple) and 0 < len(columns) <= MAX_COLUMNS:
        names = tuple(str(column).strip() for column in columns if type(column) in (str, int))
        if len(names) == len(columns) and all(0 < len(name) <= 200 for name in names):
            return names
    raise ValueError(f"write up to {MAX_COLUMNS:,} headings as in x,y,z, or numbers as in 2,3,4")


def _split_columns(text: str) -> list[str]:
    try:
        return next(csv.reader([text], skipinitialspace=True, strict=True), [])
    except csv.Error:  # its quotes are a part of the headings
        return text.split(",")


def write_columns(names: Iterable[str]) -> str:
    """Return the value of ``--columns`` that `parse_columns` reads as `names`."""
    return ",".join(
        '"{}"'.format(name.replace('"', '""')) if re.search(r'^"|[,\r\n]', name) else name
        for name in names
    )


def parse_column(value: object) -> str:
    """Return a column's heading or number as text. Raises ValueError if it is empty or too long."""
    if type(value) not in (str, int) or not 0 < len(name := str(value).strip()) <= 200:
        raise ValueError("write a heading as in activity, or a column's number from 1")
    return name


def parse_objective(value: object) -> Objective | dict[Objective, float]:
    """Parse ``latency`` into an `Objective`, or ``latency=2,ram=1`` into weights by objective."""
    text = str(value).lower().replace(" ", "")
    weighted = isinstance(value, Mapping) or "=" in text
    parts = value if isinstance(value, Mapping) else text.split(",")
    weights = _name_pairs(parts, str.partition) if weighted else {text: 1}
    if not weights or not weights.keys() <= set(Objective):
        raise ValueError(f"write {', '.join(Objective)}, or weights as in latency=2,ram=1")
    for name, weight in weights.items():
        try:
            weights[name] = float(weight)
        except (TypeError, ValueError, OverflowError):
            weights[name] = 0.0
        if not 0 < weights[name] <= _MAX_WEIGHT:
            raise ValueError(f"the weight of {name} must be a number above 0, up to {_MAX_WEIGHT}")
    return {Objective(k): v for k, v in weights.items()} if weighted else Objective(text)


def _normalise_keyword(value: object) -> str:
    return str(value).strip().lower().replace("_", "-")


def parse_output_meanings(value: object) -> dict[str, str] | None:
    """Parse ``--meaning``, such as ``logits``. One without an output's name is for all outputs."""
    from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning

    def split(text: str, mark: str) -> tuple[str, str, str]:
        return text.rpartition(mark) if mark in text else (EVERY_OUTPUT, mark, text)

    meanings = {name: _normalise_keyword(kind) for name, kind in _name_pairs(value, split).items()}
    has_valid_names = all(
        isinstance(name, str) and 0 < len(name) <= _MAX_OUTPUT_CHARS for name in meanings
    )
    if not has_valid_names or not set(meanings.values()) <= set(Meaning):
        raise ValueError(f"write KIND or OUTPUT=KIND, where KIND is one of {', '.join(Meaning)}")
    return dict(sorted(meanings.items())) or None


def parse_metric_limits(value: object) -> dict[str, float] | None:
    """Parse limits such as ``recall:fault=90%`` into ``{"recall:fault": 0.9}``; None for no limits.

    Raises ValueError for a metric that is unknown, is not measured on samples, or has no classes.
    """
    from tinymlaas.contract.models.evaluation import SAMPLE_METRICS, MetricName

    limits = []
    for subject, bound in _name_pairs(value, str.rpartition).items():
        written, colon, part = (piece.strip() for piece in str(subject).partition(":"))
        name = _normalise_keyword(written)
        if name in set(MetricName) and MetricName(name).of_events:
            raise ValueError(
                f"{name} is measured on a finished module: limit it with 'tinymlaas detect', or "
                "in [model.detect] of tinymlaas.toml"
            )
        if name not in SAMPLE_METRICS or (colon and not 0 < len(part) <= _MAX_PART_CHARS):
            raise ValueError(
                "write METRIC=SHARE or METRIC:CLASS=SHARE as in recall:fault=90%, where METRIC is "
                f"one of {', '.join(SAMPLE_METRICS)}"
            )
        if colon and name not in ("recall", "precision", "error", "f1", "iou", "map", "r2"):
            raise ValueError(
                f"the {name} is one figure for all classes: for a single class, limit "
                f"recall:{part[:80]}"
            )
        limits.append((f"{name}{colon}{part}", parse_accuracy(bound)))
    return _name_pairs(sorted(limits), str.rpartition) or None


def parse_detector_settings(value: object) -> dict[str, Any]:
    """Parse ``threshold=0.8,smooth=3,ignore=silence`` or a mapping into a detector's settings.

    `ignore` may be repeated, and a class's name may have commas. Raises ValueError if one is wrong.
    """
    from pydantic import ValidationError

    from tinymlaas.contract.front_ends.stream import Detector, HeaderDetector

    if isinstance(value, Detector):
        value = value.model_dump()
    if isinstance(value, Mapping):
        settings = dict(_cap_size(value))
    else:
        # Split only at commas that come before NAME=.
        parts = re.split(r",\s*(?=\w+\s*=)", str(value).strip())
        pairs = [(k.strip(), v.strip()) for k, _, v in (p.partition("=") for p in _cap_size(parts))]
        settings = _name_pairs([pair for pair in pairs if pair[0] != "ignore"], str.partition)
        settings["ignore"] = [name for key, name in pairs if key == "ignore"]
    names = settings.get("ignore", ())
    settings["ignore"] = [
        *map(str, _cap_size(names) if isinstance(names, list | tuple) else [names])
    ]
    try:
        return HeaderDetector.model_validate(settings).model_dump()
    except ValidationError:
        raise ValueError(
            "write threshold=0.8,smooth=3,pause=12,ignore=silence, of which only the threshold is "
            "needed; smooth is 1 to 1,024 hops"
        ) from None


def parse_activation_type(value: Any) -> Activations:
    """Return the integer type of a quantised model's activations."""
    if value not in list(Activations):
        raise ValueError(f"write {' or '.join(Activations)} as the type of the activations")
    return Activations(value)


def parse_section_name(value: object) -> str:
    """Return the name of the weights' linker section, such as ``.qspi_flash``.

    Raises ValueError if it is not safe to put into C, or if toolchains reserve it, like ``.text``.
    """
    if not isinstance(value, str) or not re.fullmatch(r"\.?[A-Za-z_][A-Za-z0-9_.]{0,62}", value):
        raise ValueError("write a name as in .qspi_flash, of up to 63 letters, digits, _ and .")
    if re.match(_RESERVED_SECTIONS, value):
        raise ValueError(
            "toolchains use that section for other purposes: name another section for the weights"
        )
    return value
