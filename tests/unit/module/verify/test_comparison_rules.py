"""The ranges, bounds and special values by which a module's outputs pass as the reference's."""

from __future__ import annotations

import numpy as np
import pytest

from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.numerics import WORST, compare, is_discrete, tolerances
from tinymlaas.models.tolerance import widen_tolerances
from tinymlaas.module.verify.sample_errors import (
    max_differences,
    measure_rms_error,
    pick_nearer,
    sample_errors,
)
from tinymlaas.module.verify.tied_classes import accept_tied_classes

NAN, INF = np.nan, np.inf
STEPS = Quantization(scale=0.1, zero_point=0)


def scales(rows, dtype="f4", *, stepped: bool = False, known=None) -> list[float]:
    values = np.array(rows, dtype)
    others = values if known is None else np.array(known, dtype)
    return sample_errors([values], [values], [others], stepped=stepped).scale[:, 0].tolist()


@pytest.mark.parametrize(
    ("rows", "wanted"),
    [
        ([[0, 1], [0, 2], [0, 3], [0, 1000]], [3, 3, 3, 1000]),
        ([[0, 1], [0, 2], [0, 3], [-1000, 0]], [3, 3, 3, 1000]),
        ([[0, 1], [0, 2], [0, 3], [-1000, -1000]], [3, 3, 3, 10]),
        ([[0], [0], [0], [50]], [0.01, 0.01, 0.01, 0.5]),
        ([[0], [0], [0], [0.5]], [0.005] * 4),
        ([[0, 0.5], [INF, 0], [-INF, 0]], [0.5, 0.005, 0.005]),
    ],
)
def test_a_float_sample_with_huge_outputs_widens_the_range_of_no_other(rows, wanted) -> None:
    assert scales(rows) == pytest.approx(wanted)


@pytest.mark.parametrize(("dtype", "stepped"), [("i1", False), ("f4", True)])
def test_steps_have_one_range_for_all_samples_that_are_known(dtype: str, stepped: bool) -> None:
    rows = [[0, 1], [0, 2], [0, 3], [0, 100]]
    assert scales(rows, dtype, stepped=stepped, known=[[-20, 0]]) == [120] * 4


def test_an_empty_output_has_no_error() -> None:
    assert scales(np.zeros((2, 0))) == [1, 1]


def test_an_error_may_reach_its_bound() -> None:
    expected, got = [np.int8([[0, 8]] * 2)], [np.int8([[0, 10], [0, 11]])]
    errors = sample_errors(expected, got, expected, stepped=False)
    assert errors.relative.ravel().tolist() == [0.25, 0.375]
    assert errors.exceeding([0.25]).ravel().tolist() == [False, True]
    assert not sample_errors(expected, expected, expected, stepped=False).exceeding([0]).any()


def test_a_wide_leeway_excuses_nan_in_one_sample_of_several() -> None:
    expected, got = [np.float32([[0, 10]] * 2)], [np.float32([[0, 10], [0, NAN]])]
    assert not sample_errors(expected, got, expected, stepped=False).exceeding([0], 11).any()


@pytest.mark.parametrize(
    ("expected", "got", "same"),
    [(NAN, NAN, True), (INF, INF, True), (NAN, 1, False), (1, NAN, False), (INF, -INF, False)],
)
def test_nan_and_infinity_equal_only_themselves(expected: float, got: float, same: bool) -> None:
    one, other = [np.float32([[expected]])], [np.float32([[got]])]
    assert max_differences(one, other).item() == (0 if same else WORST)
    found = compare([one], [other], [1e-4])
    assert (found.bit_exact, found.max_abs_error) == (same, 0 if same else WORST)


@pytest.mark.parametrize(("sample", "output"), [(0, 0), (1, 1)])
def test_one_other_bit_in_any_sample_or_output_is_not_exact(sample: int, output: int) -> None:
    expected, got = ([[np.float32([0, 1]) for _ in "ab"] for _ in "ab"] for _ in "ab")
    got[sample][output][0] = -0.0
    assert not compare(expected, got, [1e-4, 1e-4]).bit_exact


def test_a_module_without_outputs_is_exact() -> None:
    found = compare([[]], [[]], [])
    assert (found.bit_exact, found.max_abs_error, found.tolerance) == (True, 0, 0)


def test_float64_replaces_the_reference_only_where_it_is_nearer() -> None:
    expected, exact, got = ([np.float32([[n]] * 3)] for n in (1, 3, 0))
    got[0][:, 0] = 1.5, 2, 2.5
    assert pick_nearer(expected, exact, got)[0].ravel().tolist() == [1, 1, 3]
    assert (expected[0] == 1).all()


@pytest.mark.parametrize(
    ("dtype", "steps", "discrete", "bound"),
    [("int8", None, True, 0), ("int8", STEPS, False, 0.15), ("float32", None, False, 1e-4)],
)
def test_only_plain_integers_must_be_exact(dtype, steps, discrete, bound) -> None:
    spec = TensorSpec(name="y", shape=(2,), dtype=DType(dtype), quantization=steps)
    assert is_discrete(spec) == discrete
    assert tolerances([spec], [[np.array([0, 100], dtype)]]) == [bound]


@pytest.mark.parametrize(
    ("dtype", "steps", "bound", "measured", "wanted"),
    [
        ("int64", None, 0, 0.01, [0.01, 0]),
        ("int64", None, 0, 1e-6, [1e-4, 0]),
        ("float16", None, 2e-3, 0.01, [1e-4, 2e-3]),
        ("int32", STEPS, 0.15, 0.15, [1e-4, 0.15]),
    ],
)
def test_a_measured_tolerance_widens_only_bounds_of_float32(dtype, steps, bound, measured, wanted):
    real = TensorSpec(name="y", shape=(1,), dtype=DType.FLOAT32)
    other = TensorSpec(name="z", shape=(1,), dtype=DType(dtype), quantization=steps)
    assert widen_tolerances([real, other], [1e-4, bound], measured) == wanted


@pytest.mark.parametrize(("gap", "label"), [(4e-5, 1), (6e-5, 0)])
def test_scores_are_tied_within_what_votes_of_16_bits_lose(gap: float, label: int) -> None:
    expected = np.int64([[0]]), np.float32([[[0.5 + gap, 0.5]]])
    actual = np.int64([[1]]), np.float32([[[0.4, 0.6]]])
    assert accept_tied_classes(expected, actual)[0].item() == label


@pytest.mark.parametrize("first", [np.float32([[0]]), np.int64([[0, 0]])])
def test_outputs_that_are_not_a_label_and_its_scores_have_no_ties(first: np.ndarray) -> None:
    expected = first, np.float32([[[0.5, 0.5]]])
    actual = first + 1, np.float32([[[0.4, 0.6]]])
    assert not accept_tied_classes(expected, actual)[0].any()


def test_rms_error_is_a_share_of_the_range_without_inconclusive_values():
    expected = np.float32([[0, 10, 5], [5, 5, 5]])
    got = expected + np.float32([[2, 0, 0], [0, 9, np.nan]])
    assert measure_rms_error([expected], [got], largest=0.2) == pytest.approx(0.1)


def test_float64_never_replaces_a_number_by_nan():
    nan = [np.float32([[np.nan]])]
    assert pick_nearer([np.float32([[1]])], nan, nan)[0].item() == 1
