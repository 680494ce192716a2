"""Follows the columns of a table through a scikit-learn model, to the steps that take them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from tinymlaas.prepare.frameworks.classical.wrappers import is_kind, list_members, unwrap

Sources = Sequence[int | None]
"""For each value that a step takes, its column in the table; None, or left out, if computed."""


def trace_columns(model: Any, count: int) -> list[tuple[Any, Sources]]:
    """List a model's computing steps, each with the table columns that its inputs come from.

    `count` is the table's number of columns. The last entry, with the step None, is for the model's
    own output.
    """
    uses: list[tuple[Any, Sources]] = []
    uses.append((None, _trace(model, range(count), uses)))  # a transformer's own result
    return uses


def list_branches(step: Any) -> Iterator[tuple[str, Any, list[int]]]:
    """Yield the name, transformer and columns of each part of a ColumnTransformer that has any."""
    for name, branch, _ in step.transformers_:
        columns = [int(column) for column in step._transformer_to_input_indices[name]]
        if columns and branch != "drop":
            yield name, branch, columns


def find_imputed_columns(imputer: Any) -> list[int]:
    """Return the columns that a SimpleImputer keeps; it drops those that were always missing."""
    # Only NaN differs from itself.
    return [column for column, value in enumerate(imputer.statistics_) if value == value]  # noqa: PLR0124


def _trace(model: Any, sources: Sources, uses: list[tuple[Any, Sources]]) -> Sources:
    """Return the sources of the outputs of `model`, and append its steps to `uses`."""
    for _, step in unwrap(model, is_last=False).steps:
        sources = _trace_step(step, sources, uses)
    return sources


def _trace_step(step: Any, sources: Sources, uses: list[tuple[Any, Sources]]) -> Sources:
    """Return the sources of the outputs of `step`, and append what it computes to `uses`."""
    # Only a ColumnTransformer has this attribute.
    if hasattr(step, "transformers_"):
        results: list[int | None] = []
        for name, branch, columns in list_branches(step):
            part = step.output_indices_[name]
            branch_sources = _trace(branch, _pick(sources, columns), uses)
            results += _pick(branch_sources, range(part.stop - part.start))
        return results
    if is_kind(step, "FunctionTransformer") and step.func is None:
        return sources
    # The members are the estimators of an ensemble or union, each with its own columns, or None if
    # it takes all. The step itself counts as a use unless it only hands all columns to them.
    members = list_members(step)
    for member, member_columns in members:
        member_sources = sources if member_columns is None else _pick(sources, member_columns)
        uses.append((None, _trace(member, member_sources, uses)))
    if not members or getattr(step, "passthrough", False) or members[0][1] is not None:
        uses.append((step, sources))
    if is_kind(step, "SimpleImputer"):
        return _pick(sources, find_imputed_columns(step))
    if is_kind(step, "SelectorMixin"):
        return _pick(sources, np.flatnonzero(step.get_support()).tolist())
    return ()


def _pick(sources: Sources, columns: Sequence[int]) -> Sources:
    return [sources[column] if column < len(sources) else None for column in columns]
