"""The request and result types of model compression."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from tinymlaas.compression.judging import HeldOutSet
from tinymlaas.contract.device import CapabilityClass, Timing
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compression import Form, Goal
from tinymlaas.samples.user_files.excerpts import Excerpt


@dataclass(frozen=True)
class Request:
    """A request to compress a model: the model, its samples, and the limits to meet on `target`.

    A `student` is a smaller model that learns from it, and is compressed in its place. `effort`
    multiplies the length of training. With `smallest`, a model that fits already is made as small
    as the goal's loss allows. `front` also makes smaller variants than needed. With `judge`,
    an interpreter measures each variant's loss; a compile job measures the module instead.

    If the module is a stream or computes `features`, `module` is the model's inspection with its
    stream. The samples are then played through the module, and sizes include what it adds.

    `classes` are the user's names for the model's classes, which replace its own.
    With the board's `timing`, estimated cycles include the waits for its flash. `max_cycles` limits
    them, beside the goal's limit on instructions.

    A given student takes the original's tensor names and ending, unless it `keeps_interface`.
    """

    model: bytes
    model_name: str
    calibration: bytes | Excerpt
    calibration_name: str
    target: CapabilityClass
    goal: Goal
    data: bytes | Excerpt | None = None
    data_name: str = ""
    shapes: Mapping[str, tuple[int, ...]] | None = None
    signature: str | None = None
    student: bytes | None = None
    student_name: str = ""
    effort: float = 1.0
    smallest: bool = False
    front: bool = False
    judge: bool = False
    format: ModelFormat = ModelFormat.TFLITE
    module: Inspection | None = None
    features: GivenFeatures | None = None
    classes: tuple[str, ...] = ()
    criteria: Criteria = field(default_factory=Criteria)
    sensor: Sensor | None = None
    timing: Timing | None = None
    max_cycles: int | None = None
    keeps_interface: bool = False


@dataclass(frozen=True)
class CompressedVariant:
    """One compressed variant of a model: its int8 file, and its estimated sizes and loss."""

    model: bytes
    form: Form


@dataclass(frozen=True)
class Result:
    """The outcome of a compression: the variants, best first, the held-out samples, and notes.

    `plain` is the unpruned int8 model, and `judge` names the interpreter that measured the losses.
    """

    forms: tuple[CompressedVariant, ...]
    checking: HeldOutSet
    notes: tuple[str, ...] = ()
    plain: Form | None = None
    judge: str | None = None


class Watcher(Protocol):
    """Receives progress reports while a model is being compressed."""

    def report_stage(self, stage: str) -> None:
        """Report that a `stage` of the compression has begun."""
        return None

    def report_warning(self, warning: str) -> None:
        """Report something that the user should know before the compression ends."""
        return None

    def found(self, best: CompressedVariant) -> None:
        """Report the best compressed variant that has been made so far."""
        return None


class NullWatcher(Watcher):
    """A compression progress watcher that ignores all reports."""
