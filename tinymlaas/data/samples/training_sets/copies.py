"""Keeps each reading of a data set only once, so that no split can put it on both sides.

People leave trimmed, combined and shuffled copies beside their raw files. To put all files that
share readings into one group would not do: a combined file would join every file to every other.

A "run" is a short sequence of readings that is varied enough to be unique; see `shared_runs`. Its
"owner" is the recording that keeps it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.groups import find_stretches
from tinymlaas.data.samples.training_sets.recording_reader import Recording
from tinymlaas.data.samples.training_sets.shared_runs import Runs, find_runs, hash_rows
from tinymlaas.data.samples.training_sets.whole_data_set import UNLABELLED, DataSet
from tinymlaas.models.arrays import Array, take_rows

MIN_DISTINCT_SHARE = 0.9
"""Equal rows of a table count as copies only if at least this share of its rows is distinct."""
_NO_OWNER = -1
_MIN_SHARED_READINGS = 16  # a sensor's buffer may repeat a few at the start of the next take
# A copied file with no more than this many readings of its own is dropped whole.
_MAX_REMNANT_READINGS = 8
# A shuffled copy has more than this share of its rows in other files too.
_MIN_SHUFFLED_SHARE = 0.9
_MAJORITY_SHARE = 0.6
_MIN_SAME_TAKE_SHARE = 0.2  # of the readings; less may be a chime with which every take begins
# A passage in so many files of a split is a chime or the like, and makes no copies of them.
_MIN_CHIME_FILES = 5
# A file counts as a shuffled copy only if less than this share of its mixed-up rows is known too.
_MAX_CHANCE_HITS = 0.3
_MAX_SHUFFLED_ROWS = 1 << 24


@dataclass
class _UniqueReadings:
    """What is `kept` of the recordings, the files of the `copies`, and what these repeat."""

    kept: list[Recording] = field(default_factory=list)
    copies: set[str] = field(default_factory=set)
    originals: set[str] = field(default_factory=set)
    copies_of_test: set[str] = field(default_factory=set)


def remove_copies(data: DataSet) -> DataSet:
    """Return `data` without the readings that repeat others, with notes that name the files.

    The user's test split keeps its readings. Training then loses them, unless that would cost a
    class half of its own. A note that stops then says so.

    Raises:
        UsageError: all classes are copies of one.
    """
    if max(len(recording.readings) for recording in data.recordings) == 1:  # the rows of a table
        return data
    runs = find_runs([_get_original(recording) for recording in data.recordings])
    unique = _cut_out_repeats(data, runs, across_splits=False)
    notes = list[str]()
    if len({recording.is_for_testing for recording in data.recordings}) > 1:
        strict = _cut_out_repeats(data, runs, across_splits=True)
        files = join_names(sorted(strict.copies_of_test))
        remaining_counts = _count_training_readings(strict.kept)
        if any(
            2 * remaining_counts[x] < count
            for x, count in _count_training_readings(unique.kept).items()
        ):
            data = replace(data, test_overlap="kept")
            notes.append(Code.TEST_OVERLAPS_TRAINING(example=f", as in {files}"))
        elif strict.copies_of_test:
            data = replace(data, test_overlap="removed")
            notes.append(Code.TEST_COPIES_LEFT_OUT(files=files))
            unique = strict
    _drop_shuffled_files(unique)
    if unique.copies:
        copies = join_names(sorted(unique.copies))
        originals = join_names(sorted(unique.originals))
        notes.append(Code.COPIES_LEFT_OUT(copies=copies, originals=originals))
    if not notes:
        return data
    cleaned = replace(
        with_recordings(data, unique.kept),
        groups_are_takes=not data.has_named_groups,
        notes=(*notes, *data.notes),
    )
    if len(cleaned.classes) < 2 <= len(data.classes):
        raise UsageError(
            f"the classes {join_names(data.classes)} have the same readings, as in "
            f"{min(unique.copies)}, so they seem to be copies of one data set. Give only one of "
            "these folders, or name the real classes with --file-pattern"
        )
    return cleaned


def ignore_split(data: DataSet) -> DataSet:
    """Return `data` with all recordings for training. A table loses its test's copied rows."""
    copies = {*map(id, list_copied_test_rows(data))}
    recordings = [replace(x, split="") for x in data.recordings if id(x) not in copies]
    notes = [Code.DUPLICATES_LEFT_OUT(count=len(copies))] if copies else []
    return replace(data, recordings=recordings, notes=(*data.notes, *notes))


def list_copied_test_rows(data: DataSet) -> list[Recording]:
    """Return the rows of a table's test split that repeat rows for training.

    If those repeat each other too, as ratings do, equal rows are no copies.
    """
    test = [row for row in data.recordings if data.is_table and row.is_for_testing]
    if not test:
        return []
    training = [row.readings.tobytes() for row in data.recordings if not row.is_for_testing]
    distinct_rows = set(training)
    if len(distinct_rows) < MIN_DISTINCT_SHARE * len(training):
        return []
    return [row for row in test if row.readings.tobytes() in distinct_rows]


def _get_original(recording: Recording) -> Array:
    return recording.readings if recording.original is None else recording.original


def list_classes(recording: Recording) -> set[int]:
    """Return the numbers of the classes that occur in a recording."""
    if (labels := recording.labels) is None:
        return set()
    # A stride of 0 means that one label was broadcast to all readings.
    return set(np.unique(labels if labels.strides[0] else labels[:1]).tolist()) - {UNLABELLED}


def _count_training_readings(recordings: Sequence[Recording]) -> Counter[int]:
    counts = Counter[int]()
    for recording in recordings:
        if not recording.is_for_testing:
            counts.update(
                dict.fromkeys(list_classes(recording) or [UNLABELLED], len(recording.readings))
            )
    return counts


def _cut_out_repeats(
    data: DataSet, runs: Sequence[Runs] | None, *, across_splits: bool
) -> _UniqueReadings:
    """Give each run to the first recording that has it, and cut it out of the later ones.

    `runs` has those of each recording, or is None if none repeats. With `across_splits`, training
    also loses what the test split has.
    """
    recordings = list(data.recordings)
    if runs is None:
        return _UniqueReadings(recordings)
    run_count = 1 + max(int(recording_runs.ids.max(initial=0)) for recording_runs in runs)
    has_groups = data.has_named_groups
    series = _number_series(recordings, runs, has_groups=has_groups)
    is_test = np.array([candidate.is_for_testing for candidate in recordings])
    usual_length = np.median([len(_get_original(candidate)) for candidate in recordings])
    # The recording that owns each run: row 0 is for training, and row 1 for the test. With
    # `across_splits`, all recordings use row 1.
    owners = np.full((2, run_count), _NO_OWNER)
    file_counts = _count_files(recordings, runs, run_count)
    parts = [[original] for original in recordings]
    unique = _UniqueReadings()
    # A recording that shares too little with earlier ones is kept whole. Any other is a copy, and
    # keeps only its large stretches that nobody else has. Windows of one series may overlap.
    for index in _rank_owners(recordings, runs, run_count):
        recording = recordings[index]
        own_runs = runs[index]
        owner = owners[int(is_test[index] or across_splits)]
        earlier_owners = owner[own_runs.ids]
        is_seen = (earlier_owners != _NO_OWNER) & (series[earlier_owners] != series[index])
        is_shared = _mark_readings(own_runs, is_seen, len(_get_original(recording)))
        shared_count = np.count_nonzero(is_shared)
        if shared_count < min(_MIN_SHARED_READINGS, _MAJORITY_SHARE * len(is_shared)):
            owner[own_runs.ids[~is_seen]] = index
            continue
        partners = _sort_distinct(earlier_owners[is_seen])
        if is_test[partners].any() and not is_test[index]:
            unique.copies_of_test.add(recording.file)
        else:
            unique.copies.add(recording.file)
            unique.originals.update(recordings[partner].file for partner in partners)
            if not has_groups and len(partners) == 1 and is_shared.mean() >= _MIN_SAME_TAKE_SHARE:
                recordings[index] = replace(recording, group=recordings[partners[0]].group)
        parts[index] = []
        holder_counts = file_counts[int(is_test[index])]
        has_chime = np.median(holder_counts[own_runs.ids[is_seen]]) >= _MIN_CHIME_FILES
        for first, end in [] if recording.is_window else find_stretches(is_shared, len(is_shared)):
            inside = own_runs.ids[slice(*own_runs.starts.searchsorted([first, end]))]
            # What is left around a trimmed copy is no take of its own.
            is_large = (
                len(inside) > _MAJORITY_SHARE * len(own_runs.ids) or end - first >= 2 * usual_length
            )
            is_own = has_chime and 2 * np.count_nonzero(holder_counts[inside] == 1) > len(inside)
            if len(inside) and (is_large or is_own) and not is_shared[first]:
                owner[inside] = index
                parts[index].append(_cut(recordings[index], first, end))
    unique.kept = [part for own_parts in parts for part in own_parts]
    _drop_remnants(unique)
    return unique


def _count_files(recordings: Sequence[Recording], runs: Sequence[Runs], run_count: int) -> Array:
    """Return how many files have each run: row 0 is for training, and row 1 for the test."""
    ids = defaultdict[tuple[bool, str], list[Array]](list)
    for recording, recording_runs in zip(recordings, runs, strict=True):
        ids[recording.is_for_testing, recording.file].append(recording_runs.ids)
    counts = np.zeros((2, run_count), np.int32)
    for (is_test, _), file_ids in ids.items():
        counts[int(is_test), np.concatenate(file_ids)] += 1  # once, however often an id occurs
    return counts


def _drop_remnants(unique: _UniqueReadings) -> None:
    """Drop the copied files of which only a few readings are left.

    A cut line or an aborted take is too short to be recognised. It would make each copy a group.
    """
    remaining_counts = Counter[str]()
    for recording in unique.kept:
        remaining_counts[recording.file] += len(_get_original(recording))
    remnants = {file for file in unique.copies if remaining_counts[file] <= _MAX_REMNANT_READINGS}
    unique.kept = [part for part in unique.kept if part.file not in remnants]


def _mark_readings(runs: Runs, is_selected: Array, length: int) -> Array:
    """Mark the readings that lie in a run for which `is_selected` holds."""
    if not is_selected.any():
        return np.zeros(length, bool)
    # With +1 at each start and -1 at each end, the running sum counts the runs over each reading.
    depth = np.zeros(length + 1, np.int16)
    np.add.at(depth, runs.starts[is_selected], np.int16(1))
    np.subtract.at(depth, runs.ends[is_selected], np.int16(1))
    return depth[:-1].cumsum(dtype=np.int16) > 0


def _cut(recording: Recording, first: int, end: int) -> Recording:
    """Return the part from `first` to `end`, which count the readings before any resampling."""
    ratio = len(recording.readings) / len(_get_original(recording))
    rows = slice(int(first * ratio), int(np.ceil(end * ratio)))
    return replace(
        recording,
        readings=recording.readings[rows],
        labels=take_rows(recording.labels, rows),
        values=take_rows(recording.values, rows),
        original=take_rows(recording.original, slice(first, end)),
    )


def _number_series(
    recordings: Sequence[Recording], runs: Sequence[Runs], *, has_groups: bool
) -> Array:
    """Give one number to the windows that may overlap, since the split keeps them together.

    Those are the windows of one named group, or else windows that mostly overlap their neighbour.
    """
    series = np.arange(len(recordings))
    blocks = defaultdict[tuple[str, str | None, str], list[int]](list)
    for index, recording in enumerate(recordings):
        if recording.is_window:
            blocks[recording.file, recording.group, recording.split].append(index)
    for block in blocks.values():
        if has_groups:
            series[block] = block[0]
            continue
        links = [(a, b) for a, b in pairwise(block) if np.isin(runs[b].ids, runs[a].ids).any()]
        for earlier, later in links if 2 * len(links) > len(block) else ():
            series[later] = series[earlier]
    return series


def _rank_owners(
    recordings: Sequence[Recording], runs: Sequence[Runs], run_count: int
) -> list[int]:
    """Order the recordings by who should keep a shared run: a raw file before its trimmed copy.

    A file that combines others comes after these, as it has lost their names and their borders.
    """
    sizes = Counter[str]()
    ids = defaultdict[str, list[Array]](list)
    classes = defaultdict[str, frozenset[int]](frozenset)
    for recording, recording_runs in zip(recordings, runs, strict=True):
        sizes[recording.file] += len(_get_original(recording))
        ids[recording.file].append(recording_runs.ids)
        classes[recording.file] |= list_classes(recording)
    files = sorted(sizes, key=lambda file: (sizes[file], file))
    files_of_class = Counter(classes.values())
    # A file combines others if smaller files of several classes hold its runs, or most files of
    # its own class do.
    smallest_holder = np.full(run_count, _NO_OWNER)
    combined = set()
    for number, file in enumerate(files):
        own_ids = np.concatenate(ids[file])
        holders = smallest_holder[own_ids]
        is_held = holders != _NO_OWNER
        smallest_holder[own_ids[~is_held]] = number
        sources = [classes[files[holder]] for holder in _sort_distinct(holders[is_held])]
        is_whole_class = len(sources) > max(_MAJORITY_SHARE * files_of_class[classes[file]], 1)
        if len(set(sources)) > 1 or (is_whole_class and is_held.mean() > _MAJORITY_SHARE):
            combined.add(file)

    # First come test files, then labelled ones, those that combine no others, and the larger.
    def rank(index: int) -> tuple[bool, bool, bool, int, int, str, int]:
        candidate = recordings[index]
        return (
            not candidate.is_for_testing,
            not classes[candidate.file],
            candidate.file in combined,
            -sizes[candidate.file],
            len(candidate.file),  # "1.csv" before "1 (copy).csv"
            candidate.file,
            -len(candidate.readings),
        )

    return sorted(range(len(recordings)), key=rank)


def _drop_shuffled_files(unique: _UniqueReadings) -> None:
    """Drop each file for training whose single rows are those of other files, in another order."""
    files = defaultdict[str, list[Recording]](list)
    for recording in unique.kept:
        if not recording.is_for_testing:
            files[recording.file].append(recording)
    row_count = sum(len(part.readings) for part in unique.kept)
    if len(files) < 2 or unique.kept[0].readings.shape[1] < 2 or row_count > _MAX_SHUFFLED_ROWS:
        return
    hashes = {
        file: _sort_distinct(hash_rows(_join(file_recordings)))
        for file, file_recordings in files.items()
    }
    distinct_hashes, counts = np.unique(np.concatenate([*hashes.values()]), return_counts=True)
    if counts.max() < 2:
        return

    def is_repeated(file: str) -> bool:
        """Return whether a file's rows are mostly distinct, and nearly all in other files too."""
        is_elsewhere = counts[distinct_hashes.searchsorted(hashes[file])] > 1
        is_varied = len(is_elsewhere) > _MAJORITY_SHARE * sum(
            len(_get_original(x)) for x in files[file]
        )
        return (
            is_varied
            and len(is_elsewhere) >= _MIN_SHARED_READINGS
            and is_elsewhere.mean() > _MIN_SHUFFLED_SHARE
        )

    dropped = set()
    for file in sorted(
        filter(is_repeated, files), key=lambda x: _measure_disorder(files[x]), reverse=True
    ):
        # A coarse sensor repeats rows by chance. It then also has the rows that are mixed from two.
        mixed = _join(files[file])
        mixed[:, ::2] = np.roll(mixed[:, ::2], 1, axis=0)
        control = hash_rows(mixed)
        hits = (
            distinct_hashes[
                distinct_hashes.searchsorted(control).clip(max=len(distinct_hashes) - 1)
            ]
            == control
        )
        if hits.mean() < _MAX_CHANCE_HITS and is_repeated(file):
            counts[distinct_hashes.searchsorted(hashes[file])] -= 1
            dropped.add(file)
    if not dropped:
        return
    is_copied = np.zeros(len(distinct_hashes), bool)
    for file in dropped:
        is_copied[distinct_hashes.searchsorted(hashes.pop(file))] = True
    unique.copies |= dropped
    unique.originals.update(
        x
        for x, file_hashes in hashes.items()
        if is_copied[distinct_hashes.searchsorted(file_hashes)].any()
    )
    unique.kept = [x for x in unique.kept if x.file not in dropped or x.is_for_testing]


def _sort_distinct(numbers: Array) -> Array:
    """Return what `np.unique` does, which takes several times as long for integers."""
    ranked = np.sort(numbers)
    return np.concatenate([ranked[:1], ranked[1:][ranked[1:] != ranked[:-1]]])


def _join(recordings: Sequence[Recording]) -> Array:
    return np.concatenate([_get_original(recording) for recording in recordings], dtype=np.float32)


def _measure_disorder(recordings: Sequence[Recording]) -> tuple[int, float]:
    """Return how often a file's label changes, and its mean step as a share of its spread."""
    changes = sum(np.count_nonzero(np.diff(x.labels)) for x in recordings if x.labels is not None)
    rows = _join(recordings)
    return int(changes), float(np.abs(np.diff(rows, axis=0)).mean() / rows.std(axis=0).mean())


def with_recordings(data: DataSet, recordings: Sequence[Recording]) -> DataSet:
    """Return `data` with these `recordings`, and only their classes and groups."""
    present = sorted({number for recording in recordings for number in list_classes(recording)})
    classes = tuple(data.classes[number] for number in present)
    if classes != data.classes:
        # The extra last entry is the one that the index `UNLABELLED`, -1, selects.
        numbers = np.full(len(data.classes) + 1, UNLABELLED, np.int32)
        numbers[present] = range(len(present))
        recordings = [
            replace(x, labels=None if x.labels is None else numbers[x.labels], classes=classes)
            for x in recordings
        ]
    groups = tuple(dict.fromkeys(str(recording.group) for recording in recordings))
    return replace(data, recordings=recordings, classes=classes, groups=groups)
