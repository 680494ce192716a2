"""Splits the samples for compression into training, validation and held-out test sets.

A sample that occurs several times, in one file or in both, is in one part only, and there once.
Each person, machine or recording is in one part, and so are neighbours within a recording. A rare
class gets into every part if it can.

`order` is always the shuffled indices of the distinct samples. A run, or stretch, is a sequence of
samples that depend on each other, such as overlapping windows. `check` asks for a test set too.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import blake2b

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.evaluate.runs import (
    UNKNOWN,
    SampleRuns,
    count_overlapping_windows,
    find_correlated_runs,
)
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression.network import Inputs

_MIN_SAMPLES = 8
# Without a data file, one calibration sample in this many goes to the test set.
_TEST_ONE_IN = 4
_MAX_TEST_SAMPLES = 2000
# One in this many of the other samples goes to the validation set.
_VALIDATION_ONE_IN = 8
_MAX_VALIDATION_SAMPLES = 500
# A run is a stretch of dependent samples. Adjacent runs are assigned to a set in groups: about this
# many groups, as far as the bounds on the runs in each allow.
_GROUPS_PER_RECORDING = 24
_MIN_RUNS_PER_GROUP = 3
_MAX_GROUP_RUNS = 16
# With fewer samples for each class, not every set can have all classes.
_MIN_SAMPLES_PER_CLASS = 16
# At most this share of the samples may be of classes that one side of a split by groups lacks.
_MAX_ONE_SIDED_SHARE = 0.25
_TRAINING, _TEST, _VALIDATION = range(3)  # in the order in which they get a rare class


@dataclass(frozen=True)
class LabelledFile:
    """The samples of one calibration or data file, with their classes.

    Attributes:
        name: The file's name.
        classes: For each sample a number from 0 that stands for its class, or `UNKNOWN`.
        overlap: If the samples are known to be windows of a recording: in how many of them each
            stretch of time is.
        groups: Each sample's person, machine or recording, as an index into `group_names`.
    """

    inputs: Inputs
    name: str
    classes: Array
    overlap: int = 1
    groups: Array | None = None
    group_names: Sequence[str] = ()

    def count_overlap(self) -> int:
        """Return in how many samples each reading is, also if the user has cut the windows."""
        return self.overlap if self.overlap > 1 else count_overlapping_windows(self.inputs[0])

    def name_groups(self, rows: Array) -> set[str]:
        """Return the names of the groups that the samples `rows` belong to."""
        numbers = [] if self.groups is None else np.unique(self.groups[rows]).tolist()
        return {self.group_names[number] if self.group_names else str(number) for number in numbers}

    def dependent_runs(self) -> SampleRuns | None:
        """Return the runs of samples that are not independent, if there are any."""
        if self.overlap > 1:
            return SampleRuns.from_sliding_windows(len(self.classes), self.overlap)
        return find_correlated_runs(self.inputs, self.classes)


@dataclass(frozen=True)
class SampleSplit:
    """The indices of the training (`fitting`), validation (`choosing`) and test (`checking`)
    samples.

    They index the calibration file, in random order; `checking` indexes the data file if one is
    given. Each reading is in `overlap` of the test samples.
    """

    fitting: Array
    choosing: Array
    checking: Array
    overlap: float = 1.0
    notes: tuple[str, ...] = ()


def split_samples(calibration: LabelledFile, data: LabelledFile | None) -> SampleSplit:
    """Split the samples deterministically into training, validation and test sets.

    Raises:
        UsageError: there are too few different samples, or a recording is too short.
    """
    calibration_digests = hash_samples(calibration.inputs)
    first_occurrences = np.unique(calibration_digests, return_index=True)[1]
    order = np.random.default_rng(0).permutation(np.sort(first_occurrences))
    runs = calibration.dependent_runs()
    if len(order) < _MIN_SAMPLES:
        noun = "sample" if len(order) == 1 else "samples"
        raise UsageError(
            f"{calibration.name}: has {len(order)} different {noun}; compressing "
            f"needs at least {_MIN_SAMPLES}, and works well with a few hundred. Give more samples"
        )
    if data is None:
        return _split_single_file(calibration, order, runs)
    order, test, notes = _drop_duplicate_samples(calibration_digests, order, calibration.name, data)
    training, validation = _split_off_validation(calibration, order, runs)
    if shared := sorted(calibration.name_groups(order) & data.name_groups(test)):
        groups = name_list(shared)
        notes.append(
            Code.SHARED_GROUPS(groups=groups, calibration=calibration.name, data=data.name)
        )
    return SampleSplit(training, validation, test, data.count_overlap(), tuple(notes))


def _split_single_file(file: LabelledFile, order: Array, runs: SampleRuns | None) -> SampleSplit:
    """Split one file into all three sets: by groups if possible, else by stretches or singly."""
    if (is_held_out := hold_out_groups(file, order, len(order) // _TEST_ONE_IN)) is not None:
        training, validation = _split_off_validation(file, order[~is_held_out], runs)
        test = np.sort(order[is_held_out][:_MAX_TEST_SAMPLES])
        groups = name_list(sorted(file.name_groups(test)))
        note: str = Code.GROUPS_KEPT_APART(file=file.name, samples=len(test), groups=groups)
        return SampleSplit(training, validation, test, file.count_overlap(), (note,))
    parts = None if runs is None else _split_by_runs(order, file.classes, runs, check=True)
    if parts is None and file.overlap > 1:
        raise UsageError(
            f"{file.name}: is too short to keep a part of it apart for measuring the loss: give a "
            "longer recording, or another one as --data"
        )
    training, test, validation = parts or _split_by_samples(order, file.classes, check=True)
    if runs is None:
        note = f"{len(test):,} samples of {file.name} were kept apart to measure the loss"
    elif parts is None:
        note = (
            f"neighbours in {file.name} overlap or are alike, and it is too short to keep a "
            "stretch apart. The loss on new recordings may be higher, so give one as --data"
        )
    else:
        note = (
            f"neighbours in {file.name} overlap or are alike, so whole stretches of it were kept "
            f"apart to measure the loss: {len(test):,} samples"
        )
    group_notes = [Code.TOO_FEW_GROUPS(file=file.name)] if len(file.name_groups(order)) > 1 else []
    return SampleSplit(
        training, validation, np.sort(test), file.count_overlap(), (note, *group_notes)
    )


def _split_off_validation(
    file: LabelledFile, order: Array, runs: SampleRuns | None
) -> tuple[Array, Array]:
    """Split the samples `order` into training and validation: by groups, stretches or singly."""
    is_held_out = hold_out_groups(file, order, max(len(order) // _VALIDATION_ONE_IN, 2))
    if is_held_out is not None and 2 <= is_held_out.sum() <= len(order) / 2:
        return order[~is_held_out], order[is_held_out][:_MAX_VALIDATION_SAMPLES]
    parts = None if runs is None else _split_by_runs(order, file.classes, runs, check=False)
    training, _, validation = parts or _split_by_samples(order, file.classes, check=False)
    return training, validation


def hold_out_groups(file: LabelledFile, order: Array, count: int) -> Array | None:
    """Return which of the samples `order` to hold out: about `count` of them, in whole groups.

    None if there are no groups, or so few that one side would lack classes, as when each class is
    one recording.
    """
    if file.groups is None:
        return None
    classes = file.classes[order]
    _, groups, sizes = np.unique(file.groups[order], return_inverse=True, return_counts=True)
    # Groups are taken in this order, so one that is larger than wanted is taken only if it must be.
    queue = np.argsort(np.maximum(sizes[groups], count), kind="stable")
    is_held_out = np.empty(len(order), bool)
    is_held_out[queue] = _assign_groups_to_sets(groups[queue], classes[queue], count, 0) == _TEST
    known_classes = classes[classes != UNKNOWN]
    untrained, untested = (
        ~np.isin(known_classes, classes[side]) for side in (~is_held_out, is_held_out)
    )
    if not is_held_out.any() or (~is_held_out).sum() < _MIN_SAMPLES:
        return None
    return (
        None
        if (untrained | untested).sum() > _MAX_ONE_SIDED_SHARE * len(known_classes)
        else is_held_out
    )


def _drop_duplicate_samples(
    calibration_digests: Array, order: Array, name: str, data: LabelledFile
) -> tuple[Array, Array, list[str]]:
    """Return the usable indices of the calibration and data files, with duplicates removed.

    The third result is notes for the user. `calibration_digests` are those of the samples in the
    file `name`.
    """
    data_digests = hash_samples(data.inputs)
    notes = []
    shared = np.isin(calibration_digests[order], data_digests)
    # They stay with the test samples, as far as training can do without them.
    spared = np.flatnonzero(shared)[: len(order) // 2]
    order = np.delete(order, spared)
    # Repeats would narrow the confidence interval, and tell nothing new.
    different = np.sort(np.unique(data_digests, return_index=True)[1])
    test = different[~np.isin(data_digests[different], calibration_digests[order])]
    if repeats := len(data_digests) - len(different):
        notes.append(f"duplicate samples in {data.name} count once: {repeats:,} were left out")
    if shared.any():
        notes.append(
            f"{shared.sum():,} samples are in both {name} and {data.name}: {len(spared):,} of them "
            f"are used only to measure the loss, and {shared.sum() - len(spared):,} only for "
            "training"
        )
    return order, test, notes


def _split_by_samples(order: Array, classes: Array, *, check: bool) -> list[Array]:
    """Split independent samples into training, test and validation indices."""
    test_count = min(len(order) // _TEST_ONE_IN, _MAX_TEST_SAMPLES) if check else 0
    validation_count = min(
        max((len(order) - test_count) // _VALIDATION_ONE_IN, 2), _MAX_VALIDATION_SAMPLES
    )
    parts = _assign_groups_to_sets(
        np.arange(len(order)), classes[order], test_count, validation_count
    )
    return [order[parts == part] for part in (_TRAINING, _TEST, _VALIDATION)]


def _split_by_runs(
    order: Array, classes: Array, runs: SampleRuns, *, check: bool
) -> list[Array] | None:
    """Split recordings into training, test and validation stretches; None if they are too short.

    A run that is joined to a test or validation run is left out, since their ends are alike.
    """
    test_count = len(order) // _TEST_ONE_IN if check else 0
    # The run of each sample. `parts` is the set that each sample is assigned to.
    numbers = runs.numbers[order]
    parts = _assign_groups_to_sets(
        _group_stretches(runs)[numbers],
        classes[order],
        test_count,
        (len(order) - test_count) // _VALIDATION_ONE_IN,
    )
    beside_test, beside_validation = (
        _find_neighbours(runs, numbers[parts == x]) for x in (_TEST, _VALIDATION)
    )
    training = order[(parts == _TRAINING) & ~(beside_test | beside_validation)[numbers]]
    validation = order[(parts == _VALIDATION) & ~beside_test[numbers]]
    if len(validation) < 2 or len(training) < len(validation):  # too few groups to spare one
        remaining_rows = order[(parts != _TEST) & ~beside_test[numbers]]
        training, _, validation = _split_by_samples(remaining_rows, classes, check=False)
    if len(training) + len(validation) < _MIN_SAMPLES:
        return None
    return [
        training,
        order[parts == _TEST][:_MAX_TEST_SAMPLES],
        validation[:_MAX_VALIDATION_SAMPLES],
    ]


def _find_neighbours(runs: SampleRuns, numbers: Array) -> Array:
    """Return for each run whether it is joined to one of the runs `numbers`."""
    # `joined` says of each run whether it continues the run before it.
    is_selected, is_neighbour = np.zeros((2, len(runs.joined)), bool)
    is_selected[numbers] = True
    is_neighbour[1:] |= is_selected[:-1] & runs.joined[1:]
    is_neighbour[:-1] |= is_selected[1:] & runs.joined[1:]
    return np.asarray(is_neighbour)


def _group_stretches(runs: SampleRuns) -> Array:
    """Group adjacent stretches of a recording, so that few samples are lost at split boundaries."""
    run_indices = np.arange(len(runs.joined))
    runs_per_group = min(
        max(len(run_indices) // _GROUPS_PER_RECORDING, _MIN_RUNS_PER_GROUP), _MAX_GROUP_RUNS
    )
    # A run that is not joined to the one before it starts a new recording, and so a new group.
    runs_since_start = run_indices - np.maximum.accumulate(np.where(runs.joined, 0, run_indices))
    return np.cumsum(runs_since_start % runs_per_group == 0) - 1


def _assign_groups_to_sets(
    groups: Array, classes: Array, test_count: int, validation_count: int
) -> Array:
    """Assign each sample to the training, test or validation set, keeping groups together.

    Whole groups go to the test set until it has `test_count` samples, and then to the validation
    set until it has `validation_count`. If a set then lacks a class, it gets a group from the set
    that has most groups with that class.
    """
    # Groups are handed out in the order of their first samples. `parts` is the set of each group.
    _, firsts, groups, sizes = np.unique(
        groups, return_index=True, return_inverse=True, return_counts=True
    )
    parts = np.full(len(sizes), _TRAINING)
    unassigned_groups = np.argsort(firsts)
    for part, set_size in ((_TEST, test_count), (_VALIDATION, validation_count)):
        count = int(
            (np.cumsum(sizes[unassigned_groups]) - sizes[unassigned_groups] < set_size).sum()
        )
        parts[unassigned_groups[:count]] = part
        unassigned_groups = unassigned_groups[count:]
    # Give each set the classes that it lacks. Only the training set may take a class's last group.
    known_classes = np.unique(classes[classes != UNKNOWN])
    used_sets = np.unique(parts)
    for class_number in (
        known_classes if _MIN_SAMPLES_PER_CLASS * len(known_classes) <= len(classes) else ()
    ):
        members = np.unique(groups[classes == class_number])
        for part in used_sets:
            counts = np.bincount(parts[members], minlength=3)
            richest_set = counts.argmax()
            can_spare = (counts[richest_set] > 1 or part == _TRAINING) and (
                parts == richest_set
            ).sum() > 1
            if not counts[part] and can_spare:
                donated_group = members[parts[members] == richest_set][-1]
                parts[donated_group] = part
    return np.asarray(parts[groups])


def hash_samples(inputs: Inputs) -> Array:
    """Return a digest of each sample, by which equal ones are found."""
    # Adding zero makes one number of -0.0 and 0.0.
    rows = (b"".join((x + 0).tobytes() for x in sample) for sample in zip(*inputs, strict=True))
    return np.array([blake2b(row, digest_size=16).hexdigest() for row in rows])
