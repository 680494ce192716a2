"""Keeps a take and its near copies, such as augmented ones, on one side of every test.

A take is one recording of one class. A group is a set of takes, such as one person's, that is held
out as a whole. The argument `window` is the data set's `row_window`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from dataclasses import replace
from itertools import compress

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples import Recording
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.near_copies import find_copy_families

_MAJORITY_SHARE = 0.6  # of a class's takes; a test cannot keep so many together


def _to_signal(take: Recording, window: Array | None) -> Array:
    return take.readings if window is None else take.readings[0][window]


def mark_near_copies(
    takes: Sequence[Recording],
    other_takes: Sequence[Recording],
    *,
    only_certain: bool = False,
    window: Array | None = None,
) -> list[bool]:
    """Mark the `takes` that are near copies of one of the `other_takes`, or its original."""
    signals = [_to_signal(take, window) for take in (*other_takes, *takes)]
    families = find_copy_families(signals, only_certain=only_certain)
    return [family < len(other_takes) for family in families[len(other_takes) :]]


def drop_copies_of_test(
    training: list[Recording],
    test: Sequence[Recording],
    classes: Sequence[str],
    notes: list[str],
    window: Array | None = None,
) -> list[Recording]:
    """Return `training` without the near copies of the user's `test`. Appends to `notes`.

    If that would cost a class over half of its takes, only the certain copies are dropped.

    Raises:
        UsageError: even these are so many.
    """
    is_copy = mark_near_copies(training, test, window=window)
    if _would_halve_a_class(training, is_copy):
        notes.append(_warn_of_likeness([*compress(training, is_copy)], classes))
        is_copy = mark_near_copies(training, test, only_certain=True, window=window)
    if copies := [*compress(training, is_copy)]:
        if _would_halve_a_class(training, is_copy):
            example = f", with near copies such as {copies[0].file}"
            raise UsageError(Code.TEST_OVERLAPS_TRAINING(example=example))
        notes.append(Code.NEAR_COPIES_LEFT_OUT(count=len(copies), file=copies[0].file))
    return [take for take, is_marked in zip(training, is_copy, strict=True) if not is_marked]


def _would_halve_a_class(takes: Sequence[Recording], is_dropped: Sequence[bool]) -> bool:
    sizes = Counter(take.class_number for take in takes)
    losses = Counter(take.class_number for take in compress(takes, is_dropped))
    return any(2 * loss > sizes[label] for label, loss in losses.items())


def group_near_copies(
    takes: list[Recording],
    classes: Sequence[str],
    notes: list[str],
    *,
    may_leak: bool,
    window: Array | None = None,
) -> list[Recording]:
    """Put each near copy into the group of its family's first take. Appends to `notes`.

    A *family* is a take with its near copies. If one makes up most of a class, only the certain
    copies count. With `may_leak`, such a family stays as it is instead.

    Raises:
        UsageError: even the certain copies cannot be kept out of a test.
    """
    signals = [_to_signal(take, window) for take in takes]
    families = find_copy_families(signals)
    moved, inseparable = _sort_strays(takes, families)
    if inseparable and not may_leak:
        notes.append(_warn_of_likeness(inseparable, classes))
        families = find_copy_families(signals, only_certain=True)
        moved, inseparable = _sort_strays(takes, families)
        if inseparable:
            names = _name_classes(inseparable, classes)
            raise UsageError(
                Code.NEAR_COPIES_ON_BOTH_SIDES(classes=names, file=inseparable[0].file)
            )
    if not moved:
        return takes
    old_groups = [take.group for take in takes]
    groups = old_groups.copy()
    for index in moved:
        groups[index] = old_groups[families[index]]
    # Names such as aug1 and aug2 may have passed for people, so that one group now has most of a
    # class. Such a group is divided by family.
    merged_groups = _find_majorities(takes, groups) - _find_majorities(takes, old_groups)
    groups = [
        f"{group}/{family}" if group in merged_groups else group
        for group, family in zip(groups, families, strict=True)
    ]
    copy = takes[moved[0]]
    original = takes[families[moved[0]]]
    notes.append(Code.NEAR_COPIES_GROUPED(count=len(moved), file=copy.file, other=original.file))
    return [replace(take, group=group) for take, group in zip(takes, groups, strict=True)]


def _find_majorities(takes: Sequence[Recording], owners: Sequence[Hashable]) -> set[Hashable]:
    """Return those of the takes' `owners`, such as groups, that have most of some class."""
    labels = [take.class_number for take in takes]
    sizes = Counter(labels)
    counts = Counter(zip(owners, labels, strict=True))
    return {
        owner for (owner, label), count in counts.items() if count > _MAJORITY_SHARE * sizes[label]
    }


def _sort_strays(
    takes: Sequence[Recording], families: Sequence[int]
) -> tuple[list[int], list[Recording]]:
    """Return the indices of the strays that can join their family, and the other strays.

    A family is numbered by its first take. A stray is in another group than that take.
    """
    large_families = _find_majorities(takes, families)
    strays = [
        index for index, take in enumerate(takes) if take.group != takes[families[index]].group
    ]
    movable = [index for index in strays if families[index] not in large_families]
    return movable, [takes[index] for index in strays if families[index] in large_families]


def _name_classes(takes: Sequence[Recording], classes: Sequence[str]) -> str:
    return name_list([classes[label] for label in sorted({take.class_number for take in takes})])


def _warn_of_likeness(takes: Sequence[Recording], classes: Sequence[str]) -> str:
    return Code.TAKES_ALIKE(classes=_name_classes(takes, classes), file=takes[0].file)
