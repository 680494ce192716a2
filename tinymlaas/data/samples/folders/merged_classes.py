"""Notices classes that the beginnings of file names merge, as ``walk`` does for ``walk_fast_01``.

What follows a class in a name is usually a counter, a person or a date. It is part of the class if
other classes have only a counter there, or if it is always a round number, such as a speed.

The middle of a name is what stands between its class and its counter: ``_fast`` in the example.
It is "" if nothing does, and None if it is plainly no part of a class, such as a date.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.text import path_text
from tinymlaas.data.samples.folders.data_sets import SPLIT_NAMES
from tinymlaas.data.samples.folders.file_labels import FileLabels, names_person

# What stands between a class and the counter at the end of the name.
_MIDDLE = re.compile(r"([ _-]?[^\W_]+(?:[ _-][^\W_]+)*?)[ _-]\d{1,5}|([ _-][^\W\d_]+)\d{1,5}")
_COUNTER = re.compile(r"[ _-]?\d{1,5}")
_ROUND_NUMBER = re.compile(r"[ _-]?[1-9]\d*[05]")
_DATE = re.compile(r"\d{6}|\d{4}[-_]\d\d")
_MERGED = "{} and {} were merged into the class {}; to keep them apart"
# Words that only introduce the counter, as in walk_take_3.
_COUNTING_WORDS = ("take", "trial", "rep", "sample", "part", "copy", "rec", *SPLIT_NAMES)


def restore_merged_classes(
    labelling: FileLabels, classes: Sequence[str] | None, notes: list[str]
) -> FileLabels:
    """Return `labelling` with the longer names where these are plainly the classes.

    A model's `classes` decide that if there are any. Otherwise a merger is always told in `notes`.
    """
    # For each class that came from the start of file names, find the middle of each of its files.
    middles = defaultdict[str, dict[Path, str | None]](dict)
    for file, label in labelling.labels.items():
        if label and label != file.parent.name and file.stem.startswith(label):
            middles[label][file] = _find_middle(file, file.stem[len(label) :], labelling)
    if classes:
        longer_labels = {
            file: label + middle
            for label, file_middles in middles.items()
            for file, middle in file_middles.items()
            if middle and label not in classes and label + middle in classes
        }
        return replace(labelling, labels={**labelling.labels, **longer_labels})
    # Without a model, a class is suspected of a merger if its files have several middles.
    merged = {
        label: file_middles
        for label, file_middles in middles.items()
        if _are_variants([*file_middles.values()])
    }
    if not merged:
        return _note_round_numbers(labelling, middles, notes)
    label, first_middles = min(merged.items())
    example, other, *_ = sorted({label + str(middle) for middle in first_middles.values()})
    has_bare_class = any(set(file_middles.values()) == {""} for file_middles in middles.values())
    # People and places would recur from class to class.
    class_counts = Counter(
        middle for file_middles in merged.values() for middle in set(file_middles.values())
    )
    are_settings = all(_ROUND_NUMBER.fullmatch(middle or "") for middle in class_counts)
    # Keep them apart if all middles are round numbers. Also do so if some class has no middles, and
    # either no middle recurs in another class or some of the merged files have none.
    if are_settings or (has_bare_class and (max(class_counts.values()) == 1 or "" in class_counts)):
        longer_labels = {
            x: name + str(file_middles[x])
            for name, file_middles in merged.items()
            for x in file_middles
        }
        labelling = replace(labelling, labels={**labelling.labels, **longer_labels})
        note = f"{example} and {other} were kept apart as classes; to merge them"
        # An earlier note has the shorter name as its example.
        notes[:] = [x for x in notes if x not in labelling.name_notes]
    else:
        note = _MERGED.format(example, other, label)
    return _add_note(labelling, note, notes)


def _note_round_numbers(
    labelling: FileLabels, files: Mapping[str, Iterable[Path]], notes: list[str]
) -> FileLabels:
    """Add a note if the `files` of a class end in round numbers, such as 50 and 100."""
    for label, class_files in sorted(files.items()):
        stems = sorted({file.stem for file in class_files})
        ends = [stem[len(label) :] for stem in stems]
        if ends[1:] and all(_COUNTER.fullmatch(end) and end[-1] in "05" for end in ends):
            return _add_note(labelling, _MERGED.format(*stems[:2], label), notes)
    return labelling


def _add_note(labelling: FileLabels, text: str, notes: list[str]) -> FileLabels:
    notes.append(path_text(f"{text}, correct the table that `inspect --index FILE` writes"))
    return replace(labelling, name_notes=(*labelling.name_notes, notes[-1]))


def _find_middle(file: Path, rest: str, labelling: FileLabels) -> str | None:
    """Return what the `rest` of a name has before its counter; None if that is no class's part."""
    if not rest or _COUNTER.fullmatch(rest):
        return ""
    if (match := _MIDDLE.fullmatch(rest)) is None:
        return None
    middle = match[1] or match[2]
    word = middle.strip(" _-").casefold()
    if word in _COUNTING_WORDS:
        return ""
    group = labelling.groups.get(file, "").casefold()
    is_group = group and group in re.split("[ _-]", word)
    return None if is_group or names_person(word) or _DATE.search(word) else middle


def _are_variants(middles: Sequence[str | None]) -> bool:
    """Return whether a class's files have several `middles`, each with some files."""
    counts = Counter(middles)
    return len(counts) > 1 and None not in counts and min(counts.values()) > 1
