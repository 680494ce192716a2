"""Sliding windows are recognised by the readings that they share."""

import numpy as np
import pytest

from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.runs import with_estimated_overlap


def overlap_of(inputs: np.ndarray, **known) -> float:
    return with_estimated_overlap(Context(["y"], **known), [[each] for each in inputs]).overlap


def windows(hop: int) -> np.ndarray:
    signal = np.random.default_rng(0).normal(size=(400 * hop + 32, 3))
    return np.stack([signal[at * hop : at * hop + 32] for at in range(400)])


@pytest.mark.parametrize(("hop", "expected"), [(4, 8), (16, 2), (32, 1)])
def test_overlap_of_windows_is_estimated_from_shared_readings(hop: int, expected: int) -> None:
    inputs = windows(hop)
    assert overlap_of(inputs) == pytest.approx(expected, rel=0.02)


def test_stated_overlap_overrides_the_estimate() -> None:
    inputs = windows(4)
    assert overlap_of(inputs, overlap=3.0) == 3.0


def test_samples_that_are_only_alike_do_not_overlap() -> None:
    assert overlap_of(np.random.default_rng(0).normal(size=(400, 20)).cumsum(axis=0)) == 1.0
