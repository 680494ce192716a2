"""Defines the report on a compressed candidate, and formats its loss of accuracy as text.

A *student* is a new network that has learnt to give the original's answers.
"""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.codes import Code
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.module.compression import (
    MIN_STUDENT_SAMPLES,
    Form,
    LayerChange,
    Loss,
    Measure,
    Student,
)


class VariantFigures(Model):
    """One of the variants that a compression made, with its estimated time and expected loss."""

    name: str
    cycles: int
    expected_loss: float
    student: bool = False

    @staticmethod
    def of(form: Form) -> VariantFigures:
        """Return the name, cycles and expected loss of `form`, and whether it is a student."""
        loss = form.expected_loss
        student = form.student is not None
        return VariantFigures(
            name=form.name, cycles=form.cycles, expected_loss=loss, student=student
        )


class Compression(Model):
    """The compressed variant of a model that a module contains, with its `name` and digest.

    `layers`, and all `variants` that were made, are given for a candidate whose loss was measured.
    `student` is set for a new network. `feature_share` is the front end's estimated share of time.
    """

    name: str
    model_digest: Sha256
    layers: tuple[LayerChange, ...] = ()
    student: Student | None = omittable(None)
    variants: tuple[VariantFigures, ...] = omittable(())
    feature_share: float = omittable(0.0)


def describe_student(student: Student | None, feature_share: float) -> Iterator[str]:
    """Yield the notes that the user must know if a compressed model is a new network."""
    if student is None:
        return
    used = {"their labels": student.labels, "their varied recordings": student.recordings}
    extra_sources = "".join(f" and {name}" for name, is_used in used.items() if is_used)
    yield Code.NEW_NETWORK(samples=student.samples, how=extra_sources)
    if student.samples < MIN_STUDENT_SAMPLES:
        yield Code.FEW_STUDENT_SAMPLES(samples=student.samples, wanted=MIN_STUDENT_SAMPLES)
    if feature_share:
        yield Code.FEATURES_TIME(share=feature_share)


def suggest_compressing(*, has_calibration: bool = False, has_data: bool = False) -> str:
    """Return the hint that suggests ``--max-loss``, and the samples that the job lacks for it."""
    calibration = "" if has_calibration else " --calibration SAMPLES.npz"
    data = "" if has_data else " --data OTHERS.npz"
    return Code.TRY_COMPRESSING(options=f"--max-loss 1%{calibration}{data}")


def percent(share: float) -> str:
    """Format a fraction as a percentage, in the form that ``--max-loss`` accepts."""
    return f"{100 * share:.3g}%"


def loss_text(loss: Loss) -> str:
    """Describe a compressed model's loss of accuracy, with its 95% confidence interval."""
    value, low, high = (f"{100 * share:.2f}" for share in (loss.value, loss.low, loss.high))
    loss_phrase = {
        Measure.ACCURACY: f"{value} points of accuracy",
        Measure.DISAGREEMENT: f"{value}% of classes differ from the original's",
        Measure.ERROR: f"an error of {value}% of the output's range",
    }[loss.measure]
    if loss.metric is not None:
        loss_phrase = f"{value} points of {loss.metric.title_text}"
    return f"{loss_phrase} on {loss.samples:,} samples (95% confidence: {low} to {high})"
