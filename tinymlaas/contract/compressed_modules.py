"""Defines what a report says of a compressed candidate, and puts a loss into words."""

from __future__ import annotations

from tinymlaas.contract.base import Model
from tinymlaas.contract.compression import LayerChange, Loss, Measure
from tinymlaas.contract.digest import Sha256

TRY_COMPRESSING = (
    "compressed it may fit: add --max-loss 1% --calibration SAMPLES.npz --data OTHERS.npz"
)
"""The note on a job without ``--max-loss`` whose modules are all too large."""


class Compression(Model):
    """The form `name` of a compressed model, which has `model_digest` and is in the module.

    `layers` are given for the candidate whose loss was measured.
    """

    name: str
    model_digest: Sha256
    layers: tuple[LayerChange, ...] = ()


def percent(share: float) -> str:
    """Return a share as ``--max-loss`` takes it."""
    return f"{100 * share:.3g}%"


def loss_text(loss: Loss) -> str:
    """Return a loss, what it is a loss of, and how sure it is."""
    value, low, high = (f"{100 * each:.2f}" for each in (loss.value, loss.low, loss.high))
    what = {
        Measure.ACCURACY: f"{value} points of accuracy",
        Measure.DISAGREEMENT: f"{value}% of classes differ from the original's",
        Measure.ERROR: f"an error of {value}% of the output's range",
    }[loss.measure]
    return f"{what} on {loss.samples:,} samples (95% confidence: {low} to {high})"
