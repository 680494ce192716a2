"""The numbers that are fitted to a tiny or a large scale give TFLite's result for every sum."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.kernels import reference
from tinymlaas.compiler.layers import Requantisation
from tinymlaas.compiler.packers.channel import Channel
from tinymlaas.compiler.packers.fold import fold_bias
from tinymlaas.compiler.packers.scale import fit_scale


@pytest.mark.parametrize("bits", [2, 8])
def test_a_fitted_scale_is_exact_for_every_sum(bits):
    rng, refitted = np.random.default_rng(bits), 0
    for shift in [*range(-28, -13), *range(4)] * 3:
        weights = rng.integers(-127, 128, (1, 9)).astype(np.int8)
        multiplier, zero = rng.integers(1 << 30, 1 << 31, 1), int(rng.integers(-128, 128))
        most = min(60, 2 ** (29 + shift))
        bias = ((rng.integers(-most, most) + 0.5) * 2.0 ** (31 - shift) / multiplier).astype("i4")
        quant = Requantisation(0, zero, multiplier.astype("i4"), np.array([shift], "i4"))
        if (found := fit_scale(fold_bias(weights, bias, quant), bits, signed=True)) is None:
            continue
        (new_bias,), ((factor, offset, right),) = found
        spread = 128 * int(np.abs(weights.astype(int)).sum())
        products = np.arange(-spread, spread + 1)
        sums = (products + new_bias << bits).astype(np.int32).astype(np.int64)
        high = (sums * factor >> 32) + offset - (sums < 0) * (1 << bits - 1)
        wanted = reference.requantise(products + bias, multiplier, shift) + zero
        got = high.astype(np.int32) >> right
        np.testing.assert_array_equal(got.clip(-128, 127), wanted.clip(-128, 127))
        refitted += new_bias != bias[0]
    assert refitted >= 15


def test_a_quiet_channel_gets_a_shorter_shift_with_the_same_results():
    rng, shortened = np.random.default_rng(0), 0
    for right in [*range(16, 26)] * 4:
        multiplier, zero = int(rng.integers(1 << 30, 1 << 31)), int(rng.integers(-60, 60))
        step = 2.0 ** (31 + right) / multiplier
        bias, spread = int((rng.integers(-25, 25) + 0.5) * step), 1 << 18
        channel = Channel(multiplier, right, zero, low=-128, high=127)
        if (solution := channel.shorten_shift(bias, spread, 15)) is None:
            continue
        sums = np.arange(bias - spread, bias + spread + 1)
        expected = reference.requantise(sums, np.array([multiplier]), -right)
        actual = reference.requantise(sums + solution[1], np.array([solution[0]]), -15)
        np.testing.assert_array_equal(actual, expected)
        shortened += 1
    assert shortened >= 38
