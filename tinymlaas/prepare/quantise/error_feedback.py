"""Rounds weights in turn, and passes each error to later ones (GPTQ; Frantar et al., 2022)."""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT

# The largest magnitude of an int8 weight. Weights are given in units of their scale.
_MAX_STEP = 127


def error_feedback_factors(moments: Array) -> tuple[Array, Array]:
    """Return the order in which to round weights, and the share of each error passed to later ones.

    In that order `moments` = U D Uᵀ, where U is upper triangular with a diagonal of ones.

    `moments` are the second moments of the inputs, as [group, input, input]. The inputs with the
    most power come first. The second result is U.
    """
    # Cholesky gives a lower triangle. So factorise in the reverse order, scale each column to a
    # diagonal of 1, and flip both axes to get U.
    weakest_first = np.argsort(np.einsum("gii->i", moments), kind="stable")
    lower = np.linalg.cholesky(moments[:, weakest_first][:, :, weakest_first])
    lower /= np.einsum("gii->gi", lower)[:, None, :].copy()
    return weakest_first[::-1], np.ascontiguousarray(lower[:, ::-1, ::-1], FLOAT)


def round_by_columns(weights: Array, feedback: Array, fixed: Array | None = None) -> Array:
    """Round `weights` [group, output, input] to int8's range; `feedback` passes errors on.

    With U = `feedback`, column j becomes q[j] = round(w[j] + Σ (w[i] − q[i]) × U[i, j]), summed
    over i < j. Weights that are marked as `fixed` take no errors of others.
    """
    errors = np.zeros_like(weights)
    rounded = np.empty_like(weights)
    for column in range(weights.shape[2]):
        correction = (errors[:, :, :column] @ feedback[:, :column, column, None])[:, :, 0]
        if fixed is not None:
            correction[fixed[:, :, column]] = 0
        rounded[:, :, column] = np.rint(weights[:, :, column] + correction).clip(
            -_MAX_STEP, _MAX_STEP
        )
        errors[:, :, column] = weights[:, :, column] - rounded[:, :, column]
    return rounded
