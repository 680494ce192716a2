"""Gives confidence intervals to metrics of whole data sets, by leaving out parts of them.

A metric is computed for each *fold*: first on all samples, then without each part in turn.
A part is made of whole groups or of successive samples, so errors that go together leave together.

F1, IoU, mAP, R², MAE and cosine are treated so, with up to 16 parts.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf, sqrt

import numpy as np

from tinymlaas.contract.models.evaluation import Interval, Metric, MetricName
from tinymlaas.evaluate.dependence import student_t
from tinymlaas.evaluate.intervals import clamped_interval
from tinymlaas.evaluate.truth import Array

_UNBOUNDED = (MetricName.R2, MetricName.MAE, MetricName.COSINE)
_MAX_FIGURE = 1e12  # stands for an infinite error, which JSON cannot hold


def fold_masks(folds: Array) -> Array:
    """Return for each fold which samples it has; `folds` are those of `Dependence.assign_folds`."""
    return np.asarray(folds != np.arange(-1, folds.max() + 1)[:, None])


def fold_sums(per_sample: Array, folds: Array) -> Array:
    """Return for each fold the sum of its samples' rows."""
    parts = (per_sample[folds == at] for at in range(folds.max() + 1))
    sums = np.stack([each.sum(axis=0, dtype=np.float64) for each in parts])
    return np.concatenate([sums.sum(axis=0)[None], sums.sum(axis=0) - sums])


def ratio(above: Array, below: Array) -> Array:
    """Divide, and give NaN where the divisor is not positive."""
    return np.asarray(above / np.where(below > 0, below, np.nan))


@dataclass(frozen=True)
class FoldFigures:
    """A metric's figures as arrays of (folds, parts); NaN where a fold cannot measure a part.

    `original` is None if there is no original, or if it is the truth itself; only in the second
    case is the module `compared` with it. `counts` are the samples that have each part.
    """

    name: MetricName
    original: Array | None
    module: Array
    counts: Array
    compared: bool

    def metrics(
        self, output: str, samples: int, overlap: float, names: Sequence[str] = ()
    ) -> Iterator[Metric]:
        """Yield the mean over the parts that were measured, and then each part if there are two."""
        if not (measured := np.flatnonzero(~np.isnan(self.module[0])).tolist()):
            return
        count = samples if len(measured) > 1 else int(self.counts[measured[0]])
        yield self._metric(output, measured, count, overlap)
        width = self.module.shape[1]
        for at in measured if width > 1 else ():
            part = {"part": names[at], "number": at} if len(names) == width else {"part": str(at)}
            yield self._metric(output, [at], int(self.counts[at]), overlap).model_copy(update=part)

    def _metric(self, output: str, parts: list[int], count: int, overlap: float) -> Metric:
        def mean(figures: Array) -> Array:
            chosen = np.clip(figures[:, parts], -_MAX_FIGURE, _MAX_FIGURE)
            return ratio(np.nansum(chosen, axis=1), (~np.isnan(chosen)).sum(axis=1))

        def interval(figures: Array, least: float, most: float) -> Interval:
            value = float(figures[0])
            others = figures[1:][~np.isnan(figures[1:])]
            # A share of a few samples is uncertain even if all of them agree.
            half = 0.0 if self.name in _UNBOUNDED else 2 / (count / overlap + 1)
            if len(others) > 1:
                variance = float(others.var()) * (len(others) - 1)
                half = max(half, student_t(len(others)) * sqrt(variance))
            return clamped_interval(value, value - half, value + half, least, most)

        is_error = self.name is MetricName.MAE
        after = mean(self.module)
        ends = (0.0, inf) if is_error else (-inf if self.name in _UNBOUNDED else 0.0, 1.0)
        before = None if self.original is None else mean(self.original)
        loss = None
        if self.compared and not is_error:  # a loss is a share, and an MAE has the user's unit
            drop = (1 if before is None else before) - after
            loss = interval(drop, 0.0 if before is None else ends[0] - 1, 1 - ends[0])
        return Metric(
            name=self.name,
            output=output,
            samples=count,
            original=None if before is None else interval(before, *ends),
            module=interval(after, *ends),
            loss=loss,
        )
