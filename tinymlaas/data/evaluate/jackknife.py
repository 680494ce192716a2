"""Gives confidence intervals to F1, IoU, mAP, R², MAE and cosine, by the jackknife.

- The samples are divided into up to 16 *folds*, by `Dependence.assign_folds`. A fold has whole
  groups or successive samples, so errors that go together are left out together.
- A *replicate* is one computation of a metric. Replicate 0 uses all samples, and gives the value.
  Replicate n + 1 leaves out fold n. The spread of these gives the interval.
- A *part* is a class or a predicted value that has a figure of its own, as in `Metric.part`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf, sqrt

import numpy as np

from tinymlaas.contract.models.evaluation import Interval, Metric, MetricName
from tinymlaas.data.evaluate.dependence import student_t
from tinymlaas.data.evaluate.intervals import clamped_interval
from tinymlaas.data.evaluate.truth import Array

# All other metrics are shares, from 0 to 1.
_RANGES = {
    MetricName.R2: (-inf, 1.0),
    MetricName.COSINE: (-inf, 1.0),
    MetricName.MAE: (0.0, inf),
}
_MAX_FIGURE = 1e12  # stands for an infinite error, which JSON cannot hold


def replicate_masks(fold_of_sample: Array) -> Array:
    """Return for each replicate which samples it uses."""
    left_out_fold = np.arange(-1, fold_of_sample.max() + 1)  # no sample is in fold -1
    return np.asarray(fold_of_sample != left_out_fold[:, None])


def replicate_sums(per_sample: Array, fold_of_sample: Array) -> Array:
    """Return for each replicate the sum of its samples' rows."""
    folds = (per_sample[fold_of_sample == fold] for fold in range(fold_of_sample.max() + 1))
    fold_sums = np.stack([fold_rows.sum(axis=0, dtype=np.float64) for fold_rows in folds])
    total = fold_sums.sum(axis=0)
    return np.concatenate([total[None], total - fold_sums])


def ratio(above: Array, below: Array) -> Array:
    """Divide, and give NaN where the divisor is not positive."""
    return np.asarray(above / np.where(below > 0, below, np.nan))


@dataclass(frozen=True)
class Replicates:
    """A metric's figures as arrays of (replicates, parts); NaN where a part cannot be measured.

    Attributes:
        original: The original model's figures. None if there is no original, or if its answers
            stand in for the truth.
        module: The compiled module's figures.
        counts: For each part, the number of samples that have it.
        compared: Whether there is an original, so that the module has a loss against it.
    """

    name: MetricName
    original: Array | None
    module: Array
    counts: Array
    compared: bool

    def metrics(
        self, output: str, samples: int, overlap: float, names: Sequence[str] = ()
    ) -> Iterator[Metric]:
        """Yield the mean over the measured parts, and then each part if there are several.

        `overlap` says in how many samples each reading is, if they are sliding windows.
        """
        if not (measured := np.flatnonzero(~np.isnan(self.module[0])).tolist()):
            return
        count = samples if len(measured) > 1 else int(self.counts[measured[0]])
        yield self._metric(output, measured, count, overlap)
        width = self.module.shape[1]
        for index in measured if width > 1 else ():
            part = (
                {"part": names[index], "number": index}
                if len(names) == width
                else {"part": str(index)}
            )
            yield self._metric(output, [index], int(self.counts[index]), overlap).model_copy(
                update=part
            )

    def _metric(self, output: str, parts: list[int], count: int, overlap: float) -> Metric:
        """Return the mean over `parts`, measured on `count` samples, with intervals and loss."""

        def mean(figures: Array) -> Array:
            part_figures = np.clip(figures[:, parts], -_MAX_FIGURE, _MAX_FIGURE)
            return ratio(np.nansum(part_figures, axis=1), (~np.isnan(part_figures)).sum(axis=1))

        def interval(replicates: Array, lowest: float, highest: float) -> Interval:
            value = float(replicates[0])
            margin = _jackknife_margin(replicates[1:])
            is_share = self.name not in _RANGES
            if is_share:
                # If all n samples agree, the jackknife sees no spread, but a share is uncertain
                # still. Wilson's 95% interval then has a half-width of about 2 / n.
                independent_samples = count / overlap
                margin = max(margin, 2 / (independent_samples + 1))
            return clamped_interval(value, value - margin, value + margin, lowest, highest)

        low, high = _RANGES.get(self.name, (0.0, 1.0))
        module = mean(self.module)
        original = None if self.original is None else mean(self.original)
        if not self.compared or self.name is MetricName.MAE:
            loss = None  # a loss is a share, and an MAE has the user's unit
        elif original is None:  # as the truth it has a perfect score, which no module can beat
            loss = interval(high - module, 0.0, high - low)
        else:  # negative if the module is better
            loss = interval(original - module, low - high, high - low)
        return Metric(
            name=self.name,
            output=output,
            samples=count,
            original=None if original is None else interval(original, low, high),
            module=interval(module, low, high),
            loss=loss,
        )


def _jackknife_margin(replicates: Array) -> float:
    """Return half the width of a 95% interval, from the `replicates` that each lack one fold.

    This is the delete-a-group jackknife. For k replicates x, with Student's t:
    margin = t √((k − 1) / k × Σ (x − mean)²).
    """
    measured = replicates[~np.isnan(replicates)]
    if len(measured) < 2:
        return 0.0
    # Replicates share most of their samples, so the jackknife scales their variance up.
    variance = float(measured.var()) * (len(measured) - 1)
    return student_t(len(measured)) * sqrt(variance)
