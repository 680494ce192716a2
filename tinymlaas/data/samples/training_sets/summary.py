"""Summarises how a data set was read, for `inspect` and for the start of a training."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from pathlib import PurePath
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.results.data_set_summary import DataSetPart, DataSetSummary
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.pattern_advice import suggest_option
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet


class Share(NamedTuple):
    """How many readings of one class a recording has, with the recording's split and group."""

    split: str
    label: str
    group: str
    readings: int


def summarise_recordings(data_set: DataSet) -> DataSetSummary:
    """Return the classes, takes, rate, columns and notes of a data set."""
    shares = list(_iter_shares(data_set))
    recordings = data_set.recordings
    lengths = sorted(len(recording.readings) for recording in recordings)
    return DataSetSummary(
        kind="audio" if data_set.is_audio else "sensor",
        files=len({recording.file for recording in recordings}),
        recordings=len(recordings),
        splits=tuple(dict.fromkeys(recording.split for recording in recordings if recording.split)),
        classes=data_set.classes,
        groups=data_set.groups,
        rate=data_set.rate,
        width=recordings[0].readings.shape[1],
        axes=data_set.axes,
        columns=data_set.columns,
        lengths=(lengths[0], lengths[len(lengths) // 2], lengths[-1]),
        parts=sum_shares(shares, data_set.classes),
        notes=(
            *data_set.notes,
            *_list_doubts(shares, data_set),
        ),
    )


def _iter_shares(data_set: DataSet) -> Iterator[Share]:
    for recording in data_set.recordings:
        if recording.labels is None:
            yield Share(recording.split, "", str(recording.group), len(recording.readings))
            continue
        for label, count in zip(*np.unique(recording.labels, return_counts=True), strict=True):
            name = data_set.classes[label] if label >= 0 else ""
            yield Share(recording.split, name, str(recording.group), int(count))


def sum_shares(shares: Iterable[Share], classes: Sequence[str]) -> tuple[DataSetPart, ...]:
    """Add up the `shares` for each class and split."""
    parts = defaultdict[tuple[str, str], list[Share]](list)
    for share in shares:
        parts[share.split, share.label].append(share)
    order = {name: position for position, name in enumerate(classes)}
    return tuple(
        DataSetPart(
            split=split,
            label=label,
            recordings=len(part_shares),
            readings=sum(member.readings for member in part_shares),
            groups=len({member.group for member in part_shares} - {""}),
        )
        for (split, label), part_shares in sorted(
            parts.items(), key=lambda x: (order.get(x[0][1], -1), x[0][0])
        )
    )


def _list_doubts(shares: Sequence[Share], data_set: DataSet) -> Iterator[str]:
    """Yield warnings if a data set has no labels, or has a person or machine in several splits."""
    has_labels = bool(data_set.classes) or data_set.has_values
    if not has_labels and file_types.NPZ.has_suffix(data_set.recordings[0].file):
        yield "no labels were found: save them beside the readings, as in np.savez(…, label=y)"
    elif not has_labels:
        separator = re.search(r"[ _.-]", PurePath(data_set.recordings[0].file).stem)
        pattern = f"{{label}}{separator[0]}*" if separator else "{label}"
        yield (
            "no labels were found: name their column with --label-column, or their place in the "
            f"files' paths with {suggest_option(pattern, data_set.sensors.values())}"
        )
    pairs = {(share.group, share.split) for share in shares}
    if shared := sorted(
        x for x, count in Counter(group for group, _ in pairs).items() if count > 1
    ):
        remainder = f" and {len(shared) - 1:,} more are" if shared[1:] else " is"
        yield f"the group {shared[0]}{remainder} in several splits, so a test on them is too easy"
