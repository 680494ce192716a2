"""What leeway excuses in a sample, and what it does not."""

from __future__ import annotations

import numpy as np
import pytest

from tinymlaas.module.verify.sample_errors import sample_errors

EXPECTED = [np.float32([[0, 10]])]


@pytest.mark.parametrize(
    ("got", "leeway", "wrong"),
    [
        (10.0005, 0, False),
        (10.5, 0, True),
        (10.5, 1, False),
        (50, 11, True),
        *((bad, leeway, True) for bad in (np.nan, np.inf) for leeway in (0, 1, 10)),
        *((bad, 11, False) for bad in (np.nan, np.inf)),
    ],
)
def test_nan_output_passes_only_if_the_tolerance_exceeds_the_range(
    got: float, leeway: float, wrong: bool
) -> None:
    errors = sample_errors(EXPECTED, [np.float32([[0, got]])], EXPECTED, stepped=False)
    assert errors.exceeding([1e-4], leeway).item() is wrong


def test_a_nan_that_passes_hides_no_other_error() -> None:
    errors = sample_errors(EXPECTED, [np.float32([[np.nan, 500]])], EXPECTED, stepped=False)
    assert errors.exceeding([1e-4], 11).item()
