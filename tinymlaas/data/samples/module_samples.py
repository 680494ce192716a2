"""Reads a user's file as the samples that a module is run on, which for a stream are its hops.

A *hop* is the new readings that a streaming module takes in one call.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from tinymlaas import sandbox
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import Stream, window_of
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.data.samples.folder_samples import AT_ONCE
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.formats.file_formats import open_arrays
from tinymlaas.data.samples.loading import MAX_OUT_BYTES, LoadResult, Samples
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.naming import has_array
from tinymlaas.data.samples.recordings import load_recording_part, split_into_calls
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader, UserFile
from tinymlaas.models.arrays import Array, take_rows
from tinymlaas.system.host import is_linux


def cut_settings(
    manifest: ModuleManifest, limit: int | None = None, *, aligned: bool = False
) -> CutSettings:
    """Return the settings for cutting recordings into a module's hops or clips."""
    window = window_of(manifest.stream, manifest.front_end)
    return CutSettings(
        window, limit, at_once=AT_ONCE, stream=manifest.is_streaming, aligned=aligned
    )


def load_module_samples(
    manifest: ModuleManifest | None,
    file: UserFile,
    tensors: ModelTensors,
    limit: int | None = None,
    *,
    aligned: bool = False,
) -> Samples:
    """Return the first `limit` samples of `file`; for a module with a window, hops or clips.

    A sound file is decoded in parts, so that only the module's input is in memory as a whole.
    Without a `manifest`, as for a device's image, the module is taken to have no window.

    Raises:
        UsageError: the file does not go with the module's `tensors`.
        Failure: there is no sandbox.
    """
    cut = cut_settings(manifest, limit, aligned=aligned) if manifest else CutSettings(limit=limit)
    parts = load_in_parts(file, tensors, cut)
    all_samples, total = next(parts)
    if (size := total * tensors.sample_bytes) > MAX_OUT_BYTES:
        raise UsageError(
            f"{file.name}: its {total:,} samples take {size >> 20:,} MiB; up to "
            f"{MAX_OUT_BYTES >> 20:,} are read at once. Take the first "
            f"{total * MAX_OUT_BYTES // size:,}, or cut the recording into a folder of shorter ones"
        )
    for part, _ in parts:
        all_samples.samples.extend(part.samples)
    return all_samples


def load_in_parts(
    file: UserFile, tensors: ModelTensors, cut: CutSettings, *, sandboxed: bool = True
) -> Iterator[tuple[Samples, int]]:
    """Yield the samples of `file` in parts, each with the number of samples in all of them.

    Only a sound file has several parts, all with the same remarks.
    A user's own sound file need not be `sandboxed`, which would take longer than playing a clip.
    """
    while True:
        part = _load_sample_file(file, tensors, cut, sandboxed=sandboxed)
        calls = split_into_calls(part, tensors, cut, file.name)
        total = part.total or len(calls.samples)
        cut = replace(cut, first=cut.first + len(calls.samples))
        yield calls, total
        if cut.first >= total:
            return


def _load_sample_file(
    file: UserFile, tensors: ModelTensors, cut: CutSettings, *, sandboxed: bool
) -> LoadResult:
    """Parse the part of `file` that `cut` selects, in the sandbox if that is wanted and exists."""
    if not (sandboxed and is_linux()):  # others have no sandbox; see `sample_runs.prepare_to_run`
        return file.read(lambda excerpt: load_recording_part(excerpt, file.name, tensors, cut))[0]
    return file.read(
        lambda excerpt: sandbox.call(
            load_recording_part,
            excerpt,
            file.name,
            tensors,
            cut,
            step=sandbox.WorkKind.INSPECT,
            what=f"reading {file.name}",
            log=Path(os.devnull),
        )
    )[0]


@dataclass(frozen=True)
class RecordedCalls:
    """A file, cut into a module's calls.

    Attributes:
        all_calls: The inputs of all calls, and the labels of those in `calls`.
        calls: The numbers of the calls that are samples.
        overlap: In how many of these samples each stretch of the recording is.
    """

    all_calls: Samples
    calls: Array
    overlap: int

    @property
    def first(self) -> int:
        """The first sample to use: the windows before it are still partly empty."""
        return self.overlap - 1 if len(self.calls) >= 2 * self.overlap else 0


def read_calls(
    file: Excerpt,
    name: str,
    module: ModelSummary,
    classes: Sequence[str],
    sensor: Sensor | None = None,
    *,
    every_call: bool = False,
    is_test: bool = False,
) -> RecordedCalls:
    """Cut a recording into the calls of a module.

    Of clips, only the call that ends each is a sample. With `every_call` all are, but without
    the clips' labels.

    Raises:
        UsageError: the file does not go with the module's inputs.
    """
    tensors = ModelTensors.of(
        module.inputs,
        module.outputs,
        classes,
        front_end=module.front_end,
        sensor=sensor,
        is_test=is_test,
    )
    window = window_of(module.stream, module.front_end)
    cut = CutSettings(window, stream=module.streams)
    recording = split_into_calls(load_recording_part(file, name, tensors, cut), tensors, cut, name)
    # `ends` are the calls that complete a labelled clip. `window.hops` calls fill one window.
    clip_ends = recording.ends
    if clip_ends and every_call:
        call_groups = take_rows(
            recording.groups, np.searchsorted(clip_ends, range(len(recording.samples)))
        )
        clip_ends = None
        recording = replace(recording, labels=None, truth=None, groups=call_groups)
    calls = np.array(clip_ends or range(len(recording.samples)))
    return RecordedCalls(recording, calls, 1 if clip_ends or window is None else window.hops)


def has_state_arrays(file: Excerpt, name: str, stream: Stream) -> bool:
    """Return whether a file has an array for each state, so that it is no plain recording."""
    names = open_arrays(ExcerptReader(file), name, 1).names
    is_present = [has_array(names, stream.inputs[state_input]) for state_input, _ in stream.state]
    return bool(is_present) and all(is_present)
