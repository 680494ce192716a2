"""Declares each option of a job once, for all interfaces, messages, digests and provenance.

To add one, add a field with a `wire_type` at the end of `Options`, and run `make docs`.
Nothing slow is imported here, for ``--help``.
"""

# ruff: noqa: RUF009 - `_option` returns a `field`

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from tinymlaas.contract import quantities
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.box_words import parse_box_layout
from tinymlaas.contract.quantities import (
    on_off,
    parse,
    parse_count,
    parse_positive_seconds,
    parse_share,
)
from tinymlaas.contract.requests.activations import Activations
from tinymlaas.contract.requests.file_pattern import parse_file_pattern
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.option_parsers import (
    holds_truth,
    is_class_name_list,
    parse_accuracy,
    parse_accuracy_loss,
    parse_activation_type,
    parse_bytes,
    parse_choice,
    parse_class_names,
    parse_column,
    parse_columns,
    parse_compiler_options,
    parse_detector_settings,
    parse_hop,
    parse_memory,
    parse_metric_limits,
    parse_name,
    parse_objective,
    parse_output_meanings,
    parse_section_name,
    parse_shapes,
    parse_state_pairs,
    read_labels,
    write_columns,
)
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
"""`Features` or `ImageFeatures`, a mapping with their keys, a TOML file, or a fitted scaler."""
HeadKeys = Any
"""A TOML file that describes a detector's raw heads, or a mapping with its keys."""
ClassNames = Any
"""A file with the names of classes, a list of names, or a mapping between numbers and names."""

# What `--help` groups options by.
CHOICE = "How the best is chosen"
INTEGERS = "Integer models"
MODEL = "Details of the model"
SAMPLE_FILES = "Reading samples"
STREAM = "Streams"
BOARD = "The board"
JOB = "The job"

# How values look in `--help`. Other code also tells the kind of a value by its `written`.
SAMPLES = "FILE.npz"
PAIRS = ("NAME=D,D,…", "NAME=VALUE")
CLASSES = "FILE|A,B,…"
FEATURES = "FILE.toml"
MODEL_FILE = "MODEL"
INDEX = "FILE.csv"
FILES = (SAMPLES, MODEL_FILE, INDEX)  # the kinds of value that are sent as files with an order
STATES = "IN=OUT|auto"
MEANINGS = "[OUTPUT=]KIND"
LIMITS = "METRIC[:CLASS]=SHARE"
READING = ("columns", "label_column", "group_column", "file_pattern", "average_channels")
"""The options that say how samples are read, which every command with samples takes."""
TRAINING = (
    *("name", "compiler", "objective", "race", "first", "budget", "options", "weights_section"),
    *("max_flash", "max_ram", "max_instructions", "max_time", "min_accuracy"),
    *("classes", "classes_encoding", *READING, "rate", "index", "leave_out_classes"),
    *("clock", "flash_size", "ram_size", "measure", "priority", "deadline", "labels"),
    *("updatable", "capacity"),
)
"""The options that `train` takes; the others are about a given model."""
FITTING = ("compiler", "shapes", "options", "signature", "clock", "max_time", "features")
"""The options that `fit` takes."""
QUANTISING = (
    "shapes",
    "signature",
    "features",
    "heads",
    "classes",
    "classes_encoding",
    "data",
    "meanings",
    "limits",
    "accept_loss",
    "leave_out_classes",
    *READING,
)
"""The options that `quantize` takes, besides its samples and their type."""
SAMPLE_LIMITS = ("min_accuracy", "limits")
COST_LIMITS = ("max_ram", "max_time", "max_instructions")
WEIGHTS_LIMITS = (*SAMPLE_LIMITS, *COST_LIMITS, "max_error", "accept_loss", "leave_out_classes")
"""The options that replace a module's limits for new weights, or say how these are judged."""
SAMPLE_SWITCHES = ("accept_loss", "leave_out_classes", "average_channels")
"""The options by which any rollout takes samples that would be refused."""
DETECTOR = "threshold=T,…"
REPEATABLE = (*PAIRS, STATES, MEANINGS, LIMITS)
# How an error describes an option that another one `needs`.
_NEEDED_OPTION_TEXTS = {
    "data": "labelled samples",
    "calibration": "samples to quantise with",
    "stream": "a hop",
}
_NEEDED_OPTION_TEXTS |= {
    "max_loss": "a limit on the loss",
    "updatable": "weights that can be replaced",
}


def _as_texts(value: object) -> list[str]:
    """Return a checked value as on the command line: one text for each use of its flag."""
    if isinstance(value, Mapping):
        return [f"{name}={_as_texts(member)[0]}" for name, member in value.items()]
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
    for_quantiser: bool = False
    """Whether an option with a `wire_type` is also a field of the quantiser's task."""

    @property
    def changes_module(self) -> bool:
        """Whether the option can change the bytes of a candidate's module."""
        return self.affects in ("model", "build")

    def parse(self, value: object) -> Any:
        """Return `value` as `read` checks it, or the default for None."""
        if self.written not in FILES and getattr(value, "ndim", None) == 1:
            value = getattr(value, "tolist", lambda: value)()  # such as a DataFrame's `columns`
        return self.default if value is None else self.read(value)


def _option(default: Any, *arguments: Any, **keywords: Any) -> Any:
    """Declare a field of `Options`, with its `Option` in the metadata.

    The positional arguments are those of `Option`: default, help, written, group and read.
    """
    return field(default=default, metadata={"option": Option(default, *arguments, **keywords)})


@dataclass(frozen=True)
class Options:
    """A job's options, as they were given. `compile(model, board, **options)` takes them too."""

    # fmt: off
    # Programs may give the fields up to `sequence` by position.
    board: str | None = None
    device: DeviceProfile | None = None
    name: str | None = _option(
        None, "Prefix of the module's symbols; default: the file's name.",
        "NAME", None, parse_name, affects="build", label="Module name",
    )
    compiler: str = _option(
        "auto", "auto, all, NAME or NAME/KERNELS.", "NAME", read=parse_choice, affects="build"
    )
    objective: Objective | str | Mapping[str, float | str] = _option(
        "latency", "What to minimise: latency, flash, ram, or latency=2,ram=1.",
        "WHAT", read=parse_objective, affects="build",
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
        PAIRS[0], MODEL, parse_shapes, alias="shape", affects="model", label="Input shape",
    )
    options: Mapping[str, str | bool | int] | Sequence[str] | str | None = _option(
        None, "Set a compiler's option; repeatable.",
        PAIRS[1], read=parse_compiler_options, alias="option", affects="build",
        label="Compiler option",
    )
    calibration: Samples | None = _option(
        None, "Samples to quantise with: .npz, .npy, CSV, sound or pictures.",
        SAMPLES, INTEGERS, affects="model", label="Calibration samples",
    )
    activations: Activations | str = _option(
        Activations.INT8, "Type of the quantised activations: int8 or int16x8.",
        "TYPE", INTEGERS, parse_activation_type, affects="model",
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
        "N", JOB, partial(parse_count, maximum=9), affects="job",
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
        "BYTES", read=parse_bytes, limit="flash_bytes", affects="choice", label="Flash limit",
    )
    max_ram: int | str | None = _option(
        None, "RAM limit, such as 64k.",
        "BYTES", read=parse_bytes, limit="ram_bytes", affects="build", label="RAM limit",
    )
    max_instructions: int | str | None = _option(
        None, "Instruction limit for one inference.",
        "N", read=partial(parse_count, maximum=1 << 60), limit="instructions", affects="choice",
        label="Instruction limit",
    )
    max_error: float | str | None = _option(
        None, "Largest error, as a share of the output's range.",
        "SHARE", read=parse_share, limit="error", affects="choice", label="Error limit",
    )
    min_accuracy: float | str | None = _option(
        None, "Required accuracy, such as 0.95 or 95%.",
        "SHARE", read=parse_accuracy, limit="accuracy", needs="data", affects="choice",
        label="Minimum accuracy",
    )
    labels: Mapping[str, str | float | bool] | Sequence[str] | str | None = _option(
        None, "A label to find the job by on a farm; repeatable.",
        PAIRS[1], JOB, lambda value: read_labels(value) or None, alias="label", affects="job",
    )
    classes: ClassNames | None = _option(
        None, "Name the classes, for the header, the report and samples that are labelled by name.",
        CLASSES, MODEL, parse_class_names, flag="labels", affects="build", label="Class names",
        write=_class_texts,
    )
    stream: int | str | None = _option(
        None, "Stream: each call takes only this many new time steps.",
        "HOP", STREAM, parse_hop, affects="model", label="Stream hop",
    )
    time_axis: int | str | None = _option(
        None, "The input's axis of time, from 0; default: found from the layers.",
        "N", STREAM, partial(parse_count, maximum=7), needs="stream", affects="model",
    )
    state: Mapping[str, str | int] | Sequence[str] | str | None = _option(
        None, "Keep state in the module: feed this output back to this input; repeatable.",
        STATES, STREAM, parse_state_pairs, affects="model",
        write=lambda pairs: _as_texts(pairs) or ["auto"],
    )
    rate: float | str | None = _option(
        None, "Input time steps per second, which the module must keep up with.",
        "HZ", STREAM, quantities.parse_sample_rate, affects="build",
    )
    features: FeatureKeys | None = _option(
        None, "Compute the model's input features in the module, from sensor or camera data.",
        FEATURES, MODEL, affects="model",
    )
    max_loss: float | str | None = _option(
        None, "Compress the model if needed, and lose at most this much accuracy, such as 1%.",
        "SHARE", read=parse_accuracy_loss, limit="loss", needs="calibration", affects="model",
        label="Accuracy loss limit", write=lambda share: [f"{100 * share:.12g}%"],
    )
    meanings: Mapping[str, str] | Sequence[str] | str | None = _option(
        None, "What an output is, such as logits or values; default: inferred. Repeatable.",
        MEANINGS, MODEL, parse_output_meanings, alias="meaning", affects="build",
        label="Output meaning",
    )
    limits: Mapping[str, float | str] | Sequence[str] | str | None = _option(
        None, "Limit a metric, as in recall:fault=90%; repeatable.",
        LIMITS, read=parse_metric_limits, alias="limit", affects="choice", label="Metric limits",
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
        "X,Y,Z", SAMPLE_FILES, parse_columns, affects="build",
        write=lambda names: [write_columns(names)],
    )
    detector: Mapping[str, object] | str | None = _option(
        None, "Put a detector's threshold, smooth, pause and ignore into the header.",
        DETECTOR, STREAM, parse_detector_settings, affects="build",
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
        "BYTES", BOARD, parse_memory, affects="build",
    )
    ram_size: int | str | None = _option(
        None, "The board's RAM, such as 128k; needed with a core.",
        "BYTES", BOARD, parse_memory, affects="build", label="RAM size",
    )
    measure: bool = _option(
        False, "Time the best candidates on one of the farm's boards.",
        read=on_off, affects="choice", label="Measure on a board",
    )
    weights_section: str | None = _option(
        None, "The linker section for the weights, such as .qspi_flash; default: .rodata.",
        "NAME", MODEL, parse_section_name, affects="build", wire_type=str,
    )
    fastest: bool = _option(
        False, "Compress as far as --max-loss allows, for the least time.",
        read=on_off, needs="max_loss", affects="choice", wire_type=bool,
        label="Fastest within the loss",
    )
    student: ModelSource | None = _option(
        None, "A smaller model, trained or not, to train as a replacement (distillation).",
        MODEL_FILE, needs="max_loss", affects="model", label="Student model",
    )
    label_column: str | int | None = _option(
        None, "The column of a table with the labels, by heading or by number from 1, or none.",
        "COLUMN", SAMPLE_FILES, parse_column, affects="build", wire_type=str,
    )
    group_column: str | int | None = _option(
        None, "The column of a table with each row's person, machine or recording, or none.",
        "COLUMN", SAMPLE_FILES, parse_column, affects="build", wire_type=str,
    )
    file_pattern: str | None = _option(
        None, "The files of a folder to read, and where their paths have class, group and sensor.",
        "{group}/{label}_*", SAMPLE_FILES, parse_file_pattern, affects="choice", wire_type=str,
    )
    updatable: bool = _option(
        False, "Make a module whose weights can be replaced later, also over the air.",
        "", MODEL, on_off, affects="build", wire_type=bool, label="Updatable weights",
        for_quantiser=True,
    )
    capacity: int | str | None = _option(
        None, "Room for later trees or support vectors, such as 64k; default: 50% extra.",
        "BYTES", MODEL, parse_memory, needs="updatable", affects="build", wire_type=int,
    )
    groups: Any = None
    """In Python, the person, machine or recording of each sample of `data` or `calibration`."""
    int8_weights: bool = _option(
        False, "Quantise only the weights, and keep float state; needs no samples.",
        "", INTEGERS, on_off, affects="model", wire_type=bool, label="Only int8 weights",
        for_quantiser=True,
    )
    box_layout: Sequence[str] | str | None = _option(
        None, "How a detector writes its boxes, such as xywh,objectness; default: inferred.",
        "WORDS", MODEL, parse_box_layout, affects="build", wire_type=str,
    )
    index: Samples | None = _option(
        None, "Read the recordings as this table says; 'inspect --index' writes one.",
        INDEX, SAMPLE_FILES, affects="choice",
    )
    drop_limits: Sequence[str] | str | None = None
    """For new weights, the names of the module's limits that they are not held to."""
    leave_out_classes: bool = _option(
        False, "Go on without classes that have no usable file, or that the model does not know.",
        "", SAMPLE_FILES, on_off, affects="build", wire_type=bool,
    )
    average_channels: bool = _option(
        False, "Average the channels of sound files, even if they may be a sensor's axes.",
        "", SAMPLE_FILES, on_off, affects="build", wire_type=bool,
    )
    heads: HeadKeys | None = _option(
        None, "Describe a detector's raw heads, so that the module decodes their boxes.",
        FEATURES, MODEL, affects="build", wire_type=dict, label="Raw heads",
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

    def list_files(self) -> list[object]:
        """Return the values of the options that may be paths of the user's files."""
        descriptions = [self.classes, self.features, self.heads]
        return [self.calibration, self.data, *descriptions, self.index, self.student]

    def checked(self, spelt: Callable[[str], str] = str) -> Options:
        """Return the options parsed and validated; `spelt` gives an option's name in messages.

        Raises:
            UsageError: one is malformed, or needs another.
        """
        if holds_truth(self.labels, self.calibration if self.data is None else self.data):
            raise UsageError(
                "`labels` are a job's tags: give samples with their labels as data=(X, y), and the "
                "names of classes as `classes`"
            )
        if self.classes is None and is_class_name_list(self.labels):
            return replace(self, labels=None, classes=self.labels).checked(spelt)
        parsed = {
            name: parse(option.parse, self[name], spelt(name)) for name, option in OPTIONS.items()
        }
        for name, option in OPTIONS.items():
            if option.needs and parsed[name] is not option.default and _lacks(parsed, option.needs):
                requirement = _NEEDED_OPTION_TEXTS[option.needs]
                raise UsageError(f"{spelt(name)} needs {requirement}: give {spelt(option.needs)}")
        return replace(self, **parsed)


OPTIONS: Mapping[str, Option] = {
    f.name: f.metadata["option"] for f in fields(Options) if f.metadata
}
TOML_OPTIONS = tuple(name for name, option in OPTIONS.items() if option.written == FEATURES)
"""The options whose value is a TOML file, or a mapping with its keys."""
_ALIASES = {option.alias: name for name, option in OPTIONS.items() if option.alias}


def list_given(values: Mapping[str, Any]) -> set[str]:
    """Return the names of the options whose checked `values` are not their defaults."""
    return {
        name
        for name, option in OPTIONS.items()
        # Samples may be arrays, which cannot be compared with the default None.
        if values.get(name) is not None
        and (option.default is None or values[name] != option.default)
    }


def _lacks(values: Mapping[str, Any], name: str) -> bool:
    """Return whether an option is not set. A limit may be inside `race`, which the order checks."""
    is_unset = values[name] is None or values[name] is False
    return is_unset and not (OPTIONS[name].limit and values["race"] is not None)


def flag(name: str) -> str:
    """Return the command-line flag of a job option, such as ``--max-ram`` for ``max_ram``."""
    return f"--{OPTIONS[name].flag or OPTIONS[name].alias or name}".replace("_", "-")


def refuse_for_training(name: str) -> UsageError:
    """Return the error for a job option that `train` does not take, with what to do instead."""
    advice = "compile its model with it"
    if name == "state":
        advice = "its models keep no state, so compile a recurrent model of your own"
    elif "max_loss" in (name, OPTIONS[name].needs):
        advice = "for a smaller model, give --max-flash, --max-ram or --max-time"
    return UsageError(f"{flag(name)} does not apply to train: {advice}")


def to_arguments(values: Mapping[str, Any]) -> Iterator[str]:
    """Yield the command-line arguments that give options these checked `values`."""
    for name, value in values.items():
        if value is None or value == OPTIONS[name].default:
            continue
        if value is True:
            yield flag(name)
        else:
            yield from (word for text in OPTIONS[name].write(value) for word in (flag(name), text))


def unalias(raw_options: Mapping[str, Any]) -> dict[str, Any]:
    """Rename options given by an alias or with hyphens to the field names of `Options`.

    Raises:
        UsageError: an option is given under two names.
    """
    options_by_field: dict[str, Any] = {}
    for written, value in raw_options.items():
        name = written.replace("-", "_")
        name = _ALIASES.get(name, name)
        if name in options_by_field:
            raise UsageError(f"{name[:80]} is given twice, once as {written[:80]}. Give it once")
        options_by_field[name] = value
    return options_by_field
