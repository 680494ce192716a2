"""Reads the errors that the quantiser reports."""

from __future__ import annotations

import math

from tinymlaas.contract.results.quantisation import OutputError

_EXACT_DB = 100.0  # above what 16 bits can reach


def signal_to_noise_db(error: OutputError) -> float:
    """Return the ratio, also where the report has none since the signal or the noise is zero."""
    if error.sqnr_db is not None:
        return error.sqnr_db
    return -math.inf if error.max_error else _EXACT_DB
