"""Reads ``tinymlaas.toml``: models, boards, limits, and by how much a figure may get worse."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Annotated

from pydantic import (
    AfterValidator,
    AliasChoices,
    BeforeValidator,
    Field,
    ValidationError,
    model_validator,
)

from tinymlaas.client.orders.class_files import is_list_of_names
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import parse_hourly_rate, parse_seconds, parse_share, parse_size
from tinymlaas.contract.requests.option_parsers import is_class_name_list
from tinymlaas.contract.requests.options import TOML_OPTIONS
from tinymlaas.contract.requests.options_model import build_options_model
from tinymlaas.contract.results.detection import EventLimit, parse_event_limits
from tinymlaas.contract.toml_text import NotToml, load_toml
from tinymlaas.contract.wire import format_error
from tinymlaas.system.inputs import read_input
from tinymlaas.targets.profile_files import file_of

MAX_FILE_BYTES = 1 << 20


def _is_percent(value: object) -> bool:
    return isinstance(value, str) and value.rstrip().endswith("%")


def _parse_percent(value: object) -> object:
    """Parse a percentage, and reject a bare number: 0.5 could mean a half or half a percent."""
    if value != 0 and not _is_percent(value):
        raise ValueError('write a percentage as in "2%"')
    return parse_share(value)


def _parse_growth(value: object) -> object:
    if isinstance(value, float):
        raise ValueError('write a percentage as in "2%", or bytes as in 512')
    return {"share": value} if _is_percent(value) else {"bytes": value}


Size = Annotated[int, BeforeValidator(parse_size)]
Percent = Annotated[float, Field(ge=0, allow_inf_nan=False), BeforeValidator(_parse_percent)]
File = Annotated[str, Field(min_length=1), AfterValidator(lambda path: path.replace("\\", "/"))]


class AllowedGrowth(Model):
    """How much a module's flash or RAM use may grow: by a `share` of the baseline, or `bytes`."""

    share: Percent = 0
    bytes: Size = 0


class AllowedRegressions(Model):
    """How much worse than the baseline each figure may get before `tinymlaas check` fails.

    `accuracy` and `misses` are in percentage points, and `false_accepts` are per hour.
    """

    flash: Annotated[AllowedGrowth, BeforeValidator(_parse_growth)] = AllowedGrowth()
    ram: Annotated[AllowedGrowth, BeforeValidator(_parse_growth)] = AllowedGrowth()
    time: Percent = 0
    accuracy: Percent = 0
    misses: Percent = 0
    false_accepts: Annotated[
        float,
        BeforeValidator(parse_hourly_rate),
        Field(validation_alias=AliasChoices("false_accepts", "false-accepts")),
    ] = 0


def _as_list(value: object) -> object:
    return [value] if isinstance(value, str) else value


class DetectConfig(Model):
    """The table ``[model.detect]`` of tinymlaas.toml, with the options of `tinymlaas detect`."""

    recordings: Annotated[tuple[File, ...], Field(min_length=1), BeforeValidator(_as_list)]
    events: File | None = None
    limits: Annotated[tuple[EventLimit, ...], BeforeValidator(parse_event_limits)] = ()
    positive: Annotated[tuple[str, ...], BeforeValidator(_as_list)] = ()
    ignore: Annotated[tuple[str, ...] | None, BeforeValidator(_as_list)] = None
    tolerance: Annotated[float, BeforeValidator(parse_seconds)] | None = None


class ModelEntry(build_options_model(File)):  # type: ignore[misc]
    """One ``[[model]]`` table of tinymlaas.toml, with the options of `tinymlaas compile`."""

    file: File
    boards: Annotated[
        tuple[File, ...],
        Field(min_length=1, validation_alias=AliasChoices("boards", "board")),
        BeforeValidator(_as_list),
    ]
    allow: AllowedRegressions = AllowedRegressions()
    detect: DetectConfig | None = None

    @model_validator(mode="before")
    @classmethod
    def _classes_as_labels(cls, raw_fields: object) -> object:
        # `labels` may hold class names, which then count as `classes` unless that is given.
        if isinstance(raw_fields, dict) and is_class_name_list(raw_fields.get("labels")):
            return {"classes": raw_fields["labels"]} | raw_fields | {"labels": None}
        return raw_fields

    @model_validator(mode="after")
    def _check_required_data(self) -> ModelEntry:
        checks_accuracy = self.min_accuracy is not None or "accuracy" in self.allow.model_fields_set
        if checks_accuracy and self.data is None:
            raise ValueError('accuracy needs labelled samples: add data = "FILE.npz"')
        if self.detect is None and {"misses", "false_accepts"} & self.allow.model_fields_set:
            raise ValueError("misses and false accepts need recordings: add [model.detect]")
        return self

    @property
    def label(self) -> str:
        """The model's name in the report, which also identifies it in an earlier commit."""
        return str(self.name or Path(self.file).stem)

    @property
    def class_file(self) -> str | None:
        """The file with the model's class names, or None if the entry lists them itself."""
        classes = self.classes
        return classes if isinstance(classes, str) and not is_list_of_names(classes) else None

    @property
    def toml_files(self) -> dict[str, str]:
        """The files with the model's features and heads by option, unless these are inline."""
        values = {name: getattr(self, name) for name in TOML_OPTIONS}
        return {name: x.replace("\\", "/") for name, x in values.items() if isinstance(x, str)}

    def files(self) -> list[str]:
        """Return all files that this ``[[model]]`` entry refers to."""
        profiles = map(file_of, self.boards)
        input_files = (
            self.file,
            self.calibration,
            self.data,
            self.class_file,
            *self.toml_files.values(),
        )
        return list(filter(None, (*input_files, self.student, *profiles)))


class Config(Model):
    """The contents of tinymlaas.toml: the models to check, and the regressions that are allowed."""

    model: Annotated[
        tuple[ModelEntry, ...],
        BeforeValidator(lambda value: [value] if isinstance(value, dict) else value),
    ] = ()
    allow: AllowedRegressions = AllowedRegressions()

    def allowed_regressions(self, label: str, board: str) -> AllowedRegressions:
        """Return the regressions allowed for a model: the file's, overridden by its own entry."""
        model_allowance = next(
            e.allow for e in self.model if e.label == label and board in e.boards
        )
        return self.allow.model_copy(
            update={k: getattr(model_allowance, k) for k in model_allowance.model_fields_set}
        )


def read_config(path: Path) -> Config:
    """Read and validate a tinymlaas.toml.

    Raises:
        UsageError: it is missing or malformed.
    """
    try:
        config = Config.model_validate(load_toml(read_input(path, "configuration", MAX_FILE_BYTES)))
    except NotToml as error:
        raise UsageError(f"{path.name} is not TOML: {error}. Correct the file") from None
    except ValidationError as error:
        raise UsageError(f"{path.name}: {format_error(error)}") from None
    if not config.model:
        raise UsageError(f"{path.name} names no model: add a [[model]] with file and boards")
    rows = Counter((entry.label, board) for entry in config.model for board in entry.boards)
    (label, board), count = rows.most_common(1)[0]
    if count > 1:
        raise UsageError(f"{path.name} has {label} on {board} twice: give each its own name")
    return config
