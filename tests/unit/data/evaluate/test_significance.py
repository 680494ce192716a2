"""The p-values are those of SciPy."""

from __future__ import annotations

import numpy as np
import pytest
from scipy import stats

from tinymlaas.data.evaluate import significance


@pytest.mark.parametrize(("these", "those"), [(1, 3), (4, 4), (5, 200), (20_000, 200)])
@pytest.mark.parametrize("shift", [-1, 0.1, 1, 6])
def test_t_test_p_values_match_scipy(these: int, those: int, shift: float) -> None:
    chance = np.random.default_rng(these)
    new, old = chance.normal(shift, 1, these), chance.normal(0, 1, those)
    expected = stats.ttest_ind(new, old, alternative="greater").pvalue
    assert significance.t_test_greater(new, old) == pytest.approx(expected, rel=1e-6, abs=1e-200)
    expected = stats.ttest_1samp(old, -shift, alternative="greater").pvalue
    assert significance.p_value_above(old, -shift) == pytest.approx(expected, rel=1e-6, abs=1e-200)


@pytest.mark.parametrize(
    ("count", "other", "share"), [(0, 5, 0.1), (1, 0, 0.01), (9, 40, 0.05), (10_100, 990_000, 0.01)]
)
def test_rate_test_p_values_match_scipy(count: int, other: int, share: float) -> None:
    expected = stats.binomtest(count, count + other, share, alternative="greater").pvalue
    found = significance.poisson_test(count, share, other, 1 - share)
    assert found == pytest.approx(expected, rel=1e-6)


@pytest.mark.parametrize(("these", "those"), [(3, 12), (12, 3)])
def test_permutation_test_p_values_match_scipy(these: int, those: int) -> None:
    chance = np.random.default_rng(2)
    new, old = chance.exponential(2, these), chance.exponential(1, those)
    exact = stats.permutation_test((new, old), lambda a, _: a.sum(), alternative="greater")
    assert significance.permutation_test_greater(new, old) == pytest.approx(exact.pvalue, abs=0.03)
