"""The resampler, against SciPy's and against sine waves that are computed at the new rate."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.signal import resample_poly

from tinymlaas import UsageError
from tinymlaas.data.samples.resampling import Resampler, resample

RATES = [(44100, 16000), (48000, 16000), (8000, 16000), (200, 50), (104.167, 50), (49.93, 50)]
INNER = slice(150, -150)


def tones(hertz: np.ndarray, rate: float, count: int) -> np.ndarray:
    """Return one channel for each frequency."""
    return np.sin(2 * np.pi * np.arange(count)[:, None] / rate * hertz + 1)


@pytest.mark.parametrize(("rate", "wanted"), RATES)
def test_resampled_tones_keep_their_level_and_timing(rate, wanted) -> None:
    hertz = np.linspace(0, 0.9, 7) * min(rate, wanted) / 2
    got = resample(tones(hertz, rate, 3000), rate, wanted)
    assert len(got) == np.ceil(3000 * wanted / rate)
    assert np.abs(got - tones(hertz, wanted, len(got)))[INNER].max() < 5e-4


@pytest.mark.parametrize(("rate", "wanted"), [each for each in RATES if each[0] > each[1]])
def test_tones_that_would_alias_are_removed(rate, wanted) -> None:
    got = resample(tones(np.linspace(wanted / 2, rate / 2, 40), rate, 3000), rate, wanted)
    assert np.abs(got[INNER]).max() < 10 ** (-75 / 20)


@pytest.mark.parametrize(("rate", "wanted"), RATES[:4])
def test_resampler_matches_scipy(rate, wanted) -> None:
    # The two filters differ near the Nyquist frequency, so the signal has nothing there.
    shares = np.random.default_rng(0).uniform(0, rate / min(rate, wanted), 60)
    hertz = shares[np.abs(shares - 1) > 0.35] * min(rate, wanted) / 2
    signal = tones(hertz, rate, 5000).sum(axis=1).astype("f4")
    expected = resample_poly(signal, wanted, rate, window=("kaiser", 9))
    got = resample(signal, rate, wanted)
    assert (got.shape, got.dtype) == (expected.shape, np.float32)
    assert np.abs(got - expected)[INNER].max() < 1e-3 * np.abs(expected).max()


@pytest.mark.parametrize(("rate", "wanted"), [*RATES, (50, 50)])
def test_resampled_part_equals_the_whole_and_reads_only_nearby_samples(rate, wanted) -> None:
    signal = np.random.default_rng(1).normal(size=(1_300_000, 1))
    whole = resample(signal, rate, wanted)

    def read(at: int, count: int) -> np.ndarray:
        assert count < 300_000
        return signal[at : at + count]

    for first in (0, 401, len(whole) // 2, len(whole) - 100):
        part = Resampler(rate, wanted).resample_range(read, len(signal), first, 100)
        np.testing.assert_array_equal(part, whole[first : first + 100])


@pytest.mark.parametrize(("rate", "wanted"), [*RATES, (16, 16000), (16000, 16)])
def test_blocks_of_a_long_signal_join_without_a_seam(rate, wanted) -> None:
    hertz = np.array([0.2, 0.7, 0.9]) * min(rate, wanted) / 2
    count = round(600_000 * min(rate / wanted, 1))
    got = resample(tones(hertz, rate, count), rate, wanted)
    inner = slice(margin := round(150 * max(wanted / rate, 1)), -margin)
    assert np.abs(got - tones(hertz, wanted, len(got)))[inner].max() < 5e-4


@pytest.mark.parametrize("count", [0, 1, 300])
def test_constant_signal_stays_constant_at_the_edges(count) -> None:
    np.testing.assert_allclose(resample(np.full((count, 3), 9.81), 104, 50), 9.81)


@pytest.mark.parametrize("rate", [0, 1, 4e9, float("nan")])
def test_rates_too_far_apart_are_refused(rate) -> None:
    with pytest.raises(UsageError, match=r"a\.wav: cannot be resampled .* at most 1,000"):
        resample(np.zeros(9), rate, 16000, "a.wav")
