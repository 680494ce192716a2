"""Reads samples for a model or module from a user's file.

`load` opens the file as named arrays, cuts recordings, assigns the arrays to inputs and labels,
picks a subsample if asked to, and converts to the inputs' types. It may run in a sandbox on an
excerpt, which holds only some byte ranges of the file.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from math import prod

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.tensors import TensorSpec, format_shape
from tinymlaas.contract.text import join_names
from tinymlaas.data.evaluate.truth import Truth, take_truth
from tinymlaas.data.samples import file_types, naming, numbers
from tinymlaas.data.samples.array_layout import ArrayLayout, LayoutMismatch, layout_of, reorder_code
from tinymlaas.data.samples.folders.omissions import refuse_empty_classes
from tinymlaas.data.samples.formats.clips import Clips, CutSettings
from tinymlaas.data.samples.formats.file_formats import (
    MAX_OUT_BYTES,
    MAX_SAMPLES_BYTES,
    READ_WHOLE,
    Arrays,
    get_clock,
    get_left_out,
    is_table,
    open_arrays,
    read_number,
)
from tinymlaas.data.samples.formats.file_formats import (
    column_names as read_headings,
)
from tinymlaas.data.samples.formats.pictures import Pictures, find_pictures
from tinymlaas.data.samples.formats.sound import check_channels, is_sound
from tinymlaas.data.samples.formats.subsampling import SubsampledArrays
from tinymlaas.data.samples.labels.answers import (
    read_answers,
    read_class_labels,
    read_class_names,
    read_groups,
)
from tinymlaas.data.samples.labels.class_labels import Labels, is_text
from tinymlaas.data.samples.labels.foreign_labels import ForeignLabels
from tinymlaas.data.samples.labels.truth_arrays import may_hold_truth
from tinymlaas.data.samples.log_samples import LogPart, open_for_model, read_log_files
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.sensors import are_raw_counts
from tinymlaas.data.samples.tables.logs import LogClock
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.tables.table_text import MAX_TEXT_BYTES
from tinymlaas.data.samples.tables.text_columns import TextColumns
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader, MissingRange, try_read
from tinymlaas.data.user_files.npz import ArrayHeader
from tinymlaas.models import column_names
from tinymlaas.models.arrays import Array, take_rows
from tinymlaas.models.predicted_classes import UNJUDGED
from tinymlaas.models.readings import REAL_READINGS

__all__ = ["MAX_OUT_BYTES", "MAX_SAMPLES_BYTES", "ModelTensors"]


_MAX_BYTES = 1 << 30  # of samples in the input's type


@dataclass(frozen=True)
class Samples:
    """Samples for a model, with their labels and what else is known about them.

    Attributes:
        samples: For each sample, one array for each input, in its shape.
        labels: One class for each sample.
        remarks: Notes for the user on how the file was read.
        unlabelled: Why possible labels were not read.
        output: The number of the output that the labels are for.
        overlap: In how many samples each step of a recording is, if they are its windows.
        starts: The samples at which files begin, if there are several; a stream is reset there.
        words: If not empty, the `labels` are indices into these; see `Labels`.
        truth: In place of `labels`, if it is more than one class for each sample.
        columns: The headings of a table's values, in the order in which the model gets them.
        groups: The person, machine or recording of each label, as an index into `group_names`.
        group_names: The names of the groups.
        parts: For a folder of logs, the part of a log that begins at each of the `starts`.
        left_out: What the user gave, and is not among the samples.
        clock: How a log's time stamps differ from its playback; see `ModelTensors.needs_clock`.
        ends: For clips that are cut into a stream's hops, the hop that each label is for.
    """

    samples: list[list[Array]]
    labels: Array | None
    remarks: tuple[str, ...] = ()
    unlabelled: str = ""
    output: int = 0
    overlap: float = 1.0
    starts: tuple[int, ...] = ()
    words: tuple[str, ...] = ()
    truth: Truth | None = None
    columns: tuple[str, ...] = ()
    groups: Array | None = None
    group_names: tuple[str, ...] = ()
    parts: tuple[LogPart, ...] = ()
    left_out: LeftOut = field(default_factory=LeftOut)
    clock: LogClock | None = None
    ends: Sequence[int] | None = None

    @property
    def answers(self) -> Array | None:
        """The labels or the other truth, if the samples have either."""
        return self.truth.values if self.truth else self.labels

    def require_answers(self, name: str) -> None:
        """Raise `UsageError` unless the samples, from the file `name`, have their `answers`."""
        _require_labels(self.answers, name, self.unlabelled)

    def by_file(self) -> list[list[list[Array]]]:
        """Group the samples by the file that they came from."""
        edges = (0, *self.starts[1:], len(self.samples))
        return [self.samples[first:end] for first, end in pairwise(edges)]

    def labelled_outputs(self, outputs: Sequence[Sequence[Array]]) -> list[Array]:
        """Select from each sample's model `outputs` the output that the labels refer to."""
        labelled = [outputs[hop] for hop in self.ends] if self.ends else outputs
        return [sample[self.output] for sample in labelled]


@dataclass(frozen=True)
class LoadResult:
    """The result of loading samples in the sandbox.

    The attributes that are not listed are those of `Samples`.

    Attributes:
        inputs: One array for each model input, with a row for each sample.
        lack: The byte range that the sandbox needs first; there is then no other result.
        file_indices: The samples' numbers in the file, unless they are its first.
        by_rows: Whether the labels come from the logs' rows, and not from their paths.
        total: The number of samples in all parts of one audio file.
    """

    inputs: list[Array]
    labels: Array | None
    remarks: list[str]
    unlabelled: str = ""
    lack: MissingRange | None = None
    output: int = 0
    file_indices: Array | None = None
    overlap: float = 1.0
    starts: Array | None = None
    by_rows: bool = False
    total: int = 0
    words: tuple[str, ...] = ()
    truth: Truth | None = None
    columns: tuple[str, ...] = ()
    groups: Array | None = None
    group_names: tuple[str, ...] = ()
    parts: tuple[LogPart, ...] = ()
    left_out: LeftOut = field(default_factory=LeftOut)
    clock: LogClock | None = None

    def to_samples(self) -> Samples:
        """Split the batched input arrays into a list of individual samples."""
        count = len(self.inputs[0]) if self.inputs else 0
        sample_inputs = [[array[index, ...] for array in self.inputs] for index in range(count)]
        remarks = tuple(self.remarks)
        starts = () if self.starts is None else self.starts.tolist()
        samples = Samples(
            sample_inputs, self.labels, remarks, self.unlabelled, self.output, self.overlap
        )
        samples = replace(
            samples,
            groups=self.groups,
            group_names=self.group_names,
            parts=self.parts,
            left_out=self.left_out,
            clock=self.clock,
        )
        return replace(
            samples, starts=tuple(starts), words=self.words, truth=self.truth, columns=self.columns
        )


def load_excerpt(
    excerpt: Excerpt,
    name: str,
    tensors: ModelTensors,
    limit: int | None = None,
    spread: bool = False,
) -> LoadResult:
    """Call `load` on an excerpt of the file; runs in the sandbox."""
    outcome = try_read(
        excerpt, lambda file: load(file, name, tensors, limit, MAX_OUT_BYTES, spread=spread)
    )
    return LoadResult([], None, [], lack=outcome) if isinstance(outcome, MissingRange) else outcome


def load(
    file: ExcerptReader,
    name: str,
    tensors: ModelTensors,
    limit: int | None = None,
    max_bytes: int = _MAX_BYTES,
    *,
    spread: bool = False,
    readings: bool = True,
    cut: CutSettings | None = None,
    log: Arrays | None = None,
) -> LoadResult:
    """Load up to `limit` samples from `file`, converted to the inputs of the model `tensors`.

    With `spread` they are not the first, but come from all over the file and from every class.
    Refuses pickled objects, and numbers that are not finite in the input's type, except for NaN
    where the model handles missing values. Without `readings`, a table is not taken for a log.
    `cut` says how sound files are cut. `log` is the file if `read_single_log` has read it already.

    Raises:
        UsageError: the format is not supported, an input is missing, the shapes, numbers or labels
            do not match `tensors`, or the file could be read in several ways.
    """
    specs = tensors.inputs
    lines = _line_limit(file, limit) if spread else limit
    arrays = log or open_for_model(file, name, tensors, lines, readings=readings)
    left_out = get_left_out(arrays)
    arrays = find_pictures(arrays, specs, tensors.camera, name) or arrays
    # `opened` keeps all samples if `arrays` becomes a subsample. `file_bounds` is an empty result
    # that says where each file of audio or each log begins.
    opened, file_bounds = _cut_recordings(arrays, tensors, cut or CutSettings(), name, left_out)
    arrays = opened
    file_bounds = replace(file_bounds, starts=None) if spread else file_bounds
    roles = naming.assign_roles(
        arrays.names, specs, lambda candidate: _fits(arrays, candidate, specs[0]), name
    )
    layouts = [
        _checked_layout(arrays.head(array), array, spec, specs, name)
        for array, spec in zip(roles.inputs, specs, strict=True)
    ]
    # All arrays must have one count of samples. With `spread`, a subsample replaces them.
    counts = {layout.count for layout in layouts}
    subsample = None
    if spread and limit and len(counts) == 1 and (total := layouts[0].count) > limit:
        arrays = subsample = SubsampledArrays(
            arrays, file, roles.inputs, roles.labels, total, limit
        )
        layouts = [replace(layout, count=limit) for layout in layouts]
        counts = {limit}
        # Only the first lines of a large table are read.
        is_truncated = total == _line_limit(file, limit)
        subsample.remarks = (
            _subsample_note(limit, total, 0 if is_truncated else subsample.reach),
            *subsample.remarks,
        )
    # The steps of a recording must stay together; whole files of one can be left out.
    is_recording = tensors.step or (cut and (cut.window or cut.stream))
    are_files = file_bounds.starts is not None and not file_bounds.by_rows
    may_drop = tensors.keeps_foreign or are_files or not is_recording
    labels, unlabelled = read_answers(
        arrays, roles, tensors, name, limit, may_drop=may_drop, is_stream=bool(is_recording)
    )
    if labels is not None and labels.truth is None and tensors.needs_all_classes:
        _check_empty_classes(file_bounds.left_out.classes, labels, tensors)
    if labels is not None and roles.labels is not None:
        counts.add(arrays.head(roles.labels).shape[0])
    if len(counts) != 1:
        raise UsageError(
            f"{name}: its arrays hold different numbers of samples: {sorted(counts)}. Give each "
            "array one row for each sample"
        )
    count = min(counts.pop(), MAX_SAMPLES_BYTES if limit is None else limit)
    if count == 0:
        raise UsageError(f"{name}: holds no samples. Give a file with at least one")
    needed_bytes = count * sum(spec.nbytes for spec in specs)
    if needed_bytes > max_bytes:
        raise UsageError(
            f"{name}: its {count:,} samples take {needed_bytes >> 20:,} MiB; up to "
            f"{max_bytes >> 20:,} "
            f"are read at once: take the first {count * max_bytes // needed_bytes:,}"
        )
    # Convert the samples, and assemble the result with its remarks, groups and answers.
    remarks = [*arrays.remarks, *_unread_array_remarks(opened, roles, tensors, unlabelled)]
    if tensors.sensor and tensors.sensor.columns and not is_table(arrays):
        remarks.append(f"{name}: is not a table, so --columns does not apply to it")
    row_numbers = None if subsample is None else subsample.rows
    inputs, conversion_notes = _convert_inputs(
        arrays, roles, layouts, tensors, name, count, row_numbers
    )
    remarks += conversion_notes
    if isinstance(opened, Pictures):
        remarks += opened.conversion_remarks()
    remarks += [labels.remark] if labels and labels.remark else []
    loaded = replace(
        file_bounds, inputs=inputs, remarks=remarks, file_indices=row_numbers, unlabelled=unlabelled
    )
    loaded = replace(loaded, columns=read_headings(opened), clock=get_clock(opened))
    loaded = _with_groups(loaded, arrays, roles.groups, layouts[0].count if layouts else 0, count)
    return loaded if labels is None else _with_answers(loaded, labels, count, tensors)


def _check_empty_classes(empty: Sequence[str], labels: Labels, tensors: ModelTensors) -> None:
    """Refuse a test whose folder has classes that are `empty`, beside those of its `labels`."""
    if empty:
        names = tensors.class_names(labels.output) if tensors.outputs else ()
        numbers = np.unique(labels.classes).tolist()
        raise refuse_empty_classes(
            empty, (names[x] if 0 <= x < len(names) else str(x) for x in numbers)
        )


def _convert_inputs(
    arrays: Arrays,
    roles: naming.ArrayRoles,
    layouts: Sequence[ArrayLayout],
    tensors: ModelTensors,
    name: str,
    count: int,
    file_indices: Array | None,
) -> tuple[list[Array], list[str]]:
    """Return `count` samples for each input in its type and shape, and remarks on that.

    `file_indices` are the samples' numbers in the file, for messages.
    """
    declared = _is_declared_quantised(arrays, tensors, name)
    inputs = []
    remarks = list[str]()
    specs = tensors.inputs
    resolution = _read_resolution(arrays, tensors)
    for array, spec, layout in zip(roles.inputs, specs, layouts, strict=True):
        rows = arrays.get(array, count if layout.count > 1 else None)
        assert rows is not None  # noqa: S101 - its head was read
        front_end = tensors.front_end if spec is specs[0] else None
        shaped = rows if front_end is None else layout.to_input_shape(rows, spec.shape)
        real, remark = _are_real_values(shaped, spec, tensors, declared)
        remarks += [f"{name}: '{array}' {remark}"] if remark else []
        if layout.order is not None:
            remarks.append(
                f"{name}: samples of '{array}', {format_shape(layout.sample)}, were transposed for "
                f"the input's {format_shape(spec.shape)}"
            )
        if resolution and real and rows.dtype.kind in "iu":
            rows = rows * np.float32(resolution)
            remarks.append(f"{name}: '{array}' was multiplied by its resolution, {resolution:g}")
        # A motion sensor may have another resolution on each axis.
        units = front_end.features.definition.by_axis if front_end and real else ()
        converted = numbers.convert_samples(
            rows,
            layout,
            spec,
            name,
            real=real,
            file_indices=file_indices,
            gaps=tensors.gaps,
            units=units,
        )
        inputs.append(converted[:count])
    return inputs, remarks


def _read_resolution(arrays: Arrays, tensors: ModelTensors) -> float | None:
    """Return the file's resolution if the model is known to take real units.

    Any other model may have been trained on the integers themselves.
    """
    if tensors.front_end is None and [spec.name for spec in tensors.inputs] == [REAL_READINGS]:
        return read_number(arrays, (naming.RESOLUTION,))
    return None


def _with_groups(
    loaded: LoadResult, arrays: Arrays, array: str | None, total: int, count: int
) -> LoadResult:
    """Add the first `count` groups in `array`, or a remark unless that has `total` of them."""
    if array is None:
        return loaded
    if (groups := read_groups(arrays, array, total, count, loaded.group_names)) is None:
        remark = f"not read: {array}, which must have one number or name for each sample"
        return replace(loaded, remarks=[*loaded.remarks, remark])
    return replace(loaded, groups=groups.numbers, group_names=groups.names)


def _with_answers(
    loaded: LoadResult, labels: Labels, count: int, tensors: ModelTensors
) -> LoadResult:
    """Add the first `count` labels or other truth; drop or mark the samples with foreign labels."""
    if labels.truth is not None:
        left_out = LeftOut(files=loaded.left_out.files)  # its folders are no classes
        truth = take_truth(labels.truth, slice(count))
        return replace(loaded, truth=truth, output=labels.output, left_out=left_out)
    loaded = replace(
        loaded, labels=labels.classes[:count], words=labels.words, output=labels.output
    )
    if (foreign := labels.foreign) is None:
        return loaded
    loaded = replace(
        loaded, remarks=[*loaded.remarks, foreign.describe(are_kept=tensors.keeps_foreign)]
    )
    loaded = replace(loaded, left_out=loaded.left_out.add(classes=filter(None, foreign.names)))
    if tensors.keeps_foreign:
        return replace(loaded, labels=np.where(foreign.mask, UNJUDGED, labels.classes)[:count])
    return _drop_foreign_samples(loaded, foreign)


def _drop_foreign_samples(loaded: LoadResult, foreign: ForeignLabels) -> LoadResult:
    kept_rows = np.flatnonzero(~foreign.mask[: len(loaded.inputs[0])])
    count = len(loaded.inputs[0])
    left_out = loaded.left_out.add(samples=count - len(kept_rows))
    if loaded.starts is not None and not loaded.by_rows:
        first_rows = np.unique(loaded.starts[loaded.starts < count])
        left_out = loaded.left_out.add(files=int(foreign.mask[first_rows].sum()))
    return replace(
        loaded,
        left_out=left_out,
        inputs=[array[kept_rows] for array in loaded.inputs],
        labels=None if loaded.labels is None else loaded.labels[kept_rows],
        groups=take_rows(loaded.groups, kept_rows),
        file_indices=kept_rows if loaded.file_indices is None else loaded.file_indices[kept_rows],
        starts=None if loaded.starts is None else np.searchsorted(kept_rows, loaded.starts),
    )


def _cut_recordings(
    arrays: Arrays, tensors: ModelTensors, cut: CutSettings, name: str, left_out: LeftOut
) -> tuple[Arrays, LoadResult]:
    """Cut audio or packed logs to the model's input.

    The empty result says where files begin, and adds the logs without samples to `left_out`.
    """
    empty = LoadResult([], None, [], left_out=left_out)
    if isinstance(arrays, Clips):
        check_channels(name, arrays.channels, may_average=tensors.averages_channels)
        arrays.fit_to_input(
            tensors.inputs,
            tensors.front_end,
            tensors.audio_rate(cut),
            cut,
            is_raw_window=tensors.is_raw_window,
        )
        return arrays, replace(empty, starts=arrays.starts, total=arrays.total)
    if naming.LOGS not in arrays.names:
        return arrays, empty
    logs = read_log_files(arrays, tensors, cut, name)
    bounds = replace(empty, starts=logs.starts, parts=logs.parts, by_rows=logs.by_rows)
    # Where the rows have labels, the folders are no classes.
    empty_classes = () if logs.by_rows else (*left_out.classes, *logs.left_out.classes)
    left_out = LeftOut().add(files=left_out.files + logs.left_out.files, classes=empty_classes)
    return logs, replace(bounds, group_names=logs.group_names, left_out=left_out)


def _line_limit(file: ExcerptReader, limit: int | None) -> int | None:
    """Return how many lines of a CSV file to read for subsampling; None means all."""
    return None if limit is None or file.size <= MAX_TEXT_BYTES else limit + 1


def _subsample_note(count: int, total: int, reach: int) -> str:
    """Tell the user that `count` of `total` samples were used, and from which part of the file.

    They were picked from the first `reach` samples; 0 means that the total is unknown.
    """
    if reach == total:
        return f"{count:,} of the {total:,} samples were used, taken from all over the file"
    return (
        f"{count:,} samples were used, from the first {reach or total:,} only, as the file is so "
        "large. If it is sorted, shuffle it or save it uncompressed with np.savez"
    )


def _require_labels(labels: Array | None, name: str, reason: str) -> None:
    """Raise `UsageError` if there are no `labels`, with the `reason` if known."""
    if labels is None:
        missing = "has no array 'labels', so accuracy cannot be measured"
        raise UsageError(
            f"{name}: accuracy cannot be measured: {reason}" if reason else f"{name}: {missing}"
        )


def check_file(
    data: bytes,
    name: str,
    *,
    need_labels: bool = False,
    columns: Sequence[InputColumn] = (),
    sensor: Sensor | None = None,
) -> None:
    """Refuse a file that cannot hold samples for any model; for use before there is a model.

    `columns` and `sensor` are as in `ModelTensors`.

    Raises:
        UsageError: the format is not supported, the file is empty, or its labels are unusable.
    """
    signal = ColumnSelection(text_columns=TextColumns(columns) if columns else None)
    if sensor is not None and need_labels:  # other files may lack these columns
        signal = replace(signal, label=sensor.label, group=sensor.group)
    arrays = open_arrays(ExcerptReader(Excerpt.whole(data)), name, gaps=True, signal=signal)
    roles = naming.assign_roles(arrays.names, (), lambda _: True, name)
    if not roles.rest and roles.labels is None:
        raise UsageError(f"{name}: holds no arrays; {naming.savez_hint()} makes a file that does")
    if naming.LOGS in arrays.names:  # its labels may be in their rows
        return
    if _has_text_labels(arrays, roles) or may_hold_truth(arrays, roles.labels):
        return
    labels, unlabelled = read_class_labels(arrays, roles, ModelTensors(()), name)
    if need_labels:
        _require_labels(None if labels is None else labels.classes, name, unlabelled)


def prefetch_sampled_rows(file: ExcerptReader, name: str, rows: int) -> None:
    """Read the `rows` samples that subsampling would pick, so that a file excerpt holds them.

    Raises:
        UsageError: see `check_file`.
    """
    # The model decides how a sound file is cut.
    if file.size <= READ_WHOLE or is_sound(file_types.read_start(file)):
        file.read_at_offsets([0], min(file.size, _MAX_BYTES // 2))
    file.seek(0)
    arrays = open_arrays(file, name, _line_limit(file, rows))
    roles = naming.assign_roles(arrays.names, (), lambda _: True, name)
    for array in filter(None, (*roles.rest, roles.groups)):
        try:
            count = next(iter(arrays.head(array).shape), 0)
            if count <= rows or {naming.PICTURES, naming.LOGS} & set(arrays.names):
                arrays.get(array)
                continue
            picked = SubsampledArrays(arrays, file, [array], roles.labels, count, rows)
            picked.get(array)
            if roles.labels is not None:
                picked.get(roles.labels)
        except UsageError:  # this array may not be needed
            continue
    if not (_has_text_labels(arrays, roles, rows) or may_hold_truth(arrays, roles.labels)):
        read_class_labels(arrays, roles, ModelTensors(()), name, rows)


def _has_text_labels(arrays: Arrays, roles: naming.ArrayRoles, rows: int | None = None) -> bool:
    """Return whether a file's labels are strings, which can only be checked against a model."""
    array = None if roles.labels is None else arrays.get(roles.labels, rows)
    return array is not None and is_text(array)


def _fits(arrays: Arrays, array: str, spec: TensorSpec) -> bool:
    """Return whether an array has the shape of samples for `spec`."""
    try:
        head = arrays.head(array)
        layout_of(head.shape, spec.shape)
    except (UsageError, LayoutMismatch):
        return False
    return head.dtype.kind in "biuf"


def _checked_layout(
    head: ArrayHeader, array: str, spec: TensorSpec, specs: Sequence[TensorSpec], name: str
) -> ArrayLayout:
    """Return how samples lie in an input's array, after checking its type and shape."""
    numbers.check_numeric(head.dtype, spec, array, name)
    if head.shape and head.shape[0] == 0:
        return ArrayLayout(0, head.shape[1:])
    try:
        return layout_of(head.shape, spec.shape)
    except LayoutMismatch as error:
        problem = f"{name}: {_describe_mismatch(head.shape, spec, alone=len(specs) == 1)}"
        if error.order is not None:
            raise UsageError(
                f"{problem}: its axes fit in more than one order; if {reorder_code(error.order)} "
                "is the right one, give that"
            ) from None
        if prod(head.shape[:-1]) == spec.size:  # MATLAB's order
            moved = "x.T" if len(head.shape) == 2 else "np.moveaxis(x, -1, 0)"
            problem += f"; if samples lie along the last axis, give {moved}"
            raise UsageError(problem) from None
        raise UsageError(f"{problem}; give one sample per row") from None


def _describe_mismatch(shape: tuple[int, ...], spec: TensorSpec, *, alone: bool) -> str:
    """Say that an array of this `shape` holds no samples for `spec`, which may be `alone`."""
    if alone and len(shape) in (1, 2) and spec.size in spec.shape:  # rows, for a vector
        values = "1 value" if shape[-1] == 1 else f"{shape[-1]:,} values"
        return f"a sample has {values}, but the model takes {spec.size:,}"
    of_input = "" if column_names.split_name(spec) else f" of '{spec.name}'"
    return f"a sample{of_input} has shape {shape[1:]}, the input {format_shape(spec.shape)}"


def _unread_array_remarks(
    arrays: Arrays, roles: naming.ArrayRoles, tensors: ModelTensors, unlabelled: str
) -> list[str]:
    """Return a remark about the parts of the file that were not read."""
    if unlabelled:
        return [f"no accuracy: {unlabelled}"]
    metadata_names = (
        naming.FILES,
        *([naming.RESOLUTION] if _read_resolution(arrays, tensors) else []),
    )
    rest = [name for name in roles.rest if name not in metadata_names]
    if read_class_names(arrays, roles) is not None:
        rest.remove(naming.CLASS_NAMES)
    return [f"not read: {join_names(rest)}"] if rest else []


def _is_declared_quantised(arrays: Arrays, tensors: ModelTensors, name: str) -> bool | None:
    """Return whether the user or the file says that integers are quantised already; None if
    unknown.
    """
    declared = tensors.quantised
    flag_name = naming.find_quantised_flag(arrays.names)
    if declared is None and flag_name is not None:
        flag = arrays.get(flag_name)
        if flag is None or flag.size != 1 or flag.dtype.kind not in "biu":
            raise UsageError(f"{name}: '{flag_name}' must be True or False")
        declared = bool(flag.flat[0])
    if declared and all(
        spec.quantization is None and spec.dtype.startswith("float") for spec in tensors.inputs
    ):
        raise UsageError(
            f"{name}: is marked as quantised, but the model's input is {tensors.inputs[0].dtype}: "
            "give real numbers, and do not mark them as quantised"
        )
    return declared


def _are_real_values(
    rows: Array, spec: TensorSpec, tensors: ModelTensors, declared: bool | None
) -> tuple[bool, str]:
    """Decide whether samples are real values or already quantised; also return any warning.

    `declared` is the result of `_is_declared_quantised`. `tensors.beside_float` means that the
    model was quantised here from a float one, so its user is likely to give real values.
    """
    if spec.quantization is None:
        return True, ""
    if declared is not None:
        return not declared, ""
    if tensors.front_end is not None and spec is tensors.inputs[0]:
        are_counts, remark = are_raw_counts(rows, tensors.front_end)
        return not are_counts, remark
    if rows.dtype != np.dtype(spec.dtype.value):
        return True, ""
    real = numbers.are_unquantised_integers(rows, spec, beside_float=tensors.beside_float)
    if tensors.beside_float and not real:
        return False, (
            f"is {rows.dtype} beyond what the input was calibrated with, and was treated as "
            "already quantised. To be explicit, save quantised=True or False in the same file"
        )
    return real, ""
