"""Finds the class and the group of each file of a data set in its path.

A class is the name of a subfolder, an entry in Edge Impulse's list, or the start of a file's name.
A pattern of the user's, such as ``{group}/{label}_*``, comes before all of these.
"""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from pathlib import Path
from types import MappingProxyType

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.file_pattern import compile_file_pattern
from tinymlaas.contract.text import fold_name, path_text
from tinymlaas.data.samples.folders.data_sets import (
    describe_left_out,
    find_subfolder,
    strip_split,
)
from tinymlaas.data.samples.folders.pattern_advice import SensorPaths, suggest_option
from tinymlaas.data.samples.formats import edge_impulse
from tinymlaas.data.samples.naming import PERSON_WORDS
from tinymlaas.models.arrays import Array

# Words that name a person or a session if a number follows, as in subject3 or S03.
_PEOPLE = f"{PERSON_WORDS}|session|sub|[psu]"
_PERSON = re.compile(rf"(?:^|(?<=[ _-]))(?:{_PEOPLE})[ _-]?\d+(?=$|[ _-])", re.IGNORECASE)
# Generic words in file names, as in data_part1.csv. They do not name a class.
_OF_ANY_FILE = {"combined", "data", "dataset", "export", "log", "merged", "output", "part", "raw"}
_MIN_FILES_OF_NUMBERED_CLASS = 2  # on average
_NOT_JOINED = MappingProxyType[Path, SensorPaths]({})


@dataclass(frozen=True)
class FileLabels:
    """The labels and groups that a data set's file paths give.

    Attributes:
        files: The files to read.
        labels: The class of each file that has one.
        groups: The group of each file that has one.
        name_notes: Notes for the user on whether file names were taken as labels.
    """

    files: Sequence[Path]
    labels: Mapping[Path, str] = field(default_factory=dict)
    groups: Mapping[Path, str] = field(default_factory=dict)
    name_notes: tuple[str, ...] = ()

    def rename(self, new_paths: Mapping[Path, Path]) -> FileLabels:
        """Return the labels and groups of the files that have `new_paths`, under these."""
        labels, groups = (
            {new_paths[file]: name for file, name in names.items() if file in new_paths}
            for names in (self.labels, self.groups)
        )
        files = [new_paths[file] for file in self.files if file in new_paths]
        return FileLabels(files, labels, groups, self.name_notes)


def to_labels(names: Sequence[str]) -> Array:
    """Return the `names` of classes as an array, of integers if all are numbers."""
    numbered = all(name.isascii() and name.isdigit() and len(name) < 10 for name in names)
    return np.array([*map(int, names)] if numbered else names)


def are_class_folders(files: Iterable[Path], labels: Iterable[object]) -> bool:
    """Return whether the `files` lie in folders that are named by several of their `labels`."""
    pairs = zip(files, map(str, labels), strict=False)
    return len({label for file, label in pairs if label in file.parent.parts}) > 1


def match_pattern(folder: Path, files: Sequence[Path], pattern: str) -> dict[Path, dict[str, str]]:
    """Return the `files` that match a `pattern`, each with its label, group and sensor."""
    return {file: match.groupdict() for file, match in find_matches(folder, files, pattern).items()}


def find_matches(folder: Path, files: Sequence[Path], pattern: str) -> dict[Path, re.Match[str]]:
    """Return where a `pattern` matches the path in `folder`, for those `files` where it does."""
    matcher = compile_file_pattern(pattern)
    paths = ((file, "/".join(file.parts[len(folder.parts) :])) for file in files)
    return {
        file: match
        for file, path in paths
        if (match := matcher.fullmatch(path.removesuffix(file.suffix)) or matcher.fullmatch(path))
    }


def apply_pattern(
    folder: Path, files: Sequence[Path], pattern: str | None, notes: list[str]
) -> FileLabels:
    """Keep the `files` that match a `pattern` such as ``{group}/{label}_*``, and label them by it.

    The others are reported in `notes`. Without a pattern, all files are kept, unlabelled.

    Raises:
        UsageError: it matches none.
    """
    if pattern is None or not files:
        return FileLabels(files)
    paths = {file: file.relative_to(folder).as_posix() for file in files}
    fields_by_file = match_pattern(folder, files, pattern)
    if not fields_by_file:
        raise UsageError(
            path_text(f"--file-pattern {pattern} matches no file, such as {paths[files[0]]}")
        )
    if unmatched_paths := [path for file, path in paths.items() if file not in fields_by_file]:
        notes.append(describe_left_out(unmatched_paths, "--file-pattern does not match"))
    labels, groups = (
        {file: parts[key] for file, parts in fields_by_file.items() if key in parts}
        for key in ("label", "group")
    )
    return FileLabels([*fields_by_file], labels, groups)


def label_files(
    folder: Path,
    files: Sequence[Path],
    classes: Sequence[str] | None,
    notes: list[str],
    *,
    are_long: bool = False,
    joined: Mapping[Path, SensorPaths] = _NOT_JOINED,
) -> FileLabels:
    """Label `files` with classes and groups from their folders, or else from their names.

    `are_long` says that each file gives many samples, so a class may have only one file. `classes`
    are the model's, if there is one. Stray files are left out, and reported in `notes`.
    `joined` has the real paths if the `files` stand for recordings of several sensors.

    Raises:
        UsageError: about half are in a subfolder, or Edge Impulse's list cannot be read.
    """
    loose = [file for file in files if find_subfolder(folder, file) is None]
    # If over two thirds of the files lie in no subfolder, their names give the classes.
    if len(loose) > 2 * (len(files) - len(loose)):
        if stray_folders := sorted(
            {str(find_subfolder(folder, x)) for x in files if x.parent != folder}
        ):
            notes.append(describe_left_out(stray_folders, "a folder beside the files"))
        name_notes = list[str]()
        labels = label_loose_files(
            folder, loose, classes, name_notes, are_long=are_long, joined=joined
        )
        notes += name_notes
        return FileLabels(loose, labels, _find_people(loose), tuple(name_notes))
    loose_names = [_name_real_file(folder, file, joined) for file in loose]
    if 2 * len(loose) >= len(files):
        raise UsageError(
            f"{folder / loose_names[0]} is not in a class's folder: move it into one, or remove it"
        )
    if loose:
        notes.append(describe_left_out(loose_names, "in no folder of a class"))
        files = [file for file in files if file.parent != folder]
    # If all files lie two folders deep, and the inner ones differ, either level may be the class.
    outer = {file: str(find_subfolder(folder, file)) for file in files}
    outer_folders = {name: folder / name for name in set(outer.values())}
    inner = {file: find_subfolder(outer_folders[outer[file]], file) or "" for file in files}
    if not all(inner.values()) or len(set(inner.values())) < 2:
        return FileLabels(files, outer, _find_people(files))
    return _choose_level(
        files, outer, inner, classes or (), notes, are_long=are_long, joined=joined.values()
    )


def _name_real_file(folder: Path, file: Path, joined: Mapping[Path, SensorPaths]) -> str:
    """Return the path in `folder` of a `file`, or of the first of those that it stands for."""
    real_paths = filter(None, joined.get(file, {}).values())
    return next(real_paths, file.relative_to(folder).as_posix())


def reconsider_folders(
    folder: Path,
    labelling: FileLabels,
    classes: Sequence[str] | None,
    notes: list[str],
    *,
    are_long: bool,
    joined: Mapping[Path, SensorPaths],
) -> FileLabels:
    """Take the classes from file names if these match the model's `classes` and folders do not.

    The folders are then the groups, as in ``anna/walk_1.csv``. Without a model, the folders stay
    the classes, and a note says how to use the file names instead. For `are_long` and `joined`,
    see `label_files`.
    """
    folder_of = {file: find_subfolder(folder, file) or "" for file in labelling.files}
    folders = {*folder_of.values()}
    spellings = {_to_words(name): name for name in classes or ()}
    # Nothing changes unless the folders gave the labels, and none of them is a class of the model.
    if "" in folders or folder_of != labelling.labels or spellings.keys() & map(_to_words, folders):
        return labelling
    names = {file: _label_by_name(file.stem, spellings) for file in labelling.files}
    distinct_names = {*names.values()}
    pairs = {(folder_of[file], name) for file, name in names.items()}
    # The names say nothing new if one is empty, or if each folder has only one.
    if "" in distinct_names or len(pairs) == len(folders):
        return labelling
    file = labelling.files[0]
    example_path = _name_real_file(folder, file, joined)
    # Numbered folders are valid classes, so the names do not overrule them.
    if len(distinct_names.intersection(classes or ())) > 1 and not all(map(str.isdecimal, folders)):
        note = f"the files' names are their classes, and the folders the groups: {example_path} is "
        note += f"'{names[file]}'"
        labelling = FileLabels(labelling.files, names, folder_of if len(folders) > 1 else {})
    elif len(pairs) >= 2 * len(distinct_names) and (pattern := _suggest_pattern(folder, names)):
        as_class = suggest_option(pattern, joined.values())
        swapped = pattern.replace("{group}/{label}", "{label}/{group}")
        note = f"the folders, such as {folder_of[file]}, are the classes"
        if are_long or joined:
            note += (
                f". If the class of {example_path} is {names[file]}, give {as_class}. If "
                f"{names[file]} is a person or a machine, give "
                + suggest_option(swapped, joined.values())
            )
        else:  # such a job packs this note with its samples, whose bytes must not change
            note += (
                f"; if the files' names are, as in {example_path}, give {as_class}; if they are "
                f"people or machines, {swapped!r}"
            )
    else:
        return labelling
    notes.append(path_text(note))
    return replace(labelling, name_notes=(notes[-1],))


def _suggest_pattern(folder: Path, names: Mapping[Path, str]) -> str | None:
    """Suggest a pattern such as ``{group}/{label}_*`` if the files' `names` look like classes."""
    # Numbers and single letters, as in a.wav and b.wav, only count the files.
    if any(re.search(r"\d|^.$", name) or _names_no_class(name) for name in {*names.values()}):
        return None
    file, name = next(iter(names.items()))
    separator = file.stem[len(name) :][:1]
    if file.parent.parent != folder or separator not in ("", "_", "-", ".", " "):
        return None
    return "{group}/{label}" + (separator and f"{separator}*")


def _names_no_class(stem: str) -> bool:
    words = {word for word in _to_words(stem) if not word.isdecimal()}
    return bool(words) and words <= _OF_ANY_FILE


def names_person(text: str) -> bool:
    """Return whether a part of a path has a person, such as ``subject3`` or ``S03``."""
    return _PERSON.search(text) is not None


def _find_people(files: Sequence[Path]) -> dict[Path, str]:
    """Return the person of each file, if all names have one, as in ``walk_subject3_1``."""
    people = {file: match[0].casefold() for file in files if (match := _PERSON.search(file.stem))}
    return people if len(people) == len(files) and len(set(people.values())) > 1 else {}


def _choose_level(
    files: Sequence[Path],
    first: dict[Path, str],
    second: dict[Path, str],
    classes: Sequence[str],
    notes: list[str],
    *,
    are_long: bool,
    joined: Collection[SensorPaths],
) -> FileLabels:
    """Label files by one of two levels of folders; the other level may give their groups.

    `first` has each file's outer folder, and `second` its inner one. The outer one is the class,
    unless only the inner ones match the model's `classes`, or only the outer ones name people.
    """
    class_keys = {*map(fold_name, classes)}
    outer, inner = ({*map(fold_name, level.values())} for level in (first, second))
    are_people = [all(map(_PERSON.fullmatch, level_names)) for level_names in (outer, inner)]
    if not class_keys & outer and (class_keys & inner or (are_people[0] and not are_people[1])):
        notes.append("the inner folders are the classes, and the outer ones the groups")
        return FileLabels(files, second, first if len(outer) > 1 else {})
    if are_people[1]:
        return FileLabels(files, first, second)
    pairs = {(first[file], second[file]) for file in files}
    # Inner names that recur in several outer folders may be the classes. Training (`are_long`)
    # says so at any recurrence. Other jobs need each name twice on average: they pack this note
    # with their samples, whose bytes must not change.
    are_repeated = len(pairs) > len(inner) if are_long else len(pairs) >= 2 * len(inner)
    if not class_keys and (len(outer) == 1 or are_repeated):
        notes.append(
            path_text(
                f"the outer folders, such as {first[files[0]]}, are the classes; if the inner ones "
                "are, give " + suggest_option("{group}/{label}/*", joined)
            )
        )
    return FileLabels(files, first)


def label_loose_files(
    folder: Path,
    files: Sequence[Path],
    classes: Sequence[str] | None,
    notes: list[str],
    *,
    are_long: bool = False,
    joined: Mapping[Path, SensorPaths] = _NOT_JOINED,
) -> dict[Path, str]:
    """Return the class of each file that lies directly in `folder`; empty if none is found.

    A name's prefix is its class, as in ``walk_1.csv``. There must be several different prefixes,
    and one must be among the model's `classes`. If `classes` is None, a prefix must occur twice
    instead, unless the files `are_long`.

    Raises:
        UsageError: Edge Impulse's list cannot be read.
    """
    export_entries = edge_impulse.read_entries(folder)
    labels = {file: edge_impulse.find_entry(export_entries, file).label for file in files}
    if all(labels.values()):
        return labels
    if any(edge_impulse.find_entry(export_entries, file).periods for file in files):
        unlabelled_names = [file.name for file, label in labels.items() if not label]
        notes.append(
            f"no labels were read: {edge_impulse.LABEL_FILE} has no single class for "
            f"{len(unlabelled_names):,} of the files, such as {path_text(unlabelled_names[0])}: "
            "label or remove them"
        )
        return {}
    spellings = {_to_words(name): name for name in classes or ()}
    labels = {file: _label_by_name(file.stem, spellings) for file in files}
    if are_long:  # no model confirms a name, and a single file would make a class
        labels = {file: "" if _names_no_class(name) else name for file, name in labels.items()}
    if numbered := _label_by_leading_numbers(labels, classes or ()):
        labels = numbered
    class_names = set(labels.values()) - {""}
    # Without a model, a prefix must recur unless files are long. With one, it must be a class.
    is_plausible = (
        are_long or len(class_names) < len(files)
        if classes is None
        else class_names.intersection(classes)
    )
    if (
        # Classes need two names or more, each with a letter unless the model confirms numbers.
        len(class_names) < 2
        or not is_plausible
        or not (numbered or all(re.search(r"[^\W\d_]", name) for name in class_names))
    ):
        return {}
    first = next(file for file in files if labels[file])
    first_name = _name_real_file(folder, first, joined)
    if classes is None and (_has_two_fields(class_names) or all(map(_PERSON.search, class_names))):
        pattern = _suggest_two_fields(first.stem)
        option = (
            suggest_option(pattern, joined.values())
            if joined
            else f"--file-pattern, as in '{pattern}'"
        )
        notes.append(
            path_text(
                f"no labels were read, as a name such as {first_name} may hold both a class and a "
                f"group: give {option}"
            )
        )
        return {}
    notes.append(
        path_text(f"the files' names are their classes: {first_name} is '{labels[first]}'")
    )
    return labels


def _label_by_leading_numbers(
    labels: Mapping[Path, str], classes: Sequence[str]
) -> dict[Path, str]:
    """Return the `labels` if names such as ``7_a.png`` begin with the model's `classes`; else none.

    Files are numbered too, so most must have a class, and classes must recur. Another number then
    counts as a label, so that it is named as unknown.
    """
    known_labels = [label for label in labels.values() if label in classes]
    has_numbers = any(map(str.isdecimal, known_labels))
    if not has_numbers or 2 * len(known_labels) <= len(labels):
        return {}
    if len(known_labels) < _MIN_FILES_OF_NUMBERED_CLASS * len(set(known_labels)):
        return {}
    return {
        file: label if label in classes else "".join(takewhile(str.isdecimal, file.stem)) or label
        for file, label in labels.items()
    }


def _suggest_two_fields(stem: str) -> str:
    """Return a pattern for names such as `stem`, with its own separators."""
    first, *later_separators = re.findall(r"[ _-]", stem) or ["_"]
    return f"{{label}}{first}{{group}}" + (f"{later_separators[0]}*" if later_separators else "")


def _has_two_fields(kinds: set[str]) -> bool:
    """Return whether most names combine two fields, as ``anna_walk``, ``anna_run``, ``bo_run``."""
    pairs = [parts for kind in kinds if len(parts := re.split(r"[ _-]", kind, maxsplit=1)) == 2]
    firsts, ends = (Counter(pair[position] for pair in pairs) for position in (0, 1))
    return 2 * sum(firsts[first] > 1 and ends[end] > 1 for first, end in pairs) > len(kinds)


def _to_words(text: str) -> tuple[str, ...]:
    return tuple(re.findall(r"\d+|[^\W\d_]+", fold_name(text)))


def _strip_counter(stem: str) -> str:
    """Return a name up to its last letter, with the accents that follow that as separate marks."""
    letters = [index for index, char in enumerate(stem) if unicodedata.category(char)[0] in "LM"]
    return stem[: letters[-1] + 1] if letters else ""


def _label_by_name(stem: str, spellings: dict[tuple[str, ...], str]) -> str:
    """Return the class that a file's name gives, such as ``walk`` for ``walk_12`` or ``walk.a7``.

    `spellings` has the model's classes by their lower-case words. The longest one that begins the
    name is preferred.
    """
    words = _to_words(stem)
    prefix_classes = (spellings.get(words[:count]) for count in range(len(words), 0, -1))
    plain = stem.partition(".")[0] if "." in stem else _strip_counter(stem)
    return next(filter(None, prefix_classes), strip_split(plain) or plain)
