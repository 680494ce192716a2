"""Defines a model compression's goals, its changes to each layer, and the accuracy lost.

A *form* is one compressed variant of a model. A *student* is a new network that has learnt to give
the original's answers (knowledge distillation).
"""

from __future__ import annotations

from enum import StrEnum
from typing import Literal

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.models.evaluation import Evaluation, MetricName
from tinymlaas.contract.module.compiler import OwnMemory

USUAL_LOSS = 0.01
"""What a compression aims at if no loss is given."""
MIN_STUDENT_SAMPLES = 1000
"""With fewer, a new network loses much more: a keyword spotter twice as much with 400."""


class Goal(Model):
    """What a compressed module must meet, beside the memory of its board; None is no limit.

    `max_loss` is a share: 0.01 is one point of accuracy. `options` are those of our compiler that
    the user has fixed. `plain_instructions` are those of the uncompressed int8 module, if it has
    run; they correct the estimates.

    `own_memory` is what the uncompressed int8 model needs of an accelerator's own memory. If it is
    given, `flash_bytes` limit that memory instead, and so do the `flash_bytes` of the forms.

    `fastest` asks for the least time within `max_loss`, and not the least loss within the limits.
    """

    # The limit on flash, or on an accelerator's own memory.
    flash_bytes: int | None = None
    # The limit on RAM.
    ram_bytes: int | None = None
    # The limit on the instructions of one inference.
    instructions: int | None = None
    # The limit on the loss, as a share: 0.01 is one point of accuracy.
    max_loss: float | None = None
    # What the module is compiled to minimise.
    objective: Literal["latency", "flash", "ram"] = "latency"
    # The options of our compiler that the user has fixed.
    options: dict[str, str] = {}
    # The instructions of the uncompressed int8 module; they correct the estimates.
    plain_instructions: int | None = None
    # What the uncompressed int8 model needs of an accelerator's own memory.
    own_memory: OwnMemory | None = omittable(None)
    # Whether to seek the least time within `max_loss`, and not the least loss.
    fastest: bool = omittable(False)


class Measure(StrEnum):
    """What a loss is a share of.

    accuracy: the original's share of right answers minus the compressed model's. disagreement: the
    share of samples that the two put into different classes. error: the RMS difference of their
    outputs, divided by the range of the original's; of several outputs or values the worst.
    """

    ACCURACY = "accuracy"
    DISAGREEMENT = "disagreement"
    ERROR = "error"


class Loss(Model):
    """A compressed model's loss of quality on held-out `samples`, with a 95% confidence interval.

    The samples were used neither for fitting nor for choosing. The accuracies are known only with
    labels. The loss is one metric of the `evaluation`.

    If the loss is that of a task's own `metric`, such as mAP, `measure` is the nearest of its kind.
    """

    # What is lost.
    measure: Measure
    # The loss, as a share.
    value: float
    # The lower end of its 95% confidence interval.
    low: float
    # The upper end.
    high: float
    # The held-out samples that it was measured on.
    samples: int
    # The original's accuracy, as a share; None without labels.
    original_accuracy: float | None = None
    # The compressed model's accuracy.
    accuracy: float | None = None
    # All metrics, of which the loss is one.
    evaluation: Evaluation | None = omittable(None)
    # The task's own metric, such as mAP, if the loss is in that.
    metric: MetricName | None = omittable(None)


class LayerChange(Model):
    """How compression changed one layer; `layer` is its place in the user's model file.

    `bits` is the width that holds any of its weights, and `coded_bits` their mean length if they
    are packed. `whole` says why none of its channels could be removed.
    """

    # The layer's place in the user's model file.
    layer: str
    # Its kind.
    operator: str
    # Its channels in the original.
    channels_before: int
    # Its channels after compression.
    channels: int
    # The number of its weights in the original.
    weights_before: int = 0
    # The number of its weights after compression.
    weights: int = 0
    # The width that holds any of its weights.
    bits: int | None = None
    # The mean length of a weight in bits, if they are packed.
    coded_bits: float | None = None
    # Whether it was trained on the original's outputs.
    distilled: bool = False
    # Why none of its channels could be removed.
    whole: str | None = None


class Student(Model):
    """Says that a variant is a new network, which learnt from so many of the user's `samples`.

    It was `generated`, or else given by the user. `labels` says that the samples' labels corrected
    the original's answers, and `recordings` that raw recordings were varied before their features.
    """

    samples: int
    generated: bool
    labels: bool = False
    recordings: bool = False


class Form(Model):
    """One compressed variant of a model, with sizes and speed estimated for the native compiler.

    The estimates assume `options`, and `fits` is based on them. `expected_loss` comes from the
    samples set aside for choosing, and only ranks the variants. `loss` is a measurement, if the
    variant has been evaluated. `feature_cycles` are the front end's part of the `cycles`.
    """

    # The variant's name for people.
    name: str
    # The compiler options that the estimates assume.
    options: dict[str, str]
    # The estimated flash.
    flash_bytes: int
    # The estimated RAM.
    ram_bytes: int
    # The estimated instructions of one inference.
    instructions: int
    # The estimated cycles of one inference.
    cycles: int
    # Whether the estimates are within the limits.
    fits: bool
    # The loss on the samples for choosing, as a share; it only ranks the variants.
    expected_loss: float
    # How each layer was changed.
    layers: tuple[LayerChange, ...] = ()
    # The measured loss, if the variant has been evaluated.
    loss: Loss | None = None
    # Set if it is a new network.
    student: Student | None = omittable(None)
    # The front end's part of the `cycles`.
    feature_cycles: int = omittable(0)

    @property
    def feature_share(self) -> float:
        """The front end's estimated share of the time."""
        return round(min(self.feature_cycles / max(self.cycles, 1), 1.0), 3)


class CompressionReport(CodedModel):
    """The output of `tinymlaas compress --json`.

    `written` is the variant in the file `model`, `plain` the one with all channels and 8 bits, and
    `others` are the rest. `met` says that `written` is estimated to fit and loses no more than
    allowed; otherwise `reasons` say why not. `judge` is the interpreter that measured the losses.
    """

    # The path of the file that was written.
    model: str
    # The board that sizes and times are estimated for.
    board: str
    # Whether `written` is estimated to fit, and loses no more than allowed.
    met: bool
    # The variant in that file.
    written: Form
    # The variant with all channels and 8 bits.
    plain: Form | None = None
    # The remaining variants.
    others: tuple[Form, ...] = ()
    # The interpreter that has measured the losses.
    judge: str | None = None
    # Why the limits are not met.
    reasons: Sentences = ()
    # Lines for the user.
    notes: Sentences = ()
