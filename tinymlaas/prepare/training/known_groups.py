"""Splits recordings to test a model on people or machines that it has learnt from.

A group is one such person or machine. A series is the recordings (takes) of one class and group.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from itertools import compress

import numpy as np

from tinymlaas.data.samples import DataSet, Recording
from tinymlaas.prepare.training.copy_families import mark_near_copies
from tinymlaas.prepare.training.data_checks import count_dependent_windows

_PARTS = 5  # the last one is held out


def hold_out_latest(
    data: DataSet, window: int | None = None, *, min_held: int = 0
) -> tuple[DataSet, DataSet]:
    """Return `data` without the latest fifth of each class of each group, and that fifth.

    A single recording is cut if its last fifth fills the `window`. One whose label changes is never
    held out. A fifth is rounded down, but not below `min_held`. The second result may be empty.
    Pre-cut windows that overlap the held-out ones are dropped, and near copies are not held out.
    """
    earlier = list[Recording]()
    latest = list[Recording]()
    series = defaultdict[tuple[str | None, int], list[Recording]](list)
    for recording in data.recordings:
        is_mixed = recording.labels is not None and np.ptp(recording.labels)
        (earlier if is_mixed else series[recording.group, recording.class_number]).append(recording)
    # One series may be too short to show its overlap.
    overlap = count_dependent_windows(
        [x for series_takes in series.values() for x in series_takes] or earlier
    )
    for takes in series.values():
        size = len(takes[0].readings) // _PARTS
        if len(takes) == 1 and window and size >= window:
            earlier.append(_select(takes[0], slice(-size)))
            latest.append(_select(takes[0], slice(-size, None)))
        else:
            earlier_count = max(len(takes) - max(len(takes) // _PARTS, min_held), 1)
            # So many windows before the held-out ones share readings with them.
            gap = max(overlap, count_dependent_windows(takes), 1) - 1
            if gap < earlier_count < len(takes):
                earlier += takes[: earlier_count - gap]
                latest += takes[earlier_count:]
            else:
                earlier += takes
    is_copy = mark_near_copies(latest, earlier)
    earlier += compress(latest, is_copy)
    latest = [take for take, is_marked in zip(latest, is_copy, strict=True) if not is_marked]
    return replace(data, recordings=earlier), replace(data, recordings=latest)


def _select(recording: Recording, rows: slice) -> Recording:
    labels = None if recording.labels is None else recording.labels[rows]
    return replace(recording, readings=recording.readings[rows], labels=labels)
