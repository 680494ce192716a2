"""Defines what an order, a task and its outcome say about training a model from recordings."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field, JsonValue

from tinymlaas.contract.base import WHOLE, Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.device import CapabilityClass, Timing
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import USUAL_LABELS, Column
from tinymlaas.contract.front_ends.stream import Hop
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.training_report import TrainingReport

PACKED_RECORDINGS = b"tinymlaas recordings "
"""How the file begins that a job trains on. A worker packs any other recordings first."""
_ClassName = Annotated[str, Field(min_length=1, max_length=256)]


def _read_stream(value: object) -> object:
    if isinstance(value, bool):
        return "auto" if value else None
    if value is None or value == "auto":
        return value
    if not str(value).isdecimal() or not 0 < int(str(value)) < 1 << 20:
        raise ValueError("give --stream alone, or with the steps of time in a hop, such as 8")
    return int(str(value))


def _read_column(value: object) -> object:
    if isinstance(value, bool):
        return USUAL_LABELS if value else None
    return str(value) if isinstance(value, int) else value


def _read_class_names(value: object) -> object:
    if isinstance(value, str | int):
        value = str(value).split(",")
    if isinstance(value, list | tuple):
        return tuple(str(name).strip() for name in value)
    return () if value is None else value


class Training(Model):
    """The settings for training a model. The order's model file then holds recordings.

    - `window`: the readings in one inference.
    - `normal`: the normal class of an anomaly detector.
    - `design`: an earlier training's architecture, to be kept.
    - `effort`: multiplies the search's work.
    - `headroom`: the share of each limit that the search aims at.
    - `stream`: a hop or ``auto``, to detect events in a stream.
    - `background`: the classes that are not events.
    - `axes`: the values in a reading, if each row is a whole window.
    - `table`: each row is a sample.
    - `regression`: the column to predict; true or ``label`` predicts the labels.
    - `ignore_split`: the data's own split into training and test does not count.
    - `untested`: the model learns from all recordings, and no figure is stated.
    """

    window: Annotated[int, Field(ge=1, le=1 << 20), WHOLE] | None = None
    normal: _ClassName | None = None
    design: dict[str, JsonValue] | None = None
    effort: Annotated[float, Field(gt=0, le=100)] = 1.0
    seed: Annotated[int, Field(ge=0, lt=1 << 31), WHOLE] = 0
    headroom: Annotated[float, Field(gt=0, le=1)] = 1.0
    stream: Annotated[Literal["auto"] | Hop | None, BeforeValidator(_read_stream)] = omittable(None)
    background: Annotated[
        tuple[_ClassName, ...], Field(max_length=256), BeforeValidator(_read_class_names)
    ] = omittable(())
    axes: Annotated[int, Field(ge=1, le=1 << 16), WHOLE] | None = omittable(None)
    table: bool = omittable(False)
    regression: Annotated[Column | None, BeforeValidator(_read_column)] = omittable(None)
    ignore_split: bool = omittable(False)
    untested: bool = omittable(False)


class TrainingGoal(Model):
    """What a worker is `asked` to train, for which `target`, and within which limits.

    `cycles_per_second` is what a stream may take, if it is to keep up with its sensor.
    `capacity` is the number of bytes that an updatable module has for a forest's trees.
    """

    # The user's settings.
    asked: Training
    # The core and memory to train for.
    target: CapabilityClass
    # The board's wait states and caches.
    timing: Timing | None = None
    # The limit on flash; None is no limit.
    flash_bytes: int | None = None
    # The limit on RAM.
    ram_bytes: int | None = None
    # The limit on the cycles of one inference.
    cycles: int | None = None
    # What a stream may take, if it is to keep up with its sensor.
    cycles_per_second: int | None = omittable(None)
    # The bytes that an updatable module has for a forest's trees.
    capacity: int | None = omittable(None)


class TrainedModel(CodedModel):
    """A trained `model` in the store, with what the job needs to compile it.

    The blob `samples` has a few of the test windows, to verify the module on.
    `recordings` is the digest of the packed recordings, if the job's file held more than these.
    """

    model: Sha256
    filename: Annotated[str, Field(pattern=r"^trained\.[a-z]{1,8}$")]
    samples: Sha256
    features: GivenFeatures | None = omittable(None)
    meaning: Meaning
    report: TrainingReport
    notes: Sentences = ()
    recordings: Sha256 | None = omittable(None)


class TrainingOutcome(Model):
    """The answer of a worker that knows how to train; `trained` is None if it has refused to."""

    trained: TrainedModel | None = None
