"""Finds out whether a pipeline gives its last step a sparse matrix.

XGBoost takes the zeros of such a matrix for missing values (its FAQ, "Why do I see different
results with sparse and dense data?"). The other libraries take them for zeros.
"""

from __future__ import annotations

from typing import Any

from tinymlaas.prepare.frameworks.classical.wrappers import (
    find_selection,
    is_kind,
    list_members,
    unwrap,
)

_MARK = "_tinymlaas_sparse_rows"
_KEEP_SPARSE = (
    *("Binarizer", "MaxAbsScaler", "Normalizer", "PolynomialFeatures", "QuantileTransformer"),
    *("RobustScaler", "SimpleImputer", "StandardScaler"),
)


def mark_sparse_input(model: Any) -> None:
    """Record in the last step of `model`, which is a copy, whether its input is sparse."""
    unwrapped = unwrap(model)
    is_sparse = False
    for _, step in unwrapped.steps[:-1]:
        is_sparse = _gives_sparse(step, is_sparse)
    if is_sparse:
        setattr(unwrapped.last, _MARK, True)


def takes_sparse_input(step: Any) -> bool:
    """Return what `mark_sparse_input` has recorded."""
    return hasattr(step, _MARK)


def _gives_sparse(model: Any, is_sparse: bool) -> bool:
    """Return whether a transformer's result is sparse, given whether its input `is_sparse`."""
    for _, step in unwrap(model, is_last=False).steps:
        if is_kind(step, "FeatureUnion"):
            is_sparse = any(_gives_sparse(member, is_sparse) for member, _ in list_members(step))
        elif is_kind(step, "KBinsDiscretizer"):
            is_sparse = step.encode == "onehot"
        elif not _keeps_format(step):
            is_sparse = getattr(step, "sparse_output_", getattr(step, "sparse_output", False))
    return bool(is_sparse)


def _keeps_format(step: Any) -> bool:
    if is_kind(step, "FunctionTransformer"):
        return step.func is None
    return is_kind(step, *_KEEP_SPARSE) or find_selection(step) is not None
