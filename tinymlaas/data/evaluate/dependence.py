"""Measures how correlated the errors of samples are, within groups and over time.

The result is a design effect (Kish, Survey Sampling, 1965): the number of samples that are worth
one independent sample. It is computed for each metric. For example, a model is right or wrong on
most of one person's heartbeats, so accuracy has a large effect. Rounding changes only scattered
answers, so the loss from quantising has a small one.

What widens an interval:

- With groups: how much the groups differ, and how few they are.
- In any file: how much its stretches differ, if they clearly do; in a file sorted by class, within
  each class.
- For a rare class that comes in episodes, without groups: how much the episodes differ.
- With only a few errors: the overlap of windows, or the square root of the size of a group or of a
  stretch of one class.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt

import numpy as np

from tinymlaas.data.evaluate.truth import Array

Z = 1.959964
"""The normal distribution's quantile for a 95% interval."""
_FOLDS = 16  # the most parts into which a jackknife splits the samples
# Serial correlation is tested with the samples cut into 8, 16, 32 and more blocks. Up to 32, the
# blocks count as long.
_MIN_BLOCKS = 8
_MAX_LONG_BLOCKS = 32
_SIGNIFICANT = 3.0  # standard deviations of a variance ratio; about ten block lengths are tested
# The assumed design effect weighs as much as a measurement on this many errors.
_PRIOR_ERRORS = 2.0


def student_t(count: float) -> float:
    """Return Student's t for the 95% interval of the mean of `count` values.

    This is the series of Abramowitz and Stegun, 26.7.5. It is 3% low for three values.
    """
    freedom = count - 1
    return Z + 2.37227 / freedom + 2.82250 / freedom**2 + 2.55585 / freedom**3


@dataclass(frozen=True)
class Dependence:
    """The known causes of correlation between samples, which are in their file's order.

    Attributes:
        groups: A number for each sample's person, machine or recording.
        overlap: In how many of the samples each reading is, if they are sliding windows.
        strata: Each sample's class, if the file is sorted by class. That one class has more errors
            than the next then says nothing about their order.
        episode: The mean length of the stretches of one class, if the classes come in episodes.
    """

    groups: Array | None = None
    overlap: float = 1.0
    strata: Array | None = None
    episode: float = 1.0

    @staticmethod
    def of(groups: Array | None, overlap: float, labels: Array | None) -> Dependence:
        """Build a `Dependence`, and detect if the `labels` are sorted or come in long runs."""
        if labels is None or labels.ndim != 1 or not len(labels):
            return Dependence(groups, overlap)
        runs = _number_runs(labels[1:] != labels[:-1])
        shares = np.unique(labels, return_counts=True)[1] / len(labels)
        # With one run for each class, the file is sorted by class.
        if (count := int(runs[-1]) + 1) == len(shares):
            return Dependence(groups, overlap, strata=runs)
        # In a random order, two neighbours differ with the probability 1 − Σ share². The classes
        # come in episodes if there are fewer than half as many runs as that would give.
        is_episodic = 2 * count < len(labels) * (1 - shares @ shares)
        return Dependence(groups, overlap, episode=len(labels) / count if is_episodic else 1.0)

    def select(self, rows: Array, total: int) -> Dependence:
        """Return the `Dependence` of a subset: the ascending `rows` out of `total` samples.

        If there are no groups and the rows come in long runs, each run becomes a group.
        """
        if self.groups is not None:
            return Dependence(self.groups[rows], self.overlap)
        episodes = _number_runs(np.diff(rows) > 1)
        # The number of runs that the rows would form if they were scattered at random.
        by_chance = len(rows) * (1 - len(rows) / total)
        is_episodic = 2 * len(rows) < total and 2 * (episodes[-1] + 1) < by_chance
        return Dependence(episodes if is_episodic else None, self.overlap)

    def count_independent(self, values: Array) -> float:
        """Return the effective sample size for the mean of `values`."""
        return len(values) / self.design_effect(values)

    def design_effect(self, values: Array) -> float:
        """Return the variance of the mean of `values`, relative to that of independent samples.

        A few errors are not enough to measure a correlation. In that case, overlapping windows
        count as one sample, and a group or an episode of n samples counts as √n.
        """
        if (count := len(values)) < 2:
            return 1.0
        residuals = values.astype(np.float64) - values.mean(dtype=np.float64)
        # The assumed effect follows from the known causes alone.
        groups, group_size = self._number_groups()
        assumed = min(max(self.overlap, sqrt(max(group_size, self.episode))), count)
        if not 0 < (largest := float(np.abs(residuals).max())) < np.inf:
            return assumed
        residuals /= largest
        # The measured effect is the larger of that of the samples' order and that of their groups.
        measured = max(_effect_of_order(self._centre_in_strata(residuals)), 1.0)
        if groups is not None:
            ratio = _variance_ratio(np.bincount(groups, residuals), residuals, count / group_size)
            measured = max(
                measured, min(ratio * _small_sample_factor(count / group_size), group_size)
            )
        squares = residuals**2
        # If a few samples are wrong and the rest are right, this is about the number of wrong ones.
        error_count = float(squares.sum() ** 2 / (squares @ squares))
        # The fewer errors there are, the more the assumed effect weighs against the measured one.
        blended = (error_count * measured + _PRIOR_ERRORS * assumed) / (error_count + _PRIOR_ERRORS)
        return min(max(measured, blended), count)

    def assign_folds(self, count: int) -> Array:
        """Split `count` samples into folds for a jackknife; return each one's fold index, from 0.

        Samples of one person or recording share a fold. Without such groups, a fold is a range of
        consecutive samples.
        """
        groups, _ = self._number_groups()
        if groups is None:
            return np.arange(count) * min(count, _FOLDS) // count
        return np.asarray(groups * min(groups.max() + 1, _FOLDS) // (groups.max() + 1))

    def _number_groups(self) -> tuple[Array | None, float]:
        """Return each sample's person or recording as a number from 0, and their mean size.

        The mean is taken over samples. With fewer than two such groups, the result is (None, 1).
        """
        if self.groups is not None:
            _, numbers, sizes = np.unique(self.groups, return_inverse=True, return_counts=True)
            if len(sizes) > 1:
                return numbers, float(sizes @ sizes / len(numbers))
        return None, 1.0

    def _centre_in_strata(self, residuals: Array) -> Array:
        """Subtract each class's own mean from its `residuals`, if the file is sorted by class."""
        if self.strata is None:
            return residuals
        means = np.bincount(self.strata, residuals) / np.bincount(self.strata)
        return np.asarray(residuals - means[self.strata])


def _number_runs(breaks: Array) -> Array:
    """Return the run index of each sample: [False, True, False] gives [0, 0, 1, 1].

    A true `breaks[i]` starts a new run after sample i.
    """
    return np.concatenate([[0], np.cumsum(breaks)]).astype(np.int64)


def _variance_ratio(sums: Array, residuals: Array, clusters: float) -> float:
    """Return the factor by which correlation within clusters enlarges the variance of a mean.

    `residuals` are the samples' deviations from the mean, `sums` their total in each cluster, and
    `clusters` the number of clusters.
    """
    clusters = max(clusters, 2.0)
    sum_of_squares = float(residuals @ residuals)
    return (
        float(sums @ sums) / sum_of_squares * clusters / (clusters - 1)
        if sum_of_squares > 1e-12
        else 1.0
    )


def _small_sample_factor(clusters: float) -> float:
    """Return the factor that enlarges a variance if it was estimated from few `clusters`.

    See Korn and Graubard, 1998.
    """
    return (student_t(max(clusters, 2.0)) / Z) ** 2


def _effect_of_order(residuals: Array) -> float:
    """Estimate the design effect of serial correlation, by the method of batch means.

    The result is 1 unless the correlation is significant for some batch length.
    """
    count = len(residuals)
    totals = np.concatenate([[0.0], np.cumsum(residuals)])
    significant_ratios = list[float]()
    long_block_ratios = list[float]()
    blocks = _MIN_BLOCKS
    while 2 * blocks <= count:
        sums = np.diff(totals[np.arange(blocks + 1) * count // blocks])
        ratio = _variance_ratio(sums, residuals, blocks)
        # For independent samples, the ratio has the mean 1 and the variance 2 / (blocks − 1).
        if ratio > 1 + _SIGNIFICANT * sqrt(2 / (blocks - 1)):
            significant_ratios.append(ratio)
        if blocks <= _MAX_LONG_BLOCKS:
            long_block_ratios.append(ratio * _small_sample_factor(blocks))
        blocks *= 2
    return max(*significant_ratios, *long_block_ratios) if significant_ratios else 1.0
