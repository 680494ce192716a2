"""Reads a recording, or clips of one length, and cuts it into the hops that a stream takes.

A piece is one row of the file as it was loaded: a single time step, a hop or a clip.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from math import prod

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import join_names
from tinymlaas.data.evaluate.truth import take_truth
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.formats.file_formats import (
    READ_WHOLE,
    Arrays,
    column_names,
    is_cut_by_reader,
    is_table,
    open_arrays,
)
from tinymlaas.data.samples.loading import MAX_OUT_BYTES, LoadResult, ModelTensors, Samples, load
from tinymlaas.data.samples.log_samples import read_single_log
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, UnfitLog
from tinymlaas.data.samples.training_sets.recording_reader import ModelInput
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader, MissingRange, try_read
from tinymlaas.models.arrays import Array, take_rows
from tinymlaas.models.stratified_rows import stratified_rows


def load_recording_part(
    excerpt: Excerpt, name: str, tensors: ModelTensors, cut: CutSettings
) -> LoadResult:
    """Read a part of a sound file, or all of any other file; runs in the sandbox.

    Raises:
        UsageError: see `load`.
    """

    def read(file: ExcerptReader) -> LoadResult:
        if (cut.window or cut.stream) and is_cut_by_reader(file, name):
            return load(file, name, tensors, None, MAX_OUT_BYTES, cut=cut)
        if cut.window is None:
            return load(file, name, tensors, cut.limit, MAX_OUT_BYTES, cut=cut)
        return _load_clips(file, name, tensors, cut.window, cut.limit)

    outcome = try_read(excerpt, read)
    return LoadResult([], None, [], lack=outcome) if isinstance(outcome, MissingRange) else outcome


def _load_clips(
    file: ExcerptReader, name: str, tensors: ModelTensors, window: Window, limit: int | None
) -> LoadResult:
    """Load a file's rows as pieces of the length that they have, enough for `limit` hops or clips.

    The inputs in `window.inputs` are those that the window slides over.
    """
    spec = tensors.inputs[window.inputs[0]]
    stepped = replace(tensors, step=max(spec.size // window.hop, 1))
    log, length = _measure_rows(file, name, stepped, spec, window, limit and limit * window.hop)
    specs = [
        _with_axis_length(spec, window.axis, length) if index in window.inputs else spec
        for index, spec in enumerate(tensors.inputs)
    ]
    file.seek(0)
    max_pieces = limit and limit * (window.hop if length == 1 else 1)
    return load(file, name, replace(stepped, inputs=specs), max_pieces, MAX_OUT_BYTES, log=log)


def load_windows(
    file: ExcerptReader,
    name: str,
    tensors: ModelTensors,
    hop: int,
    axis: int | None,
    max_windows: int,
) -> LoadResult | None:
    """Cut a recording into up to `max_windows` for a model's only input, at least `hop` apart.

    Without an `axis` of time it is the one that the file fits. Returns None if it is no recording.

    Raises:
        UsageError: it is shorter than a window, or fits several axes.
    """
    (spec,) = tensors.inputs
    by_axis: dict[int, LoadResult] = {}
    errors_by_length: dict[int, UnfitLog] = {}
    # Try to read the file with each axis of the input as its time.
    for time_axis, length in enumerate(spec.shape):
        if length < 2 or axis not in (None, time_axis):
            continue
        window = Window(inputs=(0,), axis=time_axis, length=length, hop=1)
        stepped = replace(tensors, step=spec.size // length)
        try:
            file.seek(0)
            step = _with_axis_length(spec, time_axis, 1)
            max_steps = max(max_windows * length, READ_WHOLE // max(step.nbytes, 1))
            log, steps = _measure_rows(file, name, stepped, step, window, max_steps)
            file.seek(0)
            piece = _with_axis_length(spec, time_axis, steps)
            limit = max(max_windows * length, READ_WHOLE // max(piece.nbytes, 1))
            loaded = load(file, name, replace(stepped, inputs=[piece]), limit, log=log)
        except UnfitLog as error:
            errors_by_length[length] = error
            continue
        except UsageError:
            continue
        # The file is one recording if its rows are single steps, or if it has only one row.
        if steps == 1 or len(loaded.inputs[0]) == 1:
            truncation_note = f"{name}: is so long that only its beginning was read"
            remarks = (
                [*loaded.remarks, truncation_note]
                if len(loaded.inputs[0]) == limit
                else loaded.remarks
            )
            by_axis[time_axis] = replace(loaded, remarks=remarks)
    if len(by_axis) > 1:
        raise UsageError(
            f"{name}: several of the input's axes could be this recording's time: give --time-axis"
        )
    if not by_axis and errors_by_length:
        # The longest axis is the likeliest to be the time.
        raise errors_by_length[max(errors_by_length)]
    if not by_axis:
        return None
    ((time_axis, loaded),) = by_axis.items()
    return _cut_recording(loaded, name, time_axis, spec.shape[time_axis], hop, max_windows)


def _cut_recording(
    read: LoadResult, name: str, time_axis: int, length: int, hop: int, max_windows: int
) -> LoadResult:
    """Cut a recording's pieces, whose time runs along `time_axis`, into windows of `length`."""
    pieces = np.moveaxis(read.inputs[0], 1 + time_axis, 1)
    recording = pieces.reshape(-1, *pieces.shape[2:])
    if (last_start := len(recording) - length) < 0:
        raise UsageError(
            f"{name}: has {len(recording):,} steps of time, and a window takes {length:,}. Give a "
            "longer recording"
        )
    starts = np.arange(0, last_start + 1, max(hop, last_start // max_windows + 1))
    # With too many windows, choose by class, so that a short event does not fall between them.
    if read.labels is not None and last_start // hop >= max_windows:
        starts = np.arange(0, last_start + 1, hop)
        classes = read.labels[(starts + length - 1) // pieces.shape[1]]
        starts = starts[stratified_rows(len(starts), max_windows, classes)]
    if read.groups is not None:
        # Drop the windows that begin in one group, such as a person, and end in another.
        end_groups = read.groups[np.stack([starts, starts + length - 1]) // pieces.shape[1]]
        starts = (
            starts[is_in_one_group]
            if (is_in_one_group := end_groups[0] == end_groups[1]).any()
            else starts
        )
    windows = np.moveaxis(recording[starts[:, None] + np.arange(length)], 1, 1 + time_axis)
    last_rows = (starts + length - 1) // pieces.shape[1]
    labels = None if read.labels is None else read.labels[last_rows]
    remark = f"{name}: {len(recording):,} steps of time were cut into {len(starts):,} windows"
    inputs = [np.ascontiguousarray(windows)]
    overlap = max(len(starts) * length / len(recording), 1.0)
    remarks = [*read.remarks, remark]
    truth = take_truth(read.truth, last_rows)
    read = replace(read, groups=take_rows(read.groups, last_rows))
    return replace(
        read, inputs=inputs, labels=labels, remarks=remarks, overlap=overlap, truth=truth
    )


def read_log(data: bytes, name: str, signal: ColumnSelection) -> tuple[Array, tuple[str, ...]]:
    """Return the readings of a sensor's log as [readings, width], and remarks on reading it.

    Raises:
        UsageError: it is no table, or not one of the `signal`.
    """
    file = ExcerptReader(Excerpt.whole(data))
    model = ModelInput(signal, signal.width or 1)
    arrays = read_single_log(file, name, model) or open_arrays(file, name)
    readings = arrays.get(naming.ANONYMOUS) if is_table(arrays) else None
    if readings is None or readings.shape[1:] != (signal.width,):
        raise UsageError(
            f"{name}: is not a table with a row of {signal.width} values for each reading: choose "
            "its columns, or give an array"
        )
    return readings, arrays.remarks


def _with_axis_length(spec: TensorSpec, axis: int, length: int) -> TensorSpec:
    return spec.model_copy(update={"shape": (*spec.shape[:axis], length, *spec.shape[axis + 1 :])})


def _measure_rows(
    file: ExcerptReader,
    name: str,
    tensors: ModelTensors,
    spec: TensorSpec,
    window: Window,
    max_steps: int | None,
) -> tuple[Arrays | None, int]:
    """Return what `read_single_log` does, and how many time steps each row of the file holds."""
    per_step = max(spec.size // window.hop, 1)
    signal = tensors.table_signal()
    log = read_single_log(file, name, ModelInput(signal, per_step, tensors.gaps), max_steps)
    # So many rows are enough to see if time is the last axis.
    arrays = log or open_arrays(file, name, per_step + 1, per_step, signal=signal)
    return log, _count_steps_per_row(arrays, name, spec, window)


def _count_steps_per_row(arrays: Arrays, name: str, spec: TensorSpec, window: Window) -> int:
    """Return how many time steps each row of a samples file holds: 1, or a whole clip's."""
    per_step = max(spec.size // window.hop, 1)
    rest = naming.assign_roles(arrays.names, (), lambda _: True, name).rest
    if not rest:
        return 1  # `load` says what is missing
    largest = max(rest, key=lambda array_name: prod(arrays.head(array_name).shape))
    shape = arrays.head(spec.name if spec.name in rest else largest).shape
    row = prod(shape[1:])
    if row == per_step:
        return 1
    is_window_or_hop = row in (per_step * window.length, per_step * window.hop)
    if len(shape) == 2 and shape[0] == per_step and not is_window_or_hop:  # time is the last axis
        return row
    if not row or row % per_step:
        names = f" ({join_names(headings)[:200]})" if (headings := column_names(arrays)) else ""
        advice = ", or choose with --columns" if row > per_step and is_table(arrays) else ""
        raise UsageError(
            f"{name}: a row has {row:,} values{names}, but a step of time has {per_step:,}. Give a "
            f"row for each step of a recording, or for each clip{advice}"
        )
    return row // per_step


def split_into_calls(
    part: LoadResult, tensors: ModelTensors, cut: CutSettings, name: str
) -> Samples:
    """Split loaded samples into the inputs of a module's successive calls, as hops if needed."""
    # `part.starts` is set if the samples come from the files of a folder.
    if cut.window is not None:
        return split_into_hops(part, tensors, cut.window, name, cut.limit)
    if cut.stream and part.starts is not None:
        return _join_folder_files(part)
    # Only a log gives several samples. Where it begins matters to the report on its file.
    several = part.starts is not None and (np.diff([*part.starts, len(part.inputs[0])]) != 1).any()
    return part.to_samples() if several else replace(part.to_samples(), starts=())


def _join_folder_files(pieces: LoadResult) -> Samples:
    """Return a folder's files, already cut into hops, as one recording with a label for each file.

    Each label applies to the last hop of its file, unless the rows of logs label every hop.
    """
    files = pieces.to_samples()
    if pieces.by_rows:
        return files
    edges = pairwise((*files.starts, len(files.samples)))
    last_hops = [end - 1 for first, end in edges if end > first]  # a file may have been left out
    return replace(
        files,
        labels=take_rows(files.labels, last_hops),
        truth=take_truth(files.truth, last_hops),
        groups=take_rows(files.groups, last_hops),
        ends=last_hops,
    )


def split_into_hops(
    pieces: LoadResult, tensors: ModelTensors, window: Window, name: str, limit: int | None = None
) -> Samples:
    """Cut loaded recordings or clips into the hops that a streaming module takes.

    Single steps, hops and a lone piece continue each other. Other pieces are clips: each ends with
    a hop, and has zeros before it until it fills the window.

    Raises:
        UsageError: the recording is shorter than a hop, or the clips than half a window.
    """
    count = len(pieces.inputs[0])
    hop = window.hop
    if pieces.starts is not None:
        return _join_folder_files(pieces)
    length = pieces.inputs[window.inputs[0]].shape[1 + window.axis]
    are_clips = length not in (1, hop) and (count > 1 or pieces.labels is not None)
    if are_clips and 2 * length < window.length:
        raise UsageError(
            f"{name}: its rows would be clips of {length:,} steps of time, less than half of the "
            f"model's window of {window.length:,}. Give longer clips, or a row for each step of a "
            "recording"
        )
    # A clip is padded to whole hops, and to at least the `window.hops` that fill a window.
    padded_length = max(-(-length // hop), window.hops) * hop if are_clips else length
    hops, leftover_steps = divmod(count * padded_length, hop)
    if not hops:
        raise UsageError(
            f"{name}: has {leftover_steps:,} steps of time, and a hop takes {hop:,}: it is too "
            "short for one call of the module. Give a longer recording"
        )
    if limit is not None and not are_clips and hops > limit:
        hops = limit
        leftover_steps = 0
    # For each hop, the piece in which its last step lies.
    owners = (np.arange(1, hops + 1) * hop - 1) // padded_length
    inputs = [
        _pad_and_join(array, spec, window, padded_length, hops)
        if index in window.inputs
        else array[owners]
        for index, (array, spec) in enumerate(zip(pieces.inputs, tensors.inputs, strict=True))
    ]
    remarks = list(pieces.remarks)
    labels = pieces.labels
    ends = None
    # A clip's label applies to its last hop. Otherwise each hop has the label of its last step.
    if are_clips:
        ends = range(padded_length // hop - 1, hops, padded_length // hop)
        remarks.append(
            f"{name}: its {count:,} clips were played one after another, {ends.step:,} hops each"
        )
    else:
        labels = None if labels is None else labels[owners]
        if leftover_steps:
            remarks.append(f"{name}: its last {leftover_steps:,} steps of time do not fill a hop")
    samples = [[array[n, ...] for array in inputs] for n in range(hops)]
    recording = Samples(
        samples, labels, tuple(remarks), pieces.unlabelled, pieces.output, ends=ends
    )
    truth = pieces.truth if are_clips else take_truth(pieces.truth, owners)
    groups = pieces.groups if are_clips else take_rows(pieces.groups, owners)
    recording = replace(recording, groups=groups, group_names=pieces.group_names)
    return replace(
        recording, words=pieces.words, truth=truth, left_out=pieces.left_out, clock=pieces.clock
    )


def _pad_and_join(pieces: Array, spec: TensorSpec, window: Window, padded: int, hops: int) -> Array:
    """Left-pad each clip to `padded` time steps, join the clips, and return the first `hops`."""
    steps = np.moveaxis(pieces, 1 + window.axis, 1)
    zero = spec.quantization.zero_point if spec.quantization else 0
    padded_clips = np.full((len(steps), padded, *steps.shape[2:]), zero, steps.dtype)
    padded_clips[:, padded - steps.shape[1] :] = steps
    joined = padded_clips.reshape(-1, *steps.shape[2:])[: hops * window.hop]
    hop_arrays = joined.reshape(hops, window.hop, *steps.shape[2:])
    return np.ascontiguousarray(np.moveaxis(hop_arrays, 1, 1 + window.axis))
