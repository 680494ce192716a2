"""Packs a data set into the one file that a job trains on, and unpacks it.

    a line that names the format | a line of JSON | three arrays in NumPy's format

The arrays are a row for each recording, all readings, and the labels of those recordings in which
they change. A regression has a fourth, with the value of each reading.
Last lines may give facts on the groups, the test, what was left out, and joined sensors.
The same data set always gives the same bytes.
"""

from __future__ import annotations

import io
import json
from typing import Any

import numpy as np
from pydantic import TypeAdapter

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.data.samples import DataSet, Recording
from tinymlaas.models.arrays import Array

_MAGIC = b"tinymlaas recordings 1\n"
_LAST_LINES = {
    b"stated groups\n": ("has_stated_groups", True),
    b"groups are takes\n": ("groups_are_takes", True),
    b"test overlap removed\n": ("test_overlap", "removed"),
    b"test overlap kept\n": ("test_overlap", "kept"),
}
_LEFT_OUT = b"left out "  # begins a last line of JSON
_SENSORS = b"sensors "  # the same
# Stored in place of a recording's class: it has no label, or its labels are in the third array.
_NO_LABEL = -2
_LABEL_PER_STEP = -3
_CHUNK_ROWS = 1 << 16


def pack_data_set(data: DataSet) -> bytes:
    """Serialise a data set for a training job. Readings are stored as int16 if that is exact."""
    names: dict[str, int] = {}
    rows = []
    changing_labels = [np.zeros(0, np.int32)]
    for recording in data.recordings:
        label = _NO_LABEL if recording.labels is None else int(recording.labels[0])
        # A stride of 0 means that one label was broadcast to all readings.
        if (
            recording.labels is not None
            and recording.labels.strides[0]
            and (recording.labels != label).any()
        ):
            label = _LABEL_PER_STEP
            changing_labels.append(recording.labels.astype(np.int32))
        name_indices = (
            names.setdefault(x, len(names))
            for x in (recording.file, recording.group or "", recording.split)
        )
        # The row ends with the file, the group and the split, as indices into `names`.
        rows.append((len(recording.readings), label, recording.is_window, *name_indices))
    readings = np.concatenate([take.readings for take in data.recordings], dtype=np.float32)
    counts = _to_counts(readings, data.resolution) if data.resolution else None
    header_fields = ("classes", "groups", "rate", "axes", "is_audio", "resolution")
    header = {name: getattr(data, name) for name in header_fields} | {"names": [*names]}
    header |= {name: True for name in ("is_table", "has_values") if getattr(data, name)}
    file = io.BytesIO()
    file.write(_MAGIC + json.dumps(header).encode() + b"\n")
    stored = readings if counts is None else counts
    for array in (np.array(rows, np.int32), stored, np.concatenate(changing_labels)):
        np.save(file, array)
    if values := [take.values for take in data.recordings if take.values is not None]:
        np.save(file, np.concatenate(values, dtype=np.float32))
    file.writelines(line for line, (name, x) in _LAST_LINES.items() if getattr(data, name) == x)
    if data.left_out:
        file.write(_LEFT_OUT + data.left_out.model_dump_json().encode() + b"\n")
    if sensors := {name: data.sensors[name] for name in names if name in data.sensors}:
        file.write(_SENSORS + json.dumps(sensors).encode() + b"\n")
    return file.getvalue()


def _to_counts(readings: Array, step: float) -> Array | None:
    """Return `readings` as multiples of `step` in 16 bits, or None if that would change one."""
    counts = np.empty(readings.shape, np.int16)
    for first in range(0, len(readings), _CHUNK_ROWS):
        rows = slice(first, first + _CHUNK_ROWS)
        counts[rows] = np.rint(readings[rows].astype(np.float64) / step).clip(-32768, 32767)
        if not np.array_equal(counts[rows] * np.float32(step), readings[rows]):
            return None
    return counts


def unpack_data_set(packed: bytes) -> DataSet:
    """Return the data set in the file `packed`.

    Raises:
        UsageError: it is another file, or damaged.
    """
    file = io.BytesIO(packed)
    try:
        if file.read(len(_MAGIC)) == _MAGIC:
            return _read(file)
    except (ValueError, KeyError, IndexError, TypeError, AttributeError, EOFError, MemoryError):
        pass
    raise UsageError("the job's file holds no recordings: send them with 'tinymlaas train'")


def _read(file: io.BytesIO) -> DataSet:
    """Read what `pack_data_set` has written after the first line."""
    header = json.loads(file.readline())
    rows, readings, changing_labels = (np.lib.format.read_array(file) for _ in range(3))  # type: ignore[no-untyped-call, unused-ignore]
    names = header.pop("names")
    values = np.load(file).reshape(len(readings)) if header.pop("has_values", False) else None
    if readings.dtype == np.int16:
        readings = readings * np.float32(header["resolution"])
    if readings.ndim != 2 or rows[:, 0].min() < 1 or rows[:, 0].sum() != len(readings):
        raise ValueError("the recordings are not as long as stated")
    facts: dict[str, Any] = {
        name: tuple(x) if isinstance(x, list) else x for name, x in header.items()
    }
    recordings = []
    next_reading = 0
    next_label = 0
    for length, label, is_window, *name_indices in rows.tolist():
        labels: Array | None = np.broadcast_to(np.int32(label), length)
        if label == _LABEL_PER_STEP:
            labels = changing_labels[next_label : next_label + length]
            next_label = next_label + length
        name, group, split = (names[name_index] for name_index in name_indices)
        truth = None if values is None else values[next_reading : next_reading + length]
        own_readings = readings[next_reading : next_reading + length]
        next_reading = next_reading + length
        labels = None if label == _NO_LABEL else labels
        recordings.append(
            Recording(
                name,
                own_readings,
                labels,
                facts["classes"],
                group,
                bool(is_window),
                split,
                values=truth,
            )
        )
    for line in file:
        if line.startswith(_LEFT_OUT):
            facts["left_out"] = LeftOut.model_validate_json(line.removeprefix(_LEFT_OUT))
        elif line.startswith(_SENSORS):
            sensors = TypeAdapter(dict[str, dict[str, str]])
            facts["sensors"] = sensors.validate_json(line.removeprefix(_SENSORS))
        elif line in _LAST_LINES:
            facts.update([_LAST_LINES[line]])
    return DataSet(recordings, **facts)
