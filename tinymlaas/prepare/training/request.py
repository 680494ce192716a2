"""The request and result types of training a model from recordings."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import Field, field_validator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.device import CapabilityClass, Timing
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.training_report import TrainingReport, with_layout
from tinymlaas.data.samples import DataSet
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.former_model import FormerModel

Progress = Callable[[str, float], None]
"""Is told what is being done, and the share of the work that is over. It may raise to cancel."""
_Count = Annotated[int, Field(ge=1, le=1 << 20)]
# By family; all others are neural networks.
_KINDS = {
    "linear": "a linear model",
    "forest": "a forest of decision trees",
    "filters": "a classifier on random filters",
    "distance": "an anomaly detector",
    "variogram": "an anomaly detector",
}


class Design(Model):
    """A trained module's architecture. Retraining with the same design changes only constants.

    Attributes:
        window: The readings that one inference takes; 1 for a row of a table.
        axes: The values of a reading.
        outputs: The number of classes; 1 for an anomaly detector or a regression.
        features: The keys of the front end; None if the model takes the readings themselves.
        family: The kind of model, such as ``linear`` or ``separable``.
        size: Its width, or the number of its filters, trees or prototypes.
        int8: Whether its layers are quantised.
        hop: For a stream, the readings or frames of features that a call takes.
    """

    version: Literal[1] = 1
    window: _Count
    axes: _Count
    outputs: _Count
    features: dict[str, Any] | None = None
    family: str
    size: _Count = 1
    int8: bool = False
    hop: _Count | None = omittable(None)

    @field_validator("features")
    @classmethod
    def _state_layout(cls, keys: dict[str, Any] | None) -> dict[str, Any] | None:
        return keys and with_layout(keys)

    @property
    def name(self) -> str:
        """The name that the user sees, such as ``fft32-forest-24``."""
        keys = self.features or {}
        front = f"mel{keys['bands']}" if "bands" in keys else f"fft{keys['fft']}" if keys else ""
        precision = "float" if self.family == "filters" and not self.int8 else ""
        parts = front, self.family, str(self.size) if self.size > 1 else "", precision
        return "-".join(filter(None, parts))

    @property
    def description(self) -> str:
        """The kind of model in words, with its name: ``a linear model (fft32-linear)``."""
        return f"{_KINDS.get(self.family, 'a neural network')} ({self.name})"


@dataclass(frozen=True)
class TrainingRequest:
    """Recordings to learn from, and the limits that the module must meet.

    With fewer than two classes, the result is an anomaly detector.

    Attributes:
        data: The recordings.
        target: The capabilities of the board that runs the module.
        timing: How fast that board's flash is.
        max_flash_bytes: The limit on the module's flash.
        max_ram_bytes: The limit on its RAM.
        max_cycles: The limit on the cycles of one inference.
        window: Fixes the number of readings in an inference.
        normal: The name of the normal class, which also asks for an anomaly detector. The other
            classes then only test it.
        design: Fixes the whole architecture.
        effort: Multiplies the work of the search.
        seed: Seeds the random choices.
        stream: A hop or ``auto``, to detect events in a stream.
        background: The classes of a stream that are not events.
        max_cycles_per_second: What a stream may take, if it is to keep up with its sensor.
        capacity: The bytes that an updatable module has for a forest's trees.
        former: The model that the new one is to replace, and is compared with.
        may_leak: Whether the test's figures are not stated, so that it may hold near copies.
    """

    data: DataSet
    target: CapabilityClass
    timing: Timing | None = None
    max_flash_bytes: int | None = None
    max_ram_bytes: int | None = None
    max_cycles: int | None = None
    window: int | None = None
    normal: str | None = None
    design: Design | None = None
    effort: float = 1.0
    seed: int = 0
    stream: Literal["auto"] | int | None = None
    background: tuple[str, ...] = ()
    max_cycles_per_second: int | None = None
    capacity: int | None = None
    former: FormerModel | None = None
    may_leak: bool = False

    @property
    def has_test(self) -> bool:
        """Whether the user has set recordings apart for the test."""
        return any(recording.is_for_testing for recording in self.data.recordings)


@dataclass(frozen=True)
class LabelledWindows:
    """Windows `x` in the form that the module takes, with their `labels` and `groups`."""

    x: Array
    labels: Array
    groups: Array


@dataclass(frozen=True)
class WrongAnswer:
    """A test window whose `answer` scored higher than its `label`, by `lead`.

    For a regression both are numbers, and `lead` is their distance.
    """

    lead: float
    file: str
    label: str
    answer: str
    readings: Array


@dataclass(frozen=True)
class TrainingResult:
    """A trained model, with what `compile` needs to make its module.

    Attributes:
        model: The model's file, in its final precision.
        format: The format of that file.
        features: The keys of the front end; None if the model takes the readings themselves.
        classes: The names of the classes; empty for a regression.
        meaning: What the output is: probabilities, a score or values.
        threshold: The lowest score (0 to 1) that means an anomaly or, in a stream, an event.
        design: The architecture, by which the model can be trained again.
        report: The designs that were tried, and the figures of the test.
        test: Windows to verify the module on. They are training windows if the figures come from
            cross-validation.
        notes: Remarks for the user.
        wrong_answers: The model's worst mistakes in the test.
    """

    model: bytes
    format: ModelFormat
    features: Mapping[str, Any] | None
    classes: tuple[str, ...]
    meaning: Meaning
    threshold: float | None
    design: Design
    report: TrainingReport
    test: LabelledWindows
    notes: tuple[str, ...] = ()
    wrong_answers: tuple[WrongAnswer, ...] = ()
