"""Finds columns whose resting level tells the class, as a compass does if the person has turned."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.requests.option_parsers import write_columns
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples import DataSet, Recording
from tinymlaas.models.arrays import Array

# The level at each end of a recording is the mean of this many readings.
_EDGE_READINGS = 5
_MAX_RECORDINGS = 2000
# The recordings needed beyond one of each class. Fewer may be ordered by class through chance.
_MIN_SPARE_RECORDINGS = 6
# The share of the variance that the class must explain. Two classes that never overlap give 0.75.
_MIN_EXPLAINED = 0.6
_MIN_CORRELATION = 0.5  # between the levels at the start and at the end


def describe_telling_levels(
    recordings: Sequence[Recording], classes: Array, data: DataSet
) -> list[str]:
    """Return a note if some columns rest at another level in each of the recordings' `classes`.

    A level counts only if a recording ends where it began. Otherwise it is part of a movement.
    """
    step = -(-len(recordings) // _MAX_RECORDINGS)
    signals = [recording.readings for recording in recordings[::step]]
    names, classes = np.unique(classes[::step], return_inverse=True)
    degrees_of_freedom = len(signals) - len(names)
    if (
        data.is_audio
        or data.is_table
        or len(names) < 2
        or degrees_of_freedom < _MIN_SPARE_RECORDINGS
    ):
        return []
    starts = _rank(np.array([signal[:_EDGE_READINGS].mean(axis=0) for signal in signals]))
    ends = _rank(np.array([signal[-_EDGE_READINGS:].mean(axis=0) for signal in signals]))
    # The mean product of standardised ranks is Spearman's correlation.
    tells_class = (starts * ends).mean(axis=0) >= _MIN_CORRELATION
    for levels in (starts, ends):
        means = np.array([levels[classes == label].mean(axis=0) for label in range(len(names))])
        # The share of the ranks' variance that the class explains, as an adjusted R².
        tells_class &= (
            1 - ((levels - means[classes]) ** 2).sum(axis=0) / degrees_of_freedom >= _MIN_EXPLAINED
        )
    if not tells_class.any():
        return []
    columns = np.array(data.axes or [f"axis {axis + 1}" for axis in range(len(tells_class))])
    advice = ""
    if not tells_class.all():
        other_columns = quote_argument(write_columns(columns[~tells_class].tolist()))
        advice = ", or train on the other columns" + (
            f": --columns {other_columns}" if data.axes else ""
        )
    return [Code.LEVEL_TELLS_CLASS(columns=name_list(columns[tells_class].tolist()), how=advice)]


def _rank(levels: Array) -> Array:
    """Return each column's ranks, scaled to a mean of 0 and a variance of 1; ties rank equally."""
    ranks = np.array([np.searchsorted(np.sort(column), column) for column in levels.T]).T
    return np.asarray((ranks - ranks.mean(axis=0)) / np.maximum(ranks.std(axis=0), 1e-9))
