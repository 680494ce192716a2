"""Notices that calibration samples and test samples were not scaled alike."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.data.evaluate.truth import Array

Samples = Sequence[Sequence[Array]] | Array
_MIN_RATIO = 5.0
_SAMPLES_LOOKED_AT = 500


def warn_of_other_scale(calibration: Samples, data: Samples) -> Iterator[str]:
    """Yield a warning if the first inputs of the two sets of samples differ much in size.

    Most samples of one set must be larger than most of the other, since a set may well have more
    silence or more anomalies.
    """
    of_calibration = _peak_quantiles(calibration)
    of_data = _peak_quantiles(data)
    smaller, larger = sorted((of_calibration, of_data))
    # Compare the medians, and then the larger set's quantile 0.25 with the smaller set's 0.9.
    if smaller[0] > 0 and larger[0] > _MIN_RATIO * smaller[0] and larger[1] > smaller[2]:
        yield Code.OTHER_SCALE(calibration=of_calibration[0], data=of_data[0])


def _peak_quantiles(samples: Samples) -> list[float]:
    """Return the median of the samples' largest magnitudes, then their quantiles 0.25 and 0.9."""
    subset = samples[:: -(-len(samples) // _SAMPLES_LOOKED_AT)]
    peaks = [
        np.abs(np.nan_to_num(sample[0].astype(np.float64))).max(initial=0) for sample in subset
    ]
    return [float(quantile) for quantile in np.quantile(peaks, (0.5, 0.25, 0.9))]
