"""Declares each option of a job once, for all interfaces, messages, digests and provenance.

To add one, add a field with a `wire_type` at the end of `Options`, and run `make docs`.
Nothing slow is imported here, for ``--help``.
"""

# ruff: noqa: RUF009 - `_option` returns a `field`

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from tinymlaas.contract import quantities
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.patterns import (
    COMPILER_CHOICE,
    LABEL,
    MAX_LABEL_CHARS,
    MAX_LABELS,
    OPTION_NAME,
    OPTION_VALUE,
)
from tinymlaas.contract.quantities import (
    on_off,
    parse,
    parse_count,
    parse_positive_seconds,
    parse_share,
)
from tinymlaas.contract.requests.activations import Activations
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.text import parse_encoding_name

if TYPE_CHECKING:
    from tinymlaas.contract.device import DeviceProfile
    from tinymlaas.contract.models.evaluation import Criteria
    from tinymlaas.contract.requests.race import Race

Samples = Any
"""A file or its bytes, a folder, arrays, a DataFrame, the pair ``(x, y)``, or what yields them."""
ModelSource = Any
"""A model as `compile` takes one: a file, its bytes, or a framework's object."""
FeatureKeys = Any
"""`Features` or `ImageFeatures`, a mapping with their keys, or a TOML file."""
ClassNames = Any
"""A file with the names of classes, a list of names, or a mapping between numbers and names."""

# What `--help` groups options by.
CHOICE = "How the best is chosen"
INTEGERS = "Integer models"
MODEL = "Details of the model"
STREAM = "Streams"
BOARD = "The board"
JOB = "The job"

SAMPLES, PAIRS = "FILE.npz", ("NAME=D,D,…", "NAME=VALUE")  # how files and lists are written
CLASSES = "FILE|A,B,…"
FEATURES, MODEL_FILE = "FILE.toml", "MODEL"
FILES = (SAMPLES, MODEL_FILE)  # that are sent with an order
STATES = "IN=OUT|auto"
MEANINGS, LIMITS = "[OUTPUT=]KIND", "METRIC[:CLASS]=SHARE"
DETECTOR = "threshold=T,…"
REPEATABLE = (*PAIRS, STATES, MEANINGS, LIMITS)
_NEEDED = {"data": "labelled samples", "calibration": "samples to quantise with", "stream": "a hop"}
_NEEDED["max_loss"] = "a limit on the loss"
_MAX_SIZE_BYTES = 1 << 40
_MIN_MEMORY_BYTES = 256
_MAX_WEIGHT = 1000
_MAX_ITEMS = 100  # more than an order takes: a huge request is refused before it is read
_MAX_OUTPUT_CHARS, _MAX_PART_CHARS = 200, 256  # characters of a name, as in an `Evaluation`
_MAX_DIMENSION = 10**12  # whether so large a one is acceptable, inspecting says
# Assemblers give these another type or other flags, or linker scripts discard them.
_RESERVED_SECTIONS = (
    r"\.(note|debug|rel|dyn|eh_frame|stab|(pre)?init_array|fini_array)"
    r"|\.(text|literal|[lst]?(data|bss)|noinit|persistent|init|fini|[cd]tors|vectors|got|i?plt"
    r"|comment|hash|interp|symtab|(sh)?strtab|gnu|ARM|riscv)(\.|$)"
)


def _parse_bytes(value: object) -> int:
    if (number := quantities.parse_size(value)) > _MAX_SIZE_BYTES:
        raise ValueError(f"no board has more than {_MAX_SIZE_BYTES:,} bytes")
    return number


def _parse_memory(value: object) -> int:
    if (number := _parse_bytes(value)) < _MIN_MEMORY_BYTES:
        raise ValueError(f"that is {number} bytes; write a size as in 512k or 2M")
    return number


def _parse_accuracy(value: object) -> float:
    if (number := parse_share(value)) > 1:
        raise ValueError("write at most 1 or 100%, as in 0.95 or 95%")
    return number


def _parse_accuracy_loss(value: object) -> float:
    if (number := parse_share(value)) >= 1:
        raise ValueError("write less than 1 or 100%: one point of accuracy is 0.01 or 1%")
    return number


def _cap_size(items: Any) -> Any:
    if len(items) > _MAX_ITEMS:
        raise ValueError(f"that is more than {_MAX_ITEMS} values")
    return items


def _name_pairs(value: object, split: Callable[[str, str], tuple[str, str, str]]) -> dict[Any, Any]:
    """Return a mapping, or one or several ``NAME=VALUE``, as a dictionary."""
    if isinstance(value, Mapping):
        return dict(_cap_size(value))
    found: dict[Any, Any] = {}
    for each in _cap_size(value) if isinstance(value, list | tuple) else [value]:
        name, given = each if isinstance(each, tuple) else split(str(each), "=")[::2]
        if name in found:
            raise ValueError(f"{name[:80]} is given twice")
        found[name] = given
    return found


def _parse_shapes(value: object) -> dict[str, tuple[int, ...]]:
    found = _name_pairs(value, str.rpartition)  # the last "=" divides, since names may hold one
    for name, shape in found.items():
        try:
            parts = shape.split(",") if isinstance(shape, str) else shape
            found[name] = tuple(parse_count(part, _MAX_DIMENSION) for part in _cap_size(parts))
        except (TypeError, ValueError):
            found[name] = None
        if not name or found[name] is None:
            raise ValueError("write NAME=D,D,… as in input=1,49,10,1")
        if 0 in found[name]:
            raise ValueError("a dimension must be positive in an input's shape")
    return found


def _parse_choice(value: object) -> str:
    choice = value.strip().lower() if isinstance(value, str) else ""
    if not re.fullmatch(COMPILER_CHOICE, choice):
        raise ValueError(
            "write auto, all, or a name such as native or cmsis-nn/arm; 'tinymlaas compilers' "
            "lists them"
        )
    return choice


def _parse_compiler_options(value: object) -> dict[str, str]:
    found = _name_pairs(value, str.partition)
    if not all(found) or not all(isinstance(v, str | int) and v != "" for v in found.values()):
        raise ValueError("write NAME=VALUE as in dead-channels=off")
    texts = {k: ("off", "on")[v] if isinstance(v, bool) else str(v) for k, v in found.items()}
    for name, text in texts.items():
        if not re.fullmatch(OPTION_NAME, str(name)) or not re.fullmatch(OPTION_VALUE, text):
            raise ValueError(
                "write NAME=VALUE as in dead-channels=off, with a name in lower case and one value "
                "of up to 64 letters, digits and _.+-"
            )
    return texts


def read_labels(value: object) -> dict[str, str]:
    """Read a job's labels; their names are taken in either case."""
    given = _name_pairs(value, str.partition)
    found = _name_pairs(
        [(str(name).strip().lower(), each) for name, each in given.items()], str.partition
    )
    for name, each in found.items():
        found[name] = text = str(each).strip() if isinstance(each, str | int | float) else ""
        if not re.fullmatch(LABEL, name) or not text or not text.isprintable():
            raise ValueError("write NAME=VALUE as in branch=main, with a name of a-z, 0-9 and _./-")
    if len(found) > MAX_LABELS or any(len(each) > MAX_LABEL_CHARS for each in found.values()):
        raise ValueError(f"a job has up to {MAX_LABELS} labels of {MAX_LABEL_CHARS} characters")
    return found


def _parse_class_names(value: object) -> object:
    """Parse class names given as a list or mapping; leave a text or path for the client."""
    from tinymlaas.contract.models.classes import read_classes

    return value if isinstance(value, str) or hasattr(value, "__fspath__") else read_classes(value)


def is_class_name_list(labels: object) -> bool:
    """Return whether a `labels` value lists class names, and not ``NAME=VALUE`` job labels."""
    if isinstance(labels, Mapping) or labels is None:
        return False
    given = labels if isinstance(labels, list | tuple) else [labels]
    return bool(given) and not any(isinstance(v, tuple) or is_pair(str(v)) for v in given)


def _holds_truth(labels: Any, samples: Samples) -> bool:
    """Return whether `labels` are the true answers for `samples`, as a framework's labels are."""
    if isinstance(labels, list) and tuple(getattr(samples, "shape", ()))[:1] == (len(labels),):
        values = labels
    elif len(getattr(labels, "shape", ())) == 1 and hasattr(labels, "tolist"):
        values = labels.tolist()
    else:
        return len(getattr(labels, "shape", ())) > 1
    # Names of classes seldom repeat.
    repeats = 2 * len(set(map(str, values))) <= len(values)
    return repeats or any(isinstance(each, float) for each in values)


def is_pair(text: str) -> bool:
    """Return whether `text` is a ``NAME=VALUE`` pair; class names such as ``<=50K`` are not."""
    return re.match(r"[^=,<>[]*=", text) is not None


def _parse_name(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("write a text, such as keywords")
    return value


def _parse_hop(value: object) -> int:
    if not (number := parse_count(value, 2**31 - 1)):
        raise ValueError(
            "a hop has at least one step of time: the new input of each streaming call"
        )
    return number


def _parse_state_pairs(value: object) -> dict[str, str]:
    """Parse ``--state``: pairs of an input and an output, or ``auto``, which gives no pairs."""
    given = [value] if isinstance(value, str) else value
    if isinstance(given, list | tuple) and all(isinstance(each, str) for each in given):
        given = [pair.strip() for each in _cap_size(given) for pair in each.split(",")]
        if [each.lower() for each in given] == ["auto"]:
            return {}
    found = _name_pairs(given, str.partition)
    if not all(type(n) in (str, int) and n != "" for pair in found.items() for n in pair):
        raise ValueError("write INPUT=OUTPUT as in h_in=h_out, or auto")
    return {str(name): str(other) for name, other in found.items()}


def _parse_columns(value: object) -> tuple[str, ...]:
    """Read the headings or numbers of a table's columns."""
    from tinymlaas.contract.front_ends.sensor import MAX_COLUMNS

    given = value.split(",") if isinstance(value, str) else value
    if isinstance(given, list | tuple) and 0 < len(given) <= MAX_COLUMNS:
        names = tuple(str(each).strip() for each in given if type(each) in (str, int))
        if len(names) == len(given) and all(0 < len(name) <= 200 for name in names):
            return names
    raise ValueError(f"write up to {MAX_COLUMNS:,} headings as in x,y,z, or numbers as in 2,3,4")


def _parse_objective(value: object) -> Objective | dict[Objective, float]:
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


def _parse_output_meanings(value: object) -> dict[str, str] | None:
    """Parse ``--meaning``, such as ``logits``. One without an output's name is for all outputs."""
    from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning

    def split(text: str, mark: str) -> tuple[str, str, str]:
        return text.rpartition(mark) if mark in text else (EVERY_OUTPUT, mark, text)

    found = {name: _normalise_keyword(kind) for name, kind in _name_pairs(value, split).items()}
    named = all(isinstance(name, str) and 0 < len(name) <= _MAX_OUTPUT_CHARS for name in found)
    if not named or not set(found.values()) <= set(Meaning):
        raise ValueError(f"write KIND or OUTPUT=KIND, where KIND is one of {', '.join(Meaning)}")
    return dict(sorted(found.items())) or None


def _parse_metric_limits(value: object) -> dict[str, float] | None:
    """Read limits on metrics, by ``METRIC`` or ``METRIC:CLASS``."""
    from tinymlaas.contract.models.evaluation import SAMPLE_METRICS, MetricName

    found = []
    for subject, bound in _name_pairs(value, str.rpartition).items():
        written, colon, part = (each.strip() for each in str(subject).partition(":"))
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
            raise ValueError(f"the {name} is one figure for all classes: limit recall:{part[:80]}")
        found.append((f"{name}{colon}{part}", _parse_accuracy(bound)))
    return _name_pairs(sorted(found), str.rpartition) or None


def _parse_detector_settings(value: object) -> dict[str, Any]:
    """Read a detector's settings. `ignore` may be repeated, and a class's name may have commas."""
    from pydantic import ValidationError

    from tinymlaas.contract.front_ends.stream import Detector, HeaderDetector

    if isinstance(value, Detector):
        value = value.model_dump()
    if isinstance(value, Mapping):
        found = dict(_cap_size(value))
    else:
        parts = re.split(r",\s*(?=\w+\s*=)", str(value).strip())
        pairs = [(k.strip(), v.strip()) for k, _, v in (p.partition("=") for p in _cap_size(parts))]
        found = _name_pairs([pair for pair in pairs if pair[0] != "ignore"], str.partition)
        found["ignore"] = [name for key, name in pairs if key == "ignore"]
    names = found.get("ignore", ())
    found["ignore"] = [*map(str, _cap_size(names) if isinstance(names, list | tuple) else [names])]
    try:
        return HeaderDetector.model_validate(found).model_dump()
    except ValidationError:
        raise ValueError(
            "write threshold=0.8,smooth=3,pause=12,ignore=silence, of which only the threshold is "
            "needed; smooth is 1 to 1,024 hops"
        ) from None


def _parse_activation_type(value: Any) -> Activations:
    if value not in list(Activations):
        raise ValueError(f"write {' or '.join(Activations)} as the type of the activations")
    return Activations(value)


def _section(value: object) -> str:
    """Read the name of a linker section for constants. It goes into C, so it must be plain."""
    if not isinstance(value, str) or not re.fullmatch(r"\.?[A-Za-z_][A-Za-z0-9_.]{0,62}", value):
        raise ValueError("write a name as in .qspi_flash, of up to 63 letters, digits, _ and .")
    if re.match(_RESERVED_SECTIONS, value):
        raise ValueError(
            "toolchains use that section for other things than constants: name another"
        )
    return value


def _as_texts(value: object) -> list[str]:
    """Return a checked value as on the command line: one text for each use of its flag."""
    if isinstance(value, Mapping):
        return [f"{name}={_as_texts(each)[0]}" for name, each in value.items()]
    return [",".join(map(str, value)) if isinstance(value, tuple) else str(value)]


def _class_texts(value: str | Sequence[str]) -> list[str]:
    from tinymlaas.contract.models.classes import as_labels_argument

    return [value if isinstance(value, str) else as_labels_argument(value)]


@dataclass(frozen=True)
class Option:
    """The declaration of one job option: how it is shown, read and sent, and what it affects."""

    default: Any
    help: str
    written: str = ""
    """How its value looks in ``--help``; nothing for a switch."""
    group: str | None = CHOICE
    read: Callable[[Any], Any] = lambda value: value
    """Turns every spelling into one value, and keeps that; raises ValueError with advice."""
    alias: str | None = None
    """Another name, which the command line prefers."""
    limit: str | None = None
    """The field of `Limits` that it sets."""
    needs: str | None = None
    """The option that it makes no sense without."""
    flag: str | None = None
    """What the command line prefers to call it, where Python has another use for that name."""
    affects: Literal["model", "build", "choice", "job"] = field(kw_only=True)
    """The model that is compiled, its build, the choice among builds, or only the job's course."""
    label: str | None = None
    """The name of its field on the web page; by default its own name."""
    write: Callable[[Any], list[str]] = _as_texts
    """Turns a checked value into texts for the command line, which `read` turns back."""
    wire_type: Any = None
    """The type of its checked value, with which `wire_options` makes it a field of messages.

    An option without one has fields that are written by hand, as they were released.
    """

    @property
    def changes_module(self) -> bool:
        """Whether the option can change the bytes of a candidate's module."""
        return self.affects in ("model", "build")

    def parse(self, value: object) -> Any:
        """Return `value` as `read` checks it, or the default for None."""
        if self.written not in FILES and getattr(value, "ndim", None) == 1:
            value = getattr(value, "tolist", lambda: value)()  # such as a DataFrame's `columns`
        return self.default if value is None else self.read(value)


def _option(default: Any, *about: Any, **more: Any) -> Any:
    return field(default=default, metadata={"option": Option(default, *about, **more)})


@dataclass(frozen=True)
class Options:
    """A job's options, as they were given. `compile(model, board, **options)` takes them too."""

    # fmt: off
    # Programs may give the fields up to `sequence` by position.
    board: str | None = None
    device: DeviceProfile | None = None
    name: str | None = _option(
        None, "Prefix of the module's symbols; default: the file's name.",
        "NAME", None, _parse_name, affects="build", label="Module name",
    )
    compiler: str = _option(
        "auto", "auto, all, NAME or NAME/KERNELS.", "NAME", read=_parse_choice, affects="build"
    )
    objective: Objective | str | Mapping[str, float | str] = _option(
        "latency", "What to minimise: latency, flash, ram, or latency=2,ram=1.",
        "WHAT", read=_parse_objective, affects="build",
        write=lambda value: [",".join(_as_texts(value))],
    )
    race: Race | None = _option(
        None, "Weights and limits as one object; other options change it.", affects="choice"
    )
    first: bool = _option(
        False, "Take the first verified candidate.",
        read=on_off, affects="choice", label="First candidate",
    )
    budget: float | timedelta | str | None = _option(
        None, "Stop trying candidates after that long.",
        "30s", read=parse_positive_seconds, affects="choice", label="Time budget",
    )
    shapes: Mapping[str, Sequence[int] | str] | Sequence[str] | str | None = _option(
        None, "Fix an input's shape; repeatable.",
        PAIRS[0], MODEL, _parse_shapes, alias="shape", affects="model", label="Input shape",
    )
    options: Mapping[str, str | bool | int] | Sequence[str] | str | None = _option(
        None, "Set a compiler's option; repeatable.",
        PAIRS[1], read=_parse_compiler_options, alias="option", affects="build",
        label="Compiler option",
    )
    calibration: Samples | None = _option(
        None, "Samples to quantise with: .npz, .npy, CSV, WAV or pictures.",
        SAMPLES, INTEGERS, affects="model", label="Calibration samples",
    )
    activations: Activations | str = _option(
        Activations.INT8, "Type of the quantised activations: int8 or int16x8.",
        "TYPE", INTEGERS, _parse_activation_type, affects="model",
    )
    quantised_only: bool = _option(
        False, "Build only the quantised model.",
        "", INTEGERS, on_off, alias="int8", needs="calibration", affects="model",
    )
    data: Samples | None = _option(
        None, "Samples to verify on, with labels for accuracy: .npz, CSV or a folder.",
        SAMPLES, affects="choice", label="Test samples",
    )
    priority: int = _option(
        4, "0 to 9; 9 runs first among your own jobs.",
        "N", JOB, partial(parse_count, most=9), affects="job",
    )
    deadline: datetime | timedelta | float | str | None = _option(
        None, "Fail if not done within this duration, or by this time.",
        "30m", JOB, quantities.parse_deadline, affects="job",
    )
    signature: str | None = _option(
        None, "The signature of a TFLite model to use.", "NAME", MODEL, affects="model"
    )
    sequence: bool = _option(
        False, "Do not reset a model's state between labelled samples.",
        read=on_off, needs="data", affects="choice",
    )
    max_flash: int | str | None = _option(
        None, "Flash limit, such as 512k or 1M.",
        "BYTES", read=_parse_bytes, limit="flash_bytes", affects="choice", label="Flash limit",
    )
    max_ram: int | str | None = _option(
        None, "RAM limit, such as 64k.",
        "BYTES", read=_parse_bytes, limit="ram_bytes", affects="build", label="RAM limit",
    )
    max_instructions: int | str | None = _option(
        None, "Instruction limit for one inference.",
        "N", read=partial(parse_count, most=1 << 60), limit="instructions", affects="choice",
        label="Instruction limit",
    )
    max_error: float | str | None = _option(
        None, "Largest error, as a share of the output's range.",
        "SHARE", read=parse_share, limit="error", affects="choice", label="Error limit",
    )
    min_accuracy: float | str | None = _option(
        None, "Required accuracy, such as 0.95 or 95%.",
        "SHARE", read=_parse_accuracy, limit="accuracy", needs="data", affects="choice",
        label="Minimum accuracy",
    )
    labels: Mapping[str, str | float | bool] | Sequence[str] | str | None = _option(
        None, "A label to find the job by on a farm; repeatable.",
        PAIRS[1], JOB, lambda value: read_labels(value) or None, alias="label", affects="job",
    )
    classes: ClassNames | None = _option(
        None, "Name the classes, for the header, the report and samples that are labelled by name.",
        CLASSES, MODEL, _parse_class_names, flag="labels", affects="build", label="Class names",
        write=_class_texts,
    )
    stream: int | str | None = _option(
        None, "Take only this many new steps of time in each call.",
        "HOP", STREAM, _parse_hop, affects="model", label="Stream hop",
    )
    time_axis: int | str | None = _option(
        None, "The input's axis of time, from 0; default: found from the layers.",
        "N", STREAM, partial(parse_count, most=7), needs="stream", affects="model",
    )
    state: Mapping[str, str | int] | Sequence[str] | str | None = _option(
        None, "Keep an input in the module, set from an output; repeatable.",
        STATES, STREAM, _parse_state_pairs, affects="model",
        write=lambda pairs: _as_texts(pairs) or ["auto"],
    )
    rate: float | str | None = _option(
        None, "Steps of time a second; the module has to keep up.",
        "HZ", STREAM, quantities.parse_sample_rate, affects="build",
    )
    features: FeatureKeys | None = _option(
        None, "The features that the model starts at, to compute from a sensor or a camera.",
        FEATURES, MODEL, affects="model",
    )
    max_loss: float | str | None = _option(
        None, "Compress the model if it must, and lose at most this much accuracy, such as 1%.",
        "SHARE", read=_parse_accuracy_loss, limit="loss", needs="calibration", affects="model",
        label="Accuracy loss limit",
    )
    meanings: Mapping[str, str] | Sequence[str] | str | None = _option(
        None, "What an output is, such as logits or values; default: inferred. Repeatable.",
        MEANINGS, MODEL, _parse_output_meanings, alias="meaning", affects="build",
        label="Output meaning",
    )
    limits: Mapping[str, float | str] | Sequence[str] | str | None = _option(
        None, "Limit a metric, as in recall:fault=90%; repeatable.",
        LIMITS, read=_parse_metric_limits, alias="limit", affects="choice", label="Metric limits",
    )
    accept_loss: bool = _option(
        False, "Take a quantised model even if it is measurably worse.",
        "", INTEGERS, on_off, affects="model", label="Accept the loss",
    )
    classes_encoding: str | None = _option(
        None, "The encoding of a file of class names that is not Unicode.",
        "cp1251", MODEL, parse_encoding_name, alias="labels_encoding", affects="build",
        label="Encoding of the class names",
    )
    anomaly_score: bool = _option(
        False, "Put an autoencoder's anomaly score, and a threshold, into the header.",
        "", MODEL, on_off, needs="calibration", affects="build",
    )
    columns: Sequence[str | int] | str | None = _option(
        None,
        "The columns of a table that the model takes, in its order; default: by their headings.",
        "X,Y,Z", MODEL, _parse_columns, affects="build",
    )
    detector: Mapping[str, object] | str | None = _option(
        None, "Put a detector's threshold, smooth, pause and ignore into the header.",
        DETECTOR, STREAM, _parse_detector_settings, affects="build",
        write=lambda value: [value.text],
    )
    max_time: float | timedelta | str | None = _option(
        None, "Time limit for one inference, such as 20ms.",
        "TIME", read=quantities.parse_time_limit, limit="seconds", affects="choice",
        label="Time limit",
        write=lambda seconds: [f"{1e3 * seconds:.12g}ms"],
    )
    clock: int | str | None = _option(
        None, "The core's clock, such as 80MHz; default: the board's.",
        "HZ", BOARD, quantities.parse_clock_hertz, affects="choice",
        write=lambda hertz: [f"{hertz / 1e6:.12g}MHz"],
    )
    flash_size: int | str | None = _option(
        None, "The board's flash, such as 512k; needed with a core.",
        "BYTES", BOARD, _parse_memory, affects="build",
    )
    ram_size: int | str | None = _option(
        None, "The board's RAM, such as 128k; needed with a core.",
        "BYTES", BOARD, _parse_memory, affects="build", label="RAM size",
    )
    measure: bool = _option(
        False, "Time the best candidates on one of the farm's boards.",
        read=on_off, affects="choice", label="Measure on a board",
    )
    weights_section: str | None = _option(
        None, "The linker section for the weights, such as .qspi_flash; default: .rodata.",
        "NAME", MODEL, _section, affects="build", wire_type=str,
    )
    fastest: bool = _option(
        False, "Compress as far as --max-loss allows, for the least time.",
        read=on_off, needs="max_loss", affects="choice", wire_type=bool,
        label="Fastest within the loss",
    )
    student: ModelSource | None = _option(
        None, "A smaller model, trained or not, to train in this one's place.",
        MODEL_FILE, needs="max_loss", affects="model", label="Student model",
    )
    # fmt: on

    def criteria(self) -> Criteria:
        """Return what the options say about evaluating the model; they must be `checked`."""
        from tinymlaas.contract.models.evaluation import Criteria, MetricLimit

        limits = []
        for subject, bound in (self["limits"] or {}).items():
            name, _, part = subject.partition(":")
            limits.append(MetricLimit(name=name, part=part or None, bound=bound))
        return Criteria(
            meanings=self["meanings"] or {}, limits=tuple(limits), accept_loss=self.accept_loss
        )

    def needs_labels(self) -> bool:
        """Return whether one of the limits, such as on accuracy, needs labelled samples."""
        compared = self.calibration is not None
        return self.min_accuracy is not None or self.criteria().need_labels(compared=compared)

    def keys(self) -> Iterator[str]:
        """Yield the names of the options that have a value."""
        return (name for name, value in vars(self).items() if value is not None)

    def __getitem__(self, name: str) -> Any:
        return vars(self)[name]

    def checked(self, spelt: Callable[[str], str] = str) -> Options:
        """Return the options parsed and validated; `spelt` gives an option's name in messages.

        Raises:
            UsageError: one is malformed, or needs another.
        """
        if _holds_truth(self.labels, self.calibration if self.data is None else self.data):
            raise UsageError(
                "`labels` are a job's tags: give samples with their labels as data=(X, y), and the "
                "names of classes as `classes`"
            )
        if self.classes is None and is_class_name_list(self.labels):
            return replace(self, labels=None, classes=self.labels).checked(spelt)
        found = {
            name: parse(option.parse, self[name], spelt(name)) for name, option in OPTIONS.items()
        }
        for name, option in OPTIONS.items():
            if option.needs and found[name] is not option.default and _lacks(found, option.needs):
                what = _NEEDED[option.needs]
                raise UsageError(f"{spelt(name)} needs {what}: give {spelt(option.needs)}")
        return replace(self, **found)


OPTIONS: Mapping[str, Option] = {
    f.name: f.metadata["option"] for f in fields(Options) if f.metadata
}
_ALIASES = {option.alias: name for name, option in OPTIONS.items() if option.alias}


def _lacks(values: Mapping[str, Any], name: str) -> bool:
    """Return whether an option is not set. A limit may be inside `race`, which the order checks."""
    return values[name] is None and not (OPTIONS[name].limit and values["race"] is not None)


def flag(name: str) -> str:
    """Return the command-line flag of a job option, such as ``--max-ram`` for ``max_ram``."""
    return f"--{OPTIONS[name].flag or OPTIONS[name].alias or name}".replace("_", "-")


def to_arguments(values: Mapping[str, Any]) -> Iterator[str]:
    """Yield the command-line arguments that give options these checked `values`."""
    for name, value in values.items():
        if value is None or value == OPTIONS[name].default:
            continue
        if value is True:
            yield flag(name)
        else:
            yield from (word for text in OPTIONS[name].write(value) for word in (flag(name), text))


def unalias(given: Mapping[str, Any]) -> dict[str, Any]:
    """Rename options given by an alias or with hyphens to the field names of `Options`.

    Raises:
        UsageError: an option is given under two names.
    """
    found: dict[str, Any] = {}
    for written, value in given.items():
        name = written.replace("-", "_")
        name = _ALIASES.get(name, name)
        if name in found:
            raise UsageError(f"{name[:80]} is given twice, once as {written[:80]}")
        found[name] = value
    return found
