"""Measures real-valued outputs: MAE and R² of predictions, and cosine similarity of embeddings.

Each figure is computed once for every *replicate*: on all samples, and then without each of the
`folds` in turn. `original` has the outputs of the user's model, and `module` those of the compiled
one.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from tinymlaas.contract.models.evaluation import MetricName
from tinymlaas.data.evaluate.jackknife import Replicates, ratio, replicate_sums
from tinymlaas.data.evaluate.truth import Array

_MAX_COLUMNS = 256  # a larger output is a picture or a signal, whose values share a unit
_WORST = 1e30  # stands for a result that is not a number
_MIN_VARIATION = 1e-9  # of all samples' variation; less is what rounding leaves of a constant


def regression_figures(
    truth: Array, original: Array | None, module: Array, folds: Array
) -> Iterator[Replicates]:
    """Yield R² and the mean absolute error of each predicted value.

    R² = 1 − Σ (prediction − truth)² / Σ (truth − its mean)².
    """
    columns = truth[0].size if truth[0].size <= _MAX_COLUMNS else 1
    expected = _finite(truth).reshape(len(truth), -1, columns)
    centred = expected - expected.mean(axis=(0, 1))
    sizes = replicate_sums(np.full((len(expected), 1), expected.shape[1]), folds)
    squares = replicate_sums((centred**2).sum(axis=1), folds)
    # Each replicate has its own mean: Σ (x − mean)² = Σ x² − (Σ x)² / n.
    variation = squares - ratio(replicate_sums(centred.sum(axis=1), folds) ** 2, sizes)
    varies = (variation > _MIN_VARIATION * squares[0]) & (np.ptp(expected, axis=(0, 1)) > 0)

    def figures(values: Array) -> tuple[Array, Array]:
        """Return R² and the mean absolute error of `values`, by replicate and column."""
        absolute_errors = np.abs(_finite(values).reshape(expected.shape) - expected)
        unexplained = ratio(
            replicate_sums((absolute_errors**2).sum(axis=1), folds), np.where(varies, variation, 0)
        )
        return 1 - unexplained, ratio(replicate_sums(absolute_errors.sum(axis=1), folds), sizes)

    of_original = (None, None) if original is None else figures(original)
    counts = np.full(columns, len(expected))
    for name, original_figures, module_figures in zip(
        (MetricName.R2, MetricName.MAE), of_original, figures(module), strict=True
    ):
        yield Replicates(name, original_figures, module_figures, counts, original is not None)


def cosine_figures(original: Array, module: Array, folds: Array) -> Replicates:
    """Return the mean cosine of the angle between each sample's two embeddings."""
    expected, actual = (
        _finite(embeddings).reshape(len(original), -1) for embeddings in (original, module)
    )
    lengths = np.linalg.norm(expected, axis=1) * np.linalg.norm(actual, axis=1)
    cosines = np.nan_to_num(ratio((expected * actual).sum(axis=1), lengths))
    cosines = np.where((expected == actual).all(axis=1), 1.0, cosines)[:, None]
    means = ratio(replicate_sums(cosines, folds), replicate_sums(np.ones_like(cosines), folds))
    return Replicates(MetricName.COSINE, None, means, np.array([len(expected)]), compared=True)


def _finite(values: Array) -> Array:
    return np.asarray(
        np.nan_to_num(values.astype(np.float64), nan=_WORST, posinf=_WORST, neginf=-_WORST)
    )
