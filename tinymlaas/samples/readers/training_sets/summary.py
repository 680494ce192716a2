"""Summarises how a data set was read, for `inspect` and for the start of a training."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.results.data_set_summary import DataSetPart, DataSetSummary
from tinymlaas.samples.readers.training_sets.whole_data_set import DataSet


class Share(NamedTuple):
    """How many readings of one class a recording has, with the recording's split and group."""

    split: str
    label: str
    group: str
    readings: int


def summarise_recordings(found: DataSet) -> DataSetSummary:
    """Return the classes, takes, rate, columns and notes of a data set."""
    shares = list(_iter_shares(found))
    recordings = found.recordings
    lengths = sorted(len(each.readings) for each in recordings)
    return DataSetSummary(
        kind="audio" if found.is_audio else "sensor",
        files=len({each.file for each in recordings}),
        recordings=len(recordings),
        splits=tuple(dict.fromkeys(each.split for each in recordings if each.split)),
        classes=found.classes,
        groups=found.groups,
        rate=found.rate,
        width=recordings[0].readings.shape[1],
        axes=found.axes,
        columns=found.columns,
        lengths=(lengths[0], lengths[len(lengths) // 2], lengths[-1]),
        parts=sum_shares(shares, found.classes),
        notes=(
            *found.notes,
            *_list_doubts(shares, has_labels=bool(found.classes) or found.has_values),
        ),
    )


def _iter_shares(found: DataSet) -> Iterator[Share]:
    for each in found.recordings:
        if each.labels is None:
            yield Share(each.split, "", str(each.group), len(each.readings))
            continue
        for label, count in zip(*np.unique(each.labels, return_counts=True), strict=True):
            name = found.classes[label] if label >= 0 else ""
            yield Share(each.split, name, str(each.group), int(count))


def sum_shares(shares: Iterable[Share], classes: Sequence[str]) -> tuple[DataSetPart, ...]:
    """Add up the `shares` for each class and split."""
    parts = defaultdict[tuple[str, str], list[Share]](list)
    for each in shares:
        parts[each.split, each.label].append(each)
    order = {name: at for at, name in enumerate(classes)}
    return tuple(
        DataSetPart(
            split=split,
            label=label,
            recordings=len(own),
            readings=sum(each.readings for each in own),
            groups=len({each.group for each in own} - {""}),
        )
        for (split, label), own in sorted(
            parts.items(), key=lambda x: (order.get(x[0][1], -1), x[0][0])
        )
    )


def _list_doubts(shares: Sequence[Share], *, has_labels: bool) -> Iterator[str]:
    """Yield warnings if a data set has no labels, or has a person or machine in several splits."""
    if not has_labels:
        yield (
            "no labels were found: name their column with --label-column, or their place in the "
            "files' paths with --file-pattern '{label}_*'"
        )
    pairs = {(each.group, each.split) for each in shares}
    if shared := sorted(
        x for x, count in Counter(group for group, _ in pairs).items() if count > 1
    ):
        more = f" and {len(shared) - 1:,} more are" if shared[1:] else " is"
        yield f"the group {shared[0]}{more} in several splits, so a test on them is too easy"
