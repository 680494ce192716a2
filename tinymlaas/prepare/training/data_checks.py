"""Splits recordings for training and testing, and names what would make the figures misleading.

The split is made before any window is cut, and no window reaches from one recording into another.
So windows that overlap are always on the same side.

A *group* is the person, machine or file that a recording is from. The recordings of a group are
alike, so a test is fair only if it holds out whole groups. A data set `has_values` if it is for a
regression. A *near copy* was made from another recording by a small change, as in augmentation.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import MAX_COLUMNS
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.module.training_report import ANOMALY_CLASS, NORMAL_CLASS
from tinymlaas.contract.text import respell
from tinymlaas.data.evaluate.runs import count_overlapping_windows, find_correlated_runs
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples import (
    MIN_DISTINCT_SHARE,
    MIN_READINGS,
    UNLABELLED,
    DataSet,
    Recording,
    list_copied_test_rows,
    suggest_option,
)
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression.splitting import LabelledFile, hash_samples, hold_out_groups
from tinymlaas.prepare.training.copy_families import drop_copies_of_test, group_near_copies
from tinymlaas.prepare.training.folds import make_folds
from tinymlaas.prepare.training.levels import describe_telling_levels
from tinymlaas.prepare.training.request import TrainingRequest

MAX_AXES = 64
MAX_CLASSES = 256
_NORMAL = 0  # the class that an anomaly detector learns
_MIN_RECORDINGS = 5  # of a class; fewer get a warning
# The signal of a class with one source is cut into up to this many pieces, which count as groups.
_PIECES = 4
_MIN_PIECE_READINGS = 64
_MIN_PIECE_SECONDS = 1.0
_TEST_SHARE = 0.25
_MIN_UNCUT_SHARE = 0.8  # of the recordings, for a data set to count as clips
_MAX_PIECE_SHARE = 0.8  # of a class's readings; a longer recording is cut
# With fewer groups in a class, or rows in a table's class, a quarter is too small a test.
_MANY_GROUPS = 40
_MANY_ROWS = 1000
_MIN_DISTINCT_ROWS = 100  # with fewer, rows are equal by chance
_TABLE_PIECES = 16  # as `_PIECES`, for a table whose neighbouring rows are alike
_TEST_FOLDS = 4
# When the test's groups are drawn, each class's recordings are repeated to about this many.
_SAMPLES_PER_CLASS = 64
_MAX_COMPARED_WINDOWS = 1000  # to see whether neighbours are alike


@dataclass(frozen=True)
class TrainTestSplit:
    """A data set split for training and testing. Each recording has one class and a group.

    Attributes:
        training: The recordings to train on.
        test: The held-out recordings.
        is_detector: Whether the model is an anomaly detector. Class 0 is then the normal class, and
            class 1 has all others.
        are_clips: Whether nearly all training recordings are whole, and not cut from longer ones.
        notes: Remarks for the user.
        pooled: The recordings of `training` and `test` together, without a detector's anomalies.
            They are set if `test` is so small that cross-validation should replace it; see
            `split_into_folds`. For ``--stream`` they are set at any size, and the caller decides.
            They are never set if the user gave a test split.
        hides_lengths: How recordings shorter than the window are padded. If true, all classes get
            equally much padding, so that it does not reveal the class. If false, each recording
            stays whole, within a simulated idle signal. `windows.choose_padding` sets it.
        event_length: The window's length in readings, if it must hold whole events such as
            gestures. `windows.choose_padding` sets it.
        by_time: Whether successive recordings are held out together, as no groups are named.
    """

    training: DataSet
    test: DataSet
    is_detector: bool
    are_clips: bool
    notes: tuple[str, ...]
    pooled: Sequence[Recording] = ()
    hides_lengths: bool = True
    event_length: int | None = None
    by_time: bool = False


@dataclass(frozen=True)
class _UserSplit:
    """The cleaned recordings, as the user has split them; `test` is empty without such a split.

    A detector's `anomalies` are in neither `training` nor `test`.
    """

    training: list[Recording]
    test: list[Recording]
    anomalies: list[Recording]
    classes: tuple[str, ...]
    is_detector: bool


def split_recordings(request: TrainingRequest, *, has_groups: bool = True) -> TrainTestSplit:
    """Clean the request's recordings, and split them into a training set and a test set.

    Recordings are cut where their label changes, duplicates are dropped, and near copies stay on
    one side. The user's test split is used, or else about a quarter is held out, in whole groups
    (people or machines). Without named groups, that is the latest quarter of each class. A caller
    that has made up groups of its own says so with `has_groups`. The result's notes warn of data
    that makes the test misleading.

    Raises:
        UsageError: nothing can be learnt from the recordings, or the test is known to leak.
    """
    data = request.data
    notes = list[str]()
    _check_task(request)
    _check_user_test(data)
    user_split = _clean_recordings(request, notes)
    has_groups = has_groups and replace(data, recordings=user_split.training).has_named_groups
    # The rows of a table, and a regression's files, are often sorted by their values.
    by_time = not (data.is_table or data.has_values or has_groups)

    # Use the user's test split, or else regroup the recordings and hold some groups out.
    pooled = list[Recording]()
    window = data.row_window
    if user_split.test:
        test = user_split.test
        training = drop_copies_of_test(user_split.training, test, user_split.classes, notes, window)
        notes += _describe_shared_groups(training, test)
        # This only serves the choice among models, so it needs no note.
        training = group_near_copies(
            _divide_single_groups(training, data)[0],
            user_split.classes,
            [],
            may_leak=True,
            window=window,
        )
    else:
        regrouped, correlated_classes = _divide_single_groups(user_split.training, data)
        notes += _describe_correlated_classes(
            correlated_classes, user_split.classes, regrouped, data
        )
        regrouped = group_near_copies(
            regrouped, user_split.classes, notes, may_leak=request.may_leak, window=window
        )
        training, test = _hold_out(regrouped, request.seed, by_time=by_time)
        if not test:
            raise _refuse_small_data_set(data)
        if request.stream or _has_few_groups(regrouped, data):
            pooled = regrouped
    notes += _describe_untested_classes(user_split, test, pooled)

    # The search cross-validates within the training set, so a class needs several groups there too.
    regrouped_training, _ = _divide_single_groups(training, data)
    learnt_from = pooled or regrouped_training
    notes += describe_telling_levels(
        learnt_from, np.array([take.class_number for take in learnt_from]), data
    )
    relabelled = replace(data, classes=user_split.classes)
    return TrainTestSplit(
        training=_with_groups(relabelled, regrouped_training),
        test=_with_groups(relabelled, test + user_split.anomalies),
        is_detector=user_split.is_detector,
        are_clips=_are_mostly_uncut(regrouped_training, data.recordings),
        notes=tuple(notes),
        pooled=pooled,
        by_time=by_time,
    )


def _clean_recordings(request: TrainingRequest, notes: list[str]) -> _UserSplit:
    """Cut recordings by label, drop duplicates and number the classes. Appends to `notes`."""
    data = request.data
    stretches = [part for recording in data.recordings for part in _split_by_label(recording, data)]
    if not data.is_table or _are_repeats_rare(stretches):
        stretches = _drop_duplicates(stretches, data.classes, notes)
    for_training = [stretch for stretch in stretches if not stretch.is_for_testing]
    for_test = [stretch for stretch in stretches if stretch.is_for_testing]
    if not for_training:
        raise UsageError(
            f"there is nothing to train on. Give recordings with {MIN_READINGS} or more successive "
            "readings of one class, outside the test split. If each row is a sample, give --table"
        )
    new_numbers, classes, is_detector = _choose_classes(request, for_training, notes)
    training = _renumber_classes(for_training, new_numbers)
    test = _renumber_classes(for_test, new_numbers)
    axes = training[0].readings.shape[1]
    _check_shapes(request, axes, outputs=1 if is_detector else len(classes))

    anomalies = list[Recording]()
    if is_detector:  # it learns only from normal recordings, so any anomaly can test it
        training, training_anomalies = _separate_anomalies(training)
        test, test_anomalies = _separate_anomalies(test)
        anomalies = test_anomalies or training_anomalies
    counts = Counter(take.class_number for take in training + test)
    if few := [classes[label] for label in sorted(counts) if counts[label] < _MIN_RECORDINGS]:
        notes.append(Code.FEW_RECORDINGS(classes=name_list(few), wanted=_MIN_RECORDINGS))
    return _UserSplit(training, test, anomalies, classes, is_detector)


def _renumber_classes(recordings: list[Recording], new_numbers: dict[int, int]) -> list[Recording]:
    """Give each recording its class's new number; drop those whose class has none."""
    with_new_number = (
        recording for recording in recordings if recording.class_number in new_numbers
    )
    return [
        _with_class(recording, new_numbers[recording.class_number]) for recording in with_new_number
    ]


def _separate_anomalies(recordings: list[Recording]) -> tuple[list[Recording], list[Recording]]:
    """Return a detector's normal recordings, and its anomalies."""
    normal = [recording for recording in recordings if recording.class_number == _NORMAL]
    anomalies = [recording for recording in recordings if recording.class_number != _NORMAL]
    return normal, anomalies


def _has_few_groups(recordings: Sequence[Recording], data: DataSet) -> bool:
    groups_per_class = np.median([*_count_groups(recordings).values()])
    return bool(groups_per_class < (_MANY_ROWS if data.is_table else _MANY_GROUPS))


def _are_mostly_uncut(recordings: Sequence[Recording], originals: Sequence[Recording]) -> bool:
    # Relabelling copies a `Recording` but keeps its array of readings. Only a cut makes a new one.
    original_arrays = {id(original.readings) for original in originals}
    uncut_share = np.mean([id(recording.readings) in original_arrays for recording in recordings])
    return bool(uncut_share > _MIN_UNCUT_SHARE)


def _describe_shared_groups(training: list[Recording], test: list[Recording]) -> Iterator[str]:
    if shared := {str(x.group) for x in training} & {str(x.group) for x in test}:
        yield Code.GROUPS_ACROSS_SPLITS(groups=name_list(sorted(shared)))


def _describe_correlated_classes(
    numbers: Sequence[int], classes: Sequence[str], recordings: Sequence[Recording], data: DataSet
) -> Iterator[str]:
    if numbers:
        yield Code.CLASS_FROM_ONE_GROUP(classes=name_list([classes[label] for label in numbers]))
    if len(numbers) > 1 and _has_file_per_class(recordings):
        yield Code.CLASS_PER_FILE(option=suggest_option("{group}", data.sensors.values()))


def _describe_untested_classes(
    user_split: _UserSplit, test: Sequence[Recording], pooled: Sequence[Recording]
) -> Iterator[str]:
    # A fold can test a class only if another group of that class is left to train on.
    tested_in_folds = {label for label, count in _count_groups(pooled).items() if count > 1}
    tested = tested_in_folds | {take.class_number for take in test}
    if untested := sorted({take.class_number for take in user_split.training} - tested):
        yield Code.CLASS_NOT_TESTED(
            classes=name_list([user_split.classes[label] for label in untested])
        )


def find_only_class(data: DataSet, training: Training) -> str | None:
    """Return the one class for whose sake a training gives an anomaly detector, if it does.

    It is "" for recordings without labels.
    """
    if training.normal is not None or training.stream or data.is_table or data.has_values:
        return None
    for_training = (recording for recording in data.recordings if not recording.is_for_testing)
    numbers = {part.class_number for x in for_training for part in _split_by_label(x, data)}
    if len(numbers) != 1:
        return None
    return data.classes[numbers.pop()] if data.classes else ""


def check_is_signal(data: DataSet) -> None:
    """Refuse a table that would be trained as a signal. Packed data lacks the note that tells."""
    if stop := next(filter(Code.LOOKS_LIKE_TABLE.matches, data.notes), None):
        raise UsageError(stop)


def _check_task(request: TrainingRequest) -> None:
    """Refuse conflicting options, a table as a signal, and one with nothing to tell apart."""
    data = request.data
    check_is_signal(data)
    if (data.is_table or data.has_values) and request.normal is not None:
        raise UsageError("--normal does not go with --table or --regression: leave it out")
    if data.is_table and not data.has_values and len(data.classes) < 2:
        raise UsageError(
            "the table has fewer than two classes: name their column with --label-column, "
            "or a column of values to predict with --regression"
        )
    if data.has_values:
        values = np.concatenate([x.values for x in data.recordings if x.values is not None])
        if not np.fmin.reduce(values) < np.fmax.reduce(values):
            raise UsageError("the values to predict are all the same: check --regression's column")


def _check_user_test(data: DataSet) -> None:
    """Refuse a test split that repeats so much of the training data that this cannot spare it."""
    if data.test_overlap == "kept":
        notes = filter(Code.TEST_OVERLAPS_TRAINING.matches, data.notes)  # a worker has none
        raise UsageError(next(notes, Code.TEST_OVERLAPS_TRAINING(example="")))
    if not (copies := list_copied_test_rows(data)):
        return
    training = [row for row in data.recordings if not row.is_for_testing]
    # A large table loses the copied rows from its training. A small one keeps them, since a few may
    # be equal by chance.
    limit = len(training) if _are_repeats_rare(training) else len(data.recordings) - len(training)
    if 2 * len(copies) > limit:
        raise UsageError(Code.TEST_OVERLAPS_TRAINING(example=f", as in {copies[0].file}"))


def split_into_folds(
    parts: TrainTestSplit, seed: int
) -> tuple[TrainTestSplit, list[TrainTestSplit]]:
    """Return a split that trains on all `pooled` recordings, and cross-validation folds.

    Each recording is tested in one fold. A detector's anomalies are distributed among the folds.
    Group numbers are the same in all folds' tests.
    """
    pooled = parts.pooled
    anomalies = [recording for recording in parts.test.recordings if _is_anomaly(recording, parts)]
    everything = _with_groups(parts.test, [*pooled, *anomalies])

    def make_parts(training: Sequence[Recording], test: Sequence[Recording]) -> TrainTestSplit:
        divided, _ = _divide_single_groups(training, everything)
        tested = replace(everything, recordings=test)
        return replace(parts, training=_with_groups(everything, divided), test=tested, pooled=())

    classes = np.array([recording.class_number for recording in pooled])
    groups = _number_groups(recording.group for recording in pooled)
    folds = make_folds(classes, groups, _TEST_FOLDS, seed, by_time=parts.by_time)
    fold_splits = []
    for number, (training_rows, test_rows) in enumerate(folds):
        # The model must know every class that it is tested on.
        tested = test_rows[np.isin(classes[test_rows], classes[training_rows])]
        training = [pooled[index] for index in np.setdiff1d(range(len(pooled)), tested)]
        # Only a classifier's fold can be empty, so no anomalies are lost with it.
        if test := [pooled[index] for index in tested]:
            fold_splits.append(make_parts(training, test + anomalies[number :: len(folds)]))
    return make_parts(pooled, anomalies), fold_splits


def add_test_to_training(parts: TrainTestSplit) -> TrainTestSplit:
    """Return a split that also trains on the held-out recordings, except a detector's anomalies."""
    test_recordings = [
        recording for recording in parts.test.recordings if not _is_anomaly(recording, parts)
    ]
    recordings = [*parts.training.recordings, *test_recordings]
    return replace(parts, training=_with_groups(parts.training, recordings))


def _is_anomaly(recording: Recording, parts: TrainTestSplit) -> bool:
    return parts.is_detector and recording.class_number != _NORMAL


def _count_groups(recordings: Iterable[Recording]) -> Counter[int]:
    """Count, for each class, the groups (people, machines or files) in which it occurs."""
    return Counter(number for number, _ in {(x.class_number, x.group) for x in recordings})


def _split_by_label(recording: Recording, data: DataSet) -> Iterator[Recording]:
    """Cut a recording wherever its label changes, and yield the parts that are long enough.

    A window that the user has cut stays whole. Unlabelled parts of a labelled data set are dropped.
    Raises UsageError for NaN or infinity.
    """
    labels = recording.labels
    count = len(recording.readings)
    if not np.isfinite(recording.readings).all():
        raise UsageError(f"{recording.file}: holds NaN or infinity: fill in its missing values")
    min_readings = 1 if data.is_table else MIN_READINGS
    if labels is None:
        yield from [recording] if count >= min_readings and not data.classes else []
        return
    changes = [] if recording.is_window else (np.flatnonzero(np.diff(labels)) + 1).tolist()
    for start, end in pairwise((0, *changes, count)):
        if end - start >= min_readings and labels[end - 1] != UNLABELLED:
            stretch = (
                replace(recording, readings=recording.readings[start:end]) if changes else recording
            )
            yield _with_class(stretch, int(labels[end - 1]))


def _has_file_per_class(recordings: Sequence[Recording]) -> bool:
    """Return whether each class is exactly one top-level file, like ``walk.csv``, ``run.csv``."""
    files = {x.file for x in recordings}
    classes = {take.class_number for take in recordings}
    pairs = {(recording.file, recording.class_number) for recording in recordings}
    return len(pairs) == len(files) == len(classes) and not any("/" in file for file in files)


def _with_class(recording: Recording, number: int) -> Recording:
    return replace(recording, labels=np.broadcast_to(np.int32(number), len(recording.readings)))


def _with_groups(data: DataSet, recordings: Sequence[Recording]) -> DataSet:
    groups = tuple(dict.fromkeys(recording.group or "" for recording in recordings))
    return replace(data, recordings=recordings, groups=groups)


def _count_distinct(recordings: Iterable[Recording]) -> int:
    return len({recording.readings.tobytes() for recording in recordings})


def _are_repeats_rare(rows: Sequence[Recording]) -> bool:
    """Return whether so few rows of a table are equal that these are probably copies.

    Ratings and flags repeat often, and the model must learn how often each has which label.
    """
    training = [row for row in rows if not row.is_for_testing]
    return _count_distinct(training) >= max(_MIN_DISTINCT_ROWS, MIN_DISTINCT_SHARE * len(training))


def _drop_duplicates(
    recordings: Sequence[Recording], classes: Sequence[str], notes: list[str]
) -> list[Recording]:
    """Remove duplicate recordings. If one copy is in the test split, that copy is kept."""
    digests = [hash_samples([recording.readings[None]])[0] for recording in recordings]
    test_digests = {d for d, x in zip(digests, recordings, strict=True) if x.is_for_testing}
    first_by_digest = dict[str, Recording]()
    copies_of_test = 0
    for digest, take in zip(digests, recordings, strict=True):
        if digest in test_digests and not take.is_for_testing:
            copies_of_test += 1
        else:
            first_by_digest.setdefault(digest, take)
    if copies_of_test:
        notes.append(Code.DUPLICATES_ACROSS_SPLITS(count=copies_of_test))
    if repeats := len(recordings) - len(first_by_digest) - copies_of_test:
        notes.append(Code.DUPLICATES_LEFT_OUT(count=repeats))
    conflicting = set[int]()
    for digest, take in zip(digests, recordings, strict=True):
        if take.class_number != first_by_digest[digest].class_number:
            conflicting |= {take.class_number, first_by_digest[digest].class_number}
    if conflicting:
        names = name_list([classes[label] for label in sorted(conflicting)])
        notes.append(
            f"equal recordings or windows have different labels, among {names}: only one label "
            "of each was kept, so correct the wrong ones"
        )
    return list(first_by_digest.values())


def _choose_classes(
    request: TrainingRequest, training: Sequence[Recording], notes: list[str]
) -> tuple[dict[int, int], tuple[str, ...], bool]:
    """Choose the classes to learn: those in `training`, or "normal" and "anomaly" for a detector.

    Returns a map from old to new class numbers, the new names, and whether it is a detector.

    Raises:
        UsageError: a table has only one class, or the normal class is not in `training`.
    """
    if request.data.has_values:  # a regression is split like a single class
        return {0: 0}, ("the data",), False
    names = request.data.classes or (NORMAL_CLASS,)
    trained = sorted({take.class_number for take in training})
    if request.normal is None and len(trained) > 1:
        if missing := [name for label, name in enumerate(names) if label not in trained]:
            notes.append(Code.CLASS_NOT_TRAINED(classes=name_list(missing)))
        return {old: new for new, old in enumerate(trained)}, (*(names[x] for x in trained),), False
    if request.data.is_table:
        raise UsageError("the rows for training are all of one class: add those of the others")
    normal_name = request.normal and respell(request.normal, (names[label] for label in trained))
    normal = next((label for label in trained if normal_name in (None, names[label])), None)
    if normal is None:
        class_list = name_list([names[label] for label in trained])
        raise UsageError(
            f"the normal class must be one of those for training: {class_list}. Give one of these "
            "as --normal"
        )
    new_numbers = {label: int(label != normal) for label in range(len(names))}
    return new_numbers, (NORMAL_CLASS, ANOMALY_CLASS), True


def _check_shapes(request: TrainingRequest, axes: int, outputs: int) -> None:
    """Refuse too many `axes` or `outputs`, a tiny window, or a fixed design of another shape."""
    max_axes = MAX_COLUMNS if request.data.is_table else MAX_AXES
    if axes > max_axes:
        raise UsageError(f"a reading has {axes:,} values: choose up to {max_axes:,} with --columns")
    if outputs > MAX_CLASSES:
        raise UsageError(
            f"there are {outputs:,} classes: training takes up to {MAX_CLASSES}. "
            "Merge or leave out some classes"
        )
    if request.window is not None and request.window < MIN_READINGS and not request.data.is_table:
        raise UsageError(
            f"--window must be at least {MIN_READINGS} readings. Give a longer one; for single "
            "rows, give --table"
        )
    if (design := request.design) and (design.axes, design.outputs) != (axes, outputs):
        raise UsageError(
            f"the module of --for has {design.axes} axes and {design.outputs} outputs, but these "
            f"recordings need {axes} and {outputs}: train a new module without --for"
        )


def _divide_single_groups(
    recordings: Sequence[Recording], data: DataSet
) -> tuple[list[Recording], list[int]]:
    """Split up each class that comes from only one person or file, so that a part can be held out.

    Returns the recordings, and the classes whose new groups are known to be correlated.
    """
    by_class = defaultdict[int, list[Recording]](list)
    for recording in recordings:
        by_class[recording.class_number].append(recording)
    of_one_group = sorted(
        class_number for class_number, count in _count_groups(recordings).items() if count == 1
    )
    regrouped = [member for member in recordings if member.class_number not in of_one_group]
    # If pre-cut windows all have one group, that is only their file: they may be of many people.
    are_groups_unknown = len({x.group for x in recordings}) == 1 and recordings[0].is_window
    are_equal_rows_copies = data.is_table and _count_distinct(recordings) >= _MIN_DISTINCT_ROWS
    correlated_classes = []
    for label in of_one_group:
        of_class = by_class[label]
        dependent_windows = count_dependent_windows(of_class)
        is_divisible = len(of_class) > 1 or len(_cut_into_pieces(of_class[0], data)) > 1
        is_correlated = dependent_windows > 0 or not are_groups_unknown
        if is_divisible and is_correlated:
            correlated_classes.append(label)
        if are_equal_rows_copies and not dependent_windows:
            regrouped += _group_equal_rows(of_class)
        else:
            for number, piece in enumerate(_divide_class(of_class, dependent_windows, data)):
                regrouped += (replace(x, group=f"{x.group}/{label}/{number}") for x in piece)
    return regrouped, correlated_classes


def _group_equal_rows(rows: Sequence[Recording]) -> list[Recording]:
    """Give each distinct row a group, so that no copy of a training row tests the model."""
    digests = hash_samples([np.stack([row.readings for row in rows])])
    return [replace(row, group=str(digest)) for row, digest in zip(rows, digests, strict=True)]


def _divide_class(
    recordings: Sequence[Recording], dependent_windows: int, data: DataSet
) -> list[Sequence[Recording]]:
    """Divide one class's recordings into pieces that share no readings, each a new group."""
    if dependent_windows:
        count = _TABLE_PIECES if data.is_table else _PIECES
        return _group_neighbours(recordings, dependent_windows, count)
    # Each recording is a piece, unless it is nearly all of the class. Otherwise one pause near the
    # end of a long log would leave a scrap as the only other piece.
    max_readings = _MAX_PIECE_SHARE * sum(len(member.readings) for member in recordings)
    pieces = list[Sequence[Recording]]()
    for recording in recordings:
        pieces += (
            _cut_into_pieces(recording, data)
            if len(recording.readings) > max_readings
            else [[recording]]
        )
    return pieces


def count_dependent_windows(windows: Sequence[Recording]) -> int:
    """Return how many consecutive `windows` share a reading.

    Without overlap, the result is 1 if neighbouring windows are correlated, and otherwise 0.
    """
    first = windows[:_MAX_COMPARED_WINDOWS]
    if not first[0].is_window or len({x.readings.shape for x in first}) > 1:
        return 0
    x = np.stack([window.readings for window in first])
    if x.shape[1] > 1 and (overlap := count_overlapping_windows(x)) > 1:
        return overlap
    return int(find_correlated_runs([x], np.zeros(len(x), int)) is not None)


def _group_neighbours(
    windows: Sequence[Recording], overlap: int, count: int
) -> list[Sequence[Recording]]:
    """Split `windows` into `count` consecutive blocks; drop those that overlap the next block."""
    edges = np.linspace(0, len(windows) + overlap - 1, count + 1).astype(int).tolist()
    return [windows[start : max(end - overlap + 1, 0)] for start, end in pairwise(edges)]


def _cut_into_pieces(recording: Recording, data: DataSet) -> list[Sequence[Recording]]:
    """Cut a recording into up to `_PIECES` equal parts, each in its own list; not a window."""
    if recording.is_window:
        return [[recording]]
    min_readings = _MIN_PIECE_SECONDS * (data.rate or 0) if data.is_audio else _MIN_PIECE_READINGS
    count = int(np.clip(len(recording.readings) // max(min_readings, MIN_READINGS), 1, _PIECES))
    pieces = [replace(recording, readings=x) for x in np.array_split(recording.readings, count)]
    if recording.values is not None:
        values = np.array_split(recording.values, count)
        pieces = [
            replace(x, values=piece_values) for x, piece_values in zip(pieces, values, strict=True)
        ]
    return [[_with_class(piece, recording.class_number)] for piece in pieces]


def _draw_test_groups(classes: Array, groups: Array, seed: int) -> Array:
    """Return the indices of about a quarter of the recordings, in whole random groups."""
    # A recording stands for many windows, so it is repeated: then rare classes get to both sides.
    # A class's only recording stays in training, so it must not use up the test's share.
    counts = np.bincount(classes)[classes]
    repeats = np.where(counts > 1, -(-_SAMPLES_PER_CLASS // counts), 1)
    rank = np.random.default_rng(seed).permutation(groups.max() + 1)[groups]
    order = np.argsort(rank, kind="stable")
    order = order.repeat(repeats[order])
    # `hold_out_groups` takes a file of samples, so this one has only the classes and the groups.
    file = LabelledFile([], "", classes, groups=groups)
    test_rows = hold_out_groups(file, order, int(_TEST_SHARE * len(order)))
    return np.asarray(order[:0] if test_rows is None else order[test_rows])


def _hold_out(
    recordings: list[Recording], seed: int, *, by_time: bool
) -> tuple[list[Recording], list[Recording]]:
    """Return the recordings for training and for the test, which is about a quarter of them."""
    classes = np.array([recording.class_number for recording in recordings])
    groups = _number_groups(recording.group for recording in recordings)
    if by_time:
        # The last fold holds the latest recordings.
        _, test_rows = make_folds(classes, groups, _TEST_FOLDS, seed, by_time=True)[-1]
    else:
        test_rows = _draw_test_groups(classes, groups, seed)
    is_test = np.isin(np.arange(len(recordings)), test_rows)
    is_test &= np.isin(classes, classes[~is_test])  # the model must know every class
    training, test = (np.flatnonzero(side).tolist() for side in (~is_test, is_test))
    return [recordings[index] for index in training], [recordings[index] for index in test]


def _refuse_small_data_set(data: DataSet) -> UsageError:
    """Return the error for `data` of which nothing can be held out."""
    amount = f"at least {_MIN_RECORDINGS} of each class"
    if data.is_table:
        return UsageError(
            f"there are too few different rows to keep some apart for a test: give {amount}"
        )
    advice = f": give {amount}, or longer ones"
    if not data.is_audio and not data.recordings[0].is_window:
        advice = (
            ". If each row is a sample of its own, give --table. If the rows are a signal, give "
            f"{_MIN_RECORDINGS} recordings of each class"
        )
    return UsageError(
        f"there are too few different recordings to keep some apart for a test{advice}"
    )


def _number_groups(names: Iterable[str | None]) -> np.ndarray[tuple[int], np.dtype[np.int64]]:
    numbers = dict[str | None, int]()
    return np.array([numbers.setdefault(name, len(numbers)) for name in names])
