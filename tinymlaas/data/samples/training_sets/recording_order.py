"""Puts the files of a data set into the order in which they were recorded."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise

from tinymlaas.data.samples.training_sets.recording_reader import Recording

_MAX_OVERLAPPING_SHARE = 0.1  # of the files


def sort_by_time(recordings: Sequence[Recording]) -> list[Recording]:
    """Sort the files by their time stamps, or else by their names, with 9.csv before 10.csv.

    Stamps count only if the files share a clock. One that starts anew in each file gives spans
    that overlap. The recordings of one file keep their order.
    """
    by_name = sorted(recordings, key=lambda recording: split_numbers(recording.file))
    files = {recording.file: recording.span for recording in recordings}
    spans = sorted(filter(None, files.values()))
    overlaps = sum(later[0] < earlier[1] for earlier, later in pairwise(spans))
    if len(spans) < len(files) or overlaps > _MAX_OVERLAPPING_SHARE * len(spans):
        return by_name
    return sorted(by_name, key=lambda recording: recording.span or (0.0, 0.0))


def split_numbers(name: str) -> list[str | int]:
    """Return the key by which 9.csv is sorted before 10.csv."""
    return [
        int(part) if position % 2 else part
        for position, part in enumerate(re.split("([0-9]+)", name))
    ]
