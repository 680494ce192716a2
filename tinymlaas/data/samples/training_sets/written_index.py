"""Writes the index of a data set that has been read, for the user to check and correct."""

from __future__ import annotations

from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.index_files import IndexRow, format_index
from tinymlaas.data.samples.training_sets.recording_order import split_numbers
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet


def write_index(data: DataSet) -> bytes:
    """Return the index of `data` as a CSV file, sorted by file. Removed copies are marked."""
    recordings = {(row.file, row.take): x for x in data.recordings for row in x.index_rows[:1]}
    files = {row.file for row in data.index}
    rows = list[IndexRow]()
    for row in sorted(data.index, key=lambda row: split_numbers(row.file)):
        recording = recordings.get((row.file, row.take))
        if not row.is_used:
            rows.append(row._replace(is_copy=False))
        elif recording is None:
            rows.append(row._replace(is_copy=True))
        else:
            # A folder's name is no class if other logs have a column of labels without it.
            has_label = recording.labels is not None or data.has_values
            # A recording without a group is in that of its folder, or is one of its own.
            is_own_group = recording.group in files or str(recording.group).endswith(f"/{row.file}")
            group = row.group or (None if is_own_group else recording.group)
            label = row.label if has_label else None
            rows.append(row._replace(label=label, group=group, is_copy=False))
    is_audio = file_types.SOUND.has_suffix(data.recordings[0].file)
    return format_index(rows, data.sensors, in_seconds=is_audio)
