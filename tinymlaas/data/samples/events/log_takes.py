"""Reads the logs of a data set as a training does, and cuts them into a detector's hops."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby, pairwise

import numpy as np

from tinymlaas.data.samples.events.sources import RecordingSource
from tinymlaas.data.samples.folder_samples import pack_folder
from tinymlaas.data.samples.folders.sensor_files import list_paths
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.loading import Samples
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.module_samples import load_in_parts
from tinymlaas.data.samples.tables.logs import LogClock
from tinymlaas.data.samples.training_sets.file_listing import to_log_folder
from tinymlaas.models.arrays import Hop

_BATCH_BYTES = 64 << 20  # of logs that are read at once; a larger log is read alone


@dataclass(frozen=True)
class LogTake:
    """A log, or a part of one that is played without a reset.

    Attributes:
        source: The log.
        hops: The input of each call.
        first: The number of its first reading in the log.
        folder: Its one label, if it is a clip.
        periods: The first hop, the end and the label of each labelled stretch.
        clock: Its time stamps, if it has marks.
    """

    source: RecordingSource
    hops: Sequence[Hop]
    first: int = 0
    folder: str | None = None
    periods: Sequence[tuple[int, int, str]] = ()
    clock: LogClock | None = None


def split_into_batches(sources: Sequence[RecordingSource]) -> Iterator[list[RecordingSource]]:
    """Yield the logs of each data set together, as far as memory allows."""
    for _, logs in groupby(sources, key=lambda source: id(source.data_set)):
        batch = list[RecordingSource]()
        size = 0
        for log in logs:
            paths = list_paths(log.file.sensor_files if log.file else ()) or [log.path]
            log_bytes = sum(path.stat().st_size for path in paths)
            size += log_bytes
            if batch and size > _BATCH_BYTES:
                yield batch
                batch = []
                size = log_bytes
            batch.append(log)
        yield batch


def read_takes(
    batch: Sequence[RecordingSource], cut: CutSettings, tensors: ModelTensors
) -> tuple[list[LogTake], tuple[str, ...]]:
    """Return what is to be played of a `batch` of logs, and the notes on reading them.

    Raises:
        UsageError: they cannot be read, or do not suit the module.
    """
    data_set = batch[0].data_set
    assert data_set is not None  # noqa: S101 - other recordings are not in a batch
    files = [source.file for source in batch if source.file]
    folder = to_log_folder(replace(data_set, files=files, notes=()))
    packed = pack_folder(folder, pattern=data_set.pattern)
    cut = replace(cut, for_events=True)
    loaded, _ = next(load_in_parts(packed, replace(tensors, any_labels=True), cut))
    sources = {file.name: source for file, source in zip(files, batch, strict=True)}
    takes = []
    for part, (first, end) in zip(
        loaded.parts, pairwise((*loaded.starts, len(loaded.samples))), strict=True
    ):
        if first == end:  # a note says why
            continue
        take = LogTake(sources[part.file], loaded.samples[first:end], part.first)
        periods = list_periods(loaded, first, end, part.take_starts)
        label = periods[0][2]
        if part.is_clip:
            take = replace(take, folder=label or take.source.folder)
        takes.append(replace(take, periods=periods) if label or not part.is_clip else take)
    return takes, loaded.remarks


def list_periods(
    loaded: Samples, first: int, end: int, take_starts: Sequence[int] = ()
) -> list[tuple[int, int, str]]:
    """Return the runs of hops with one label and take; they count from the hop `first`."""
    if loaded.labels is None:
        return [(0, end - first, "")]
    labels = loaded.labels.reshape(len(loaded.labels), -1)[first:end, 0]
    starts = sorted({0, *take_starts, *(np.flatnonzero(labels[1:] != labels[:-1]) + 1).tolist()})
    return [(a, b, loaded.words[labels[a]]) for a, b in pairwise([*starts, end - first])]
