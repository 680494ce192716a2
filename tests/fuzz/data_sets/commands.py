"""Reads a generated data set as `run` and `detect` do, and compares their takes with `train`'s."""

from __future__ import annotations

import io
import unicodedata
from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

import numpy as np

from tests.fuzz.data_sets.layouts import Case
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors, load
from tinymlaas.data.samples.events.log_takes import read_takes
from tinymlaas.data.samples.events.sources import find_recordings
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet, read_data_set
from tinymlaas.data.user_files.excerpts import ExcerptReader

WINDOW = 32
Takes = Counter[tuple[str, object]]


def list_command_faults(
    case: Case, folder: Path, options: ReadOptions
) -> Iterator[tuple[str, str]]:
    """Yield a fault for each command that sees other takes. Only a training removes copies."""
    data = read_data_set(folder, options)
    for command, compare in (("run", _compare_run), ("detect", _compare_detect)):
        try:
            seen, expected = compare(case, folder, options, data)
        except UsageError as error:
            yield f"{command} refuses", str(error)
            continue
        if seen != expected:
            extra, lacking = (
                [x for x, _ in part.elements()] for part in (seen - expected, expected - seen)
            )
            yield (
                f"{command} sees other takes",
                f"extra {Counter(extra)}, lacking {Counter(lacking)}",
            )


def _to_key(label: str, content: object) -> tuple[str, object]:
    if isinstance(content, np.ndarray):
        content = content.astype("f4").tobytes()
    return unicodedata.normalize("NFC", str(label)), content


def _describe_model(data: DataSet, options: ReadOptions, shape: tuple[int, ...]) -> ModelTensors:
    """Return what a module knows that was trained on `data`, for an input of this `shape`."""
    return ModelTensors(
        [TensorSpec(name="readings", shape=shape, dtype=DType.FLOAT32)],
        classes=data.classes,
        sensor=Sensor(columns=options.columns, label=options.label_column),
        known_headings=data.axes,
        any_labels=True,
        min_take_share=0,
        is_raw_window=True,
        trained_rate=data.rate,
    )


def _list_runs(data: DataSet) -> Iterator[tuple[str, str, np.ndarray]]:
    """Yield the file, the class and the readings of each run of one class in a take."""
    for take in data.recordings:
        first = 0
        for label, run in groupby([] if take.labels is None else take.labels.tolist()):
            end = first + len(list(run))
            yield take.file, data.classes[label], take.readings[first:end]
            first = end


def _compare_run(
    case: Case, folder: Path, options: ReadOptions, data: DataSet
) -> tuple[Takes, Takes]:
    packed = open_samples(
        folder, "data", classes=data.classes, pattern=options.file_pattern, index=options.index
    )
    if data.is_audio:
        arrays = np.load(io.BytesIO(packed.data or b""))
        lengths = arrays.get("wav_lengths", [None] * len(arrays["x"]))
        sounds = (x[:length] / 32768 for x, length in zip(arrays["x"], lengths, strict=True))
        expected = Counter(_to_key(label, readings) for _, label, readings in _list_runs(data))
        return Counter(map(_to_key, arrays["labels"], sounds)), expected
    tensors = _describe_model(data, options, (1, WINDOW, len(case.session.axes)))
    loaded = load(ExcerptReader(packed.whole()), packed.name, tensors)
    labels = [] if loaded.labels is None else [loaded.words[x] for x in loaded.labels.ravel()]
    expected = Takes()
    for take in data.recordings:
        count = len(take.readings)
        for start in (
            range(0, max(count - WINDOW, 0) + 1, WINDOW) if take.labels is not None else ()
        ):
            rows = np.minimum(start + np.arange(WINDOW), count - 1)
            expected[_to_key(data.classes[take.labels[rows[-1]]], take.readings[rows])] += 1
    return Counter(map(_to_key, labels, loaded.inputs[0])), expected


def _compare_detect(
    case: Case, folder: Path, options: ReadOptions, data: DataSet
) -> tuple[Takes, Takes]:
    """Compare the events: by their readings if the reader of logs finds them, or else by file."""
    sources = find_recordings(
        [folder], None, [], data.classes, pattern=options.file_pattern, index=options.index
    )
    runs = list(_list_runs(data))
    if data.is_audio or all(source.marks for source in sources):
        seen = Counter(
            _to_key(label, source.path.relative_to(folder).as_posix())
            for source in sources
            for label in [mark.label for mark in source.marks] or [source.folder or ""]
        )
        return seen, Counter(_to_key(label, file) for file, label, _ in runs)
    tensors = _describe_model(data, options, (1, len(case.session.axes)))
    seen = Takes()
    for take in read_takes(sources, CutSettings(stream=True), tensors)[0]:
        readings = np.array([hop[0] for hop in take.hops])
        seen.update(_to_key(label, readings[first:end]) for first, end, label in take.periods)
    return seen, Counter(_to_key(label, readings) for _, label, readings in runs)
