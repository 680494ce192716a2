"""Evaluates a compressed model on held-out samples, and checks its accuracy loss against limits."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from tinymlaas.contract.models.evaluation import (
    Criteria,
    Evaluation,
    MetricLimit,
    MetricName,
    OutputMeaning,
)
from tinymlaas.contract.module.compression import Loss, Measure
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate import limits
from tinymlaas.data.evaluate.evaluation import evaluate, stack_outputs
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.models.arrays import Array

# With fewer test samples than this, the user is warned.
_FEW_SAMPLES = 300
_REGRESSION_METRICS = (MetricName.R2, MetricName.COSINE)
# Limits the square root of the factor by which more samples are asked for. A loss right at the
# limit would need endless samples.
_MAX_SAMPLE_FACTOR_ROOT = 10
# Without it, a loss of 10 in 1,000 samples could exceed a limit of 1%.
_FLOAT_TOLERANCE = 1e-9


@dataclass(frozen=True)
class HeldOutSet:
    """The held-out test samples of a compression, with the original model's results on them.

    Attributes:
        of_data: Whether the samples are from the file of ``--data``, or else from the calibration.
        indices: Their positions in that file. For a stream, these count the module's calls.
        expected: The original's results for them, an array for each output.
        context: Their labels, the names of outputs and classes, and how much they overlap.
        meanings: What each output means.
        spec: The output that the labels are for.
    """

    of_data: bool
    indices: Array
    expected: list[Array]
    context: Context
    meanings: tuple[OutputMeaning, ...] = ()
    spec: TensorSpec | None = None

    @cached_property
    def original_loss(self) -> Loss:
        """The loss of the original itself, which shows the measure and the original's accuracy."""
        return _loss(self, self.expected, ())

    def select_subset(self, positions: Array) -> HeldOutSet:
        """Return the subset of the held-out samples at these `positions`."""
        context = self.context.select_samples(positions)
        expected = [output[positions] for output in self.expected]
        return replace(self, indices=self.indices[positions], expected=expected, context=context)


def measure_loss(
    checking: HeldOutSet,
    sample_outputs: Sequence[Sequence[Array]],
    user_limits: Sequence[MetricLimit] = (),
) -> Loss:
    """Return a model's accuracy loss, given its real outputs for each held-out sample.

    Its evaluation has all classes and values that the `user_limits` are for.
    """
    return _loss(checking, stack_outputs(sample_outputs), user_limits)


def _loss(
    checking: HeldOutSet, outputs: Sequence[Array], user_limits: Sequence[MetricLimit]
) -> Loss:
    evaluation = evaluate(
        checking.expected, outputs, checking.context, user_limits, checking.meanings
    )
    return summarise_loss(evaluation)


def summarise_loss(evaluation: Evaluation) -> Loss:
    """Return the overall loss in an evaluation against the original."""
    metric = limits.overall_loss(evaluation)
    assert metric and metric.loss  # noqa: S101, PT018 - for the type checker: there is an original
    accuracy = metric.original if metric.name is MetricName.ACCURACY else None
    # `Measure` has no member for a metric that is specific to a task (`of_task`). Such a metric
    # is recorded beside the measure that is closest to it.
    nearest = Measure.ERROR if metric.name in _REGRESSION_METRICS else Measure.DISAGREEMENT
    return Loss(
        measure=nearest if metric.name.of_task else Measure(metric.name.value),
        metric=metric.name if metric.name.of_task else None,
        value=metric.loss.value,
        low=metric.loss.low,
        high=metric.loss.high,
        samples=evaluation.samples,
        original_accuracy=accuracy.value if accuracy else None,
        accuracy=metric.module.value if accuracy else None,
        evaluation=evaluation,
    )


def exceeds_max_loss(loss: Loss, max_loss: float | None) -> bool:
    """Return whether a model's overall accuracy loss is above `max_loss`, if that is set."""
    return max_loss is not None and loss.value > max_loss + _FLOAT_TOLERANCE


def check_losses(loss: Loss, max_loss: float | None) -> limits.Findings:
    """Check the loss of each class, output value and alarm rate against `max_loss`.

    Without `max_loss`, the default thresholds for damage apply.
    """
    if loss.evaluation is None:
        return limits.Findings()
    if max_loss is None:
        return limits.check_measured_losses(loss.evaluation)
    return limits.check_part_losses(loss.evaluation, max_loss)


def check_limits(loss: Loss, criteria: Criteria) -> limits.Findings:
    """Check a compressed model's metrics against the limits that the user gave with ``--limit``."""
    if loss.evaluation is None:
        return limits.Findings()
    return limits.check_user_limits(loss.evaluation, criteria.limits)


def is_acceptable(loss: Loss, max_loss: float | None, criteria: Criteria) -> bool:
    """Return whether a compressed model's accuracy loss meets all of the user's limits.

    Without `max_loss`, no class or output may be damaged, unless the user accepts any loss.
    """
    if exceeds_max_loss(loss, max_loss) or check_limits(loss, criteria).broken:
        return False
    return (max_loss is None and criteria.accept_loss) or not check_losses(loss, max_loss).broken


def sample_size_warnings(loss: Loss, max_loss: float | None) -> tuple[str, ...]:
    """Return warnings for the user if too few samples make the measured accuracy loss uncertain."""
    findings = check_losses(loss, max_loss)
    doubts = findings.doubts
    if max_loss is None and loss.evaluation is not None and not findings.broken:
        doubts += tuple(filter(None, [limits.describe_unproven_damage(loss.evaluation)]))
    if max_loss is not None and loss.value <= max_loss < loss.high:
        enough = _estimate_samples_needed(loss, max_loss)
        unsure = (
            f"the measured loss is within the limit, but {loss.samples:,} samples cannot rule out "
            f"{loss.high:.1%}; about {enough:,} samples are needed to be sure"
        )
        return unsure, *doubts
    if loss.samples < _FEW_SAMPLES:
        few = (
            f"only {loss.samples:,} samples checked the loss, which may be anything from "
            f"{loss.low:.1%} to {loss.high:.1%}: give more with --data"
        )
        return few, *doubts
    return doubts


def _estimate_samples_needed(loss: Loss, max_loss: float) -> int:
    """Estimate how many samples would bring the loss's upper confidence bound down to `max_loss`.

    Its symmetric part shrinks with the root of their number, and the rest with the number itself.
    """
    # `loss.low` and `loss.high` bound the confidence interval.
    above = loss.high - loss.value
    symmetric = min(loss.value - loss.low, above)
    room = max(max_loss - loss.value, above / 100)
    # Solve symmetric / root + (above - symmetric) / root² = room. The number of samples must grow
    # by root², and is then rounded to two significant digits.
    root = (symmetric + (symmetric**2 + 4 * room * (above - symmetric)) ** 0.5) / (2 * room)
    return max(
        int(float(f"{loss.samples * min(root, _MAX_SAMPLE_FACTOR_ROOT) ** 2:.2g}")),
        loss.samples + 1,
    )
