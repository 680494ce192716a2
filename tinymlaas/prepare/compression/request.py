"""The request and result types of model compression."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from tinymlaas.contract.device import CapabilityClass, Timing
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compression import Form, Goal
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.prepare.compression.judging import HeldOutSet


@dataclass(frozen=True)
class CompressionRequest:
    """A request to compress a model: the model, its samples, and the limits to meet on `target`.

    Attributes:
        model: The content of the model's file.
        model_name: The name of that file, for messages.
        calibration: The file of samples to train and calibrate with, or the parts of it that are
            needed.
        calibration_name: The name of that file, for messages.
        target: The core and memory that the module is for.
        goal: The limits on size, time and loss, and what to optimise.
        data: The file of samples that measure the loss. Without it, some of `calibration` are kept
            apart.
        data_name: The name of that file, for messages.
        shapes: The shapes that the user gave to the model's inputs, by name.
        signature: Which signature to take of a model that has several.
        student: The file of a smaller model that learns from `model`, and is compressed in its
            place.
        student_name: The name of that file, for messages.
        effort: A factor on the length of training.
        smallest: Whether a model that fits already is made as small as the goal's loss allows.
        front: Whether smaller variants than needed are made too, to show what size costs in loss.
        judge: Whether an interpreter measures each variant's loss. A compile job measures the
            module instead.
        format: The file format of the variants.
        module: The model's inspection with its stream, if the module is a stream or computes
            `features`. The samples are then played through the module, and sizes include what it
            adds.
        features: The features that the module computes from a sensor's samples.
        classes: The user's names for the model's classes, which replace its own.
        criteria: The user's settings for evaluating the model.
        sensor: The columns of a table that the model takes, and their sample rate.
        timing: The board's timing. With it, estimated cycles include the waits for its flash.
        max_cycles: A limit on the estimated cycles, beside the goal's limit on instructions.
        keeps_interface: Whether a given student keeps its own tensor names and ending. Otherwise it
            takes the original's.
        sample_warnings: What the report says of samples that may have trained the model.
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
    sample_warnings: tuple[str, ...] = ()


@dataclass(frozen=True)
class CompressedVariant:
    """One compressed variant of a model: its int8 file, and its estimated sizes and loss."""

    model: bytes
    form: Form


@dataclass(frozen=True)
class CompressionResult:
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
