"""Lists the combinations of features, kind of model and size that training tries.

Such a combination is a design. `Keys` are the settings of a front end, which computes features;
None stands for no front end. The windows `x` are [windows, readings, axes]. The proposed front
ends, spectra for motion and mel bands for sound, are ordered from coarse to fine. A data set
`has_values` if it is for a regression.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from tinymlaas.data.samples import DataSet
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.filters import MAX_FILTERS
from tinymlaas.prepare.training.front_ends import Keys, propose_mel, propose_spectra
from tinymlaas.prepare.training.model_files import Scaler
from tinymlaas.prepare.training.request import Design

# The sizes to try: numbers of random filters, families and widths of networks, and numbers of
# trees.
_FILTERS = (32, 64, 384, MAX_FILTERS)
_NETWORKS = (("separable", 8), ("plain", 12), ("separable", 20))
_MIN_NETWORK_WINDOWS = 150
_MIN_NETWORK_STEPS = 8
_FORESTS = (8, 32)
_MAX_PLAIN_VALUES = 1024  # of a window that a regression takes without features
# Windows are aligned if their mean waveform has this share of their variance, beyond chance.
_MIN_SHARED_VARIANCE = 0.3
# int8 loses the detail if a typical window changes by fewer steps from one reading to the next.
_MIN_INT8_STEPS = 2


def list_designs(data: DataSet, x: Array, outputs: int, *, probing: bool = False) -> list[Design]:
    """Return the combinations of features, kind of model and size to try on the windows `x`.

    With `probing`, only a few are returned that are quick to train.
    """
    spectra = propose_spectra(data, x)
    mel = propose_mel(data, x)
    if probing:
        spectra = spectra[-1:]
        mel = mel[:1]
    # The front ends for models that read a sequence. None stands for the readings themselves.
    sequences: list[Keys | None] = [*mel, *([] if data.is_audio and (mel or spectra) else [None])]

    def make(features: Keys | None, family: str, size: int = 1, *, int8: bool = False) -> Design:
        shape = {"window": x.shape[1], "axes": x.shape[2], "outputs": outputs}
        return Design(**shape, features=features, family=family, size=size, int8=int8)

    def iter_classical(views: Sequence[Keys | None]) -> Iterator[Design]:
        for keys in views:
            yield make(keys, "linear")
            yield from (make(keys, "forest", trees) for trees in (() if probing else _FORESTS))

    def iter_classifiers() -> Iterator[Design]:
        yield from iter_classical(spectra)
        for keys in sequences:
            sizes = _FILTERS[1:2] if probing else _FILTERS
            yield from (make(keys, "filters", size, int8=True) for size in sizes)
            # Where int8 would lose detail, the large models are tried in float too.
            if keys is None and not probing and _has_fine_detail(x):
                yield from (make(keys, "filters", size) for size in sizes[2:])
        if not probing and len(x) >= _MIN_NETWORK_WINDOWS and x.shape[1] >= _MIN_NETWORK_STEPS:
            for index, (family, width) in enumerate(_NETWORKS if sequences else ()):
                # The first network gets the coarsest mel features and the others the finest.
                # Without mel features, all get the readings.
                keys = sequences[0] if index == 0 else sequences[min(len(mel), len(sequences)) - 1]
                yield make(keys, family, width, int8=True)

    if data.is_table or data.has_values:
        front_ends = [*spectra, *mel[:1]]
        tries_raw_values = x[0].size <= _MAX_PLAIN_VALUES or not front_ends
        # [None], which stands for the values without features, or else an empty list.
        plain = [None] * tries_raw_values
        return list(iter_classical([*front_ends, *plain]))
    if outputs > 1:
        return list(iter_classifiers())
    # What is left is an anomaly detector. The search compares those on synthetic faults, which
    # favour spectra more than real ones do. So a rule chooses the features: aligned windows are
    # compared as they are, and others by their spectra or else by a variogram.
    aligned = None in sequences and _are_aligned(x)
    views: list[Keys | None] = [] if aligned else [*spectra[-2:], *mel]
    family = "distance" if aligned or views else "variogram"
    # A detector's size is its number of prototypes of normal windows.
    sizes = (8,) if probing else (1, 8, 32)
    return [make(keys, family, size) for keys in views or [None] for size in sizes]


def _are_aligned(x: Array) -> bool:
    """Return whether the windows `x` show a common waveform at the same position in time.

    Heartbeats that are cut around their peaks do. Windows cut at arbitrary times do not.
    """
    centred = Scaler.fit(x).apply(x)
    centred -= centred.mean(axis=1, keepdims=True)
    # The mean of n unrelated windows has 1/n of their variance. Allow for twice that.
    by_chance = 2 / len(x)
    return bool(centred.mean(axis=0).var() > (_MIN_SHARED_VARIANCE + by_chance) * centred.var())


def _has_fine_detail(x: Array) -> bool:
    """Return whether int8 would lose the windows' detail, as when their offsets differ widely."""
    scaler = Scaler.fit(x)
    sampled_windows = x[:: max(len(x) // 200, 1)]
    changes = np.abs(np.diff(scaler.apply(sampled_windows), axis=1)).mean(axis=(1, 2))
    return bool(np.median(changes) < _MIN_INT8_STEPS * scaler.int8_step)
