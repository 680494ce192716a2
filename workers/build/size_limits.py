"""Holds the summary that a sandbox returns against the limits of a model's size."""

from __future__ import annotations

from tinymlaas.contract.errors import CompilerCrashed, UnsupportedModel
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.summary import check_within_limits


def check_size_limits(summary: ModelSummary) -> None:
    """Reject a model summary that exceeds the size limits, before memory is allocated for it.

    An inspection refuses such a model itself, so a summary like this was forged inside the sandbox.

    Raises:
        CompilerCrashed: its inputs, outputs or costs are beyond the limits.
    """
    try:
        check_within_limits(summary)
        check_within_limits(summary.unstreamed())
    except UnsupportedModel as error:
        raise CompilerCrashed(
            f"inspecting the model returned an impossible summary: {error}"
        ) from error
