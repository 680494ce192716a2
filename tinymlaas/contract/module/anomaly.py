"""Defines the anomaly score of an autoencoder's module, and the threshold in its header."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from pydantic import Field

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.contract.tensors import DType, TensorSpec

if TYPE_CHECKING:
    from tinymlaas.contract.models.model import ModelSummary

ENOUGH_SAMPLES = 300
"""With fewer, a threshold that 1% of them exceed may well give more than 3% of false alarms."""
MAX_ANOMALY_SCORE = 3.4e38
"""Stands for a score that is not a number, so that it raises the alarm. A float just holds it."""


class AnomalyThreshold(Model):
    """The anomaly score that 1% of `samples` normal samples exceed.

    `output` is the number of the output that reconstructs the input. `false_alarms` is the share of
    the samples above the threshold; its interval says what to expect of new ones. `left_out` counts
    the samples whose label is not 0. The scores are those of the reference, unless `by_module`.
    """

    value: Annotated[float, Field(ge=0, le=MAX_ANOMALY_SCORE)]
    output: Annotated[int, Field(ge=0)]
    samples: int
    false_alarms: Interval
    left_out: int = 0
    by_module: bool = True

    @property
    def text(self) -> str:
        """The anomaly threshold and its false-alarm rate on normal samples, as one line."""
        rate = self.false_alarms
        source = "" if self.by_module else ", by the reference's outputs"
        omission_note = f"; {self.left_out:,} with a label other than 0 were left out"
        return (
            f"{self.value:.6g}, exceeded by {rate.value:.1%} of {self.samples:,} normal samples "
            f"(95% confidence: {rate.low:.1%} to {rate.high:.1%}){source}"
            f"{omission_note if self.left_out else ''}"
        )

    @property
    def doubt(self) -> str | None:
        """A warning if the anomaly threshold was computed from too few normal samples."""
        if self.samples >= ENOUGH_SAMPLES:
            return None
        return (
            f"{self.samples:,} normal samples are too few for a threshold, which may give "
            f"{self.false_alarms.high:.0%} false alarms: give at least {ENOUGH_SAMPLES} with "
            "--calibration"
        )


class AnomalyScore(Model):
    """A request to add an anomaly score to a module, with a threshold set from `samples`.

    `samples` is the digest of the stored normal samples. A rebuild lacks them, and uses the
    threshold that is `known` from the module's archive.
    """

    samples: Sha256
    known: AnomalyThreshold | None = None


def find_reconstruction_output(summary: ModelSummary) -> int:
    """Return the number of the first output that can be a reconstruction of the input.

    Raises:
        UsageError: the module has no such output, or is not given what it reconstructs.
    """
    if summary.stream is not None or not isinstance(summary.front_end, ScaleFrontEnd | None):
        raise UsageError(
            "--anomaly-score cannot be combined with --stream, --state or --features, other than "
            "a scaling: the score compares the model's whole input with its output. Leave out one "
            "of them"
        )
    if len(summary.inputs) != 1 or not _holds_real_values(summary.inputs[0]):
        kinds = ", ".join(spec.dtype.value for spec in summary.inputs[:4]) or "none"
        raise UsageError(
            f"--anomaly-score needs a model with one input, float32 or quantised; it has {kinds}. "
            "Leave --anomaly-score out, or give such a model"
        )
    size = summary.inputs[0].size
    for number, output in enumerate(summary.outputs):
        if size and output.size == size and _holds_real_values(output):
            return number
    raise UsageError(
        f"--anomaly-score needs an autoencoder, but no output has the input's {size:,} elements, "
        "float32 or quantised. If the model gives a score itself, leave the option out"
    )


def _holds_real_values(spec: TensorSpec) -> bool:
    return spec.dtype.itemsize <= 2 if spec.quantization else spec.dtype is DType.FLOAT32
