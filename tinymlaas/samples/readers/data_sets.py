"""Finds the files of a data set in a folder, and the class of each. All commands use these rules.

A class is the name of a subfolder, an entry in Edge Impulse's list, or the start of a file's name.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from pathlib import Path

import numpy as np

from tinymlaas.contract.codes import about_file, with_text
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import path_text
from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers import edge_impulse

WAV = (".wav",)
_NOISES = "_background_noise_"
_LOGS, _TEXT, _JSON = (".csv", ".tsv", ".cbor"), ".txt", ".json"
_NO_LOG = re.compile(r"readme|licen[cs]e|notes|classes|(.*\.)?labels", re.IGNORECASE)
_TRAINING, _TESTING = ("train", "training"), ("test", "testing", "val", "valid", "validation")
_MAX_NOTES = 20


def walk(folder: Path) -> Iterator[Path]:
    """Yield the files at any depth of `folder`, skipping files and folders that begin with a dot.

    A folder's own files come first, sorted by name, and then those of its subfolders, also by name.
    Symbolic links to folders are followed, but a folder that was already visited under another path
    is skipped, so a cycle of links ends.
    """
    seen = set()
    for parent, folders, files in os.walk(folder, followlinks=True):
        real = os.path.realpath(parent)
        folders[:] = [] if real in seen else sorted(f for f in folders if not f.startswith("."))
        if real not in seen:
            yield from (Path(parent, name) for name in sorted(files) if not name.startswith("."))
        seen.add(real)


def list_sample_files(folder: Path, suffixes: Sequence[str]) -> list[Path]:
    """Return the files with one of the `suffixes` in `folder`, at any depth.

    The subfolders take turns, so that the first few files cover all classes. Speech Commands keeps
    long noises in `_NOISES`, which is skipped; its ``_silence_`` and ``_unknown_`` are classes.
    """
    classes = defaultdict[str | None, list[Path]](list)
    for file in walk(folder):
        if file.suffix.lower() in suffixes:
            classes[find_subfolder(folder, file)].append(file)
    classes.pop(_NOISES, None)
    return [file for turn in zip_longest(*classes.values()) for file in turn if file is not None]


def list_logs(folder: Path) -> list[Path]:
    """Return the sensors' logs in `folder`, in the order of `list_sample_files`."""
    files = list_sample_files(folder, (*_LOGS, _TEXT, _JSON))
    logs = {file for file in files if is_log(file)}
    # A text beside a log of the same name has its events.
    stems = {file.with_suffix("") for file in logs}
    return [f for f in files if f in logs or (is_text(f) and f.with_suffix("") not in stems)]


def is_log(file: Path) -> bool:
    """Return whether a file of a data set is a table, or one of Edge Impulse's samples."""
    return (file.suffix.lower() in _LOGS or _is_json_log(file)) and not _NO_LOG.fullmatch(file.stem)


def is_text(file: Path) -> bool:
    """Return whether a file of a data set is a ``.txt`` file that may be a log."""
    return file.suffix.lower() == _TEXT and not _NO_LOG.fullmatch(file.stem)


def _is_json_log(path: Path) -> bool:
    if path.suffix.lower() != _JSON:
        return False
    try:
        with path.open("rb") as file:
            return edge_impulse.is_sample(file.read(edge_impulse.START_BYTES))
    except OSError:  # reading it says why
        return True


def find_splits(folder: Path) -> list[Path]:
    """Return the subfolders of a split data set, such as ``training`` and ``testing``."""
    found = sorted(each for each in folder.glob("[!.]*") if each.is_dir())
    exported = (folder / edge_impulse.LABEL_FILE).is_file()
    named = all(each.name.casefold() in (*_TRAINING, *_TESTING) for each in found)
    return found if named and (len(found) > 1 or exported) else []


def choose_split(folder: Path, notes: list[str], *, training: bool) -> Path:
    """Return the part of a split data set for `training`, or else for testing; or all `folder`."""
    # Ultralytics has its parts as images/train and images/val, beside labels/train and so on.
    splits = find_splits(folder) or find_splits(folder / "images")
    splits = [each for each in splits if any(_iter_content(each))]
    if not splits:
        return folder
    order = (*_TRAINING, *_TESTING) if training else (*_TESTING, *_TRAINING)
    chosen = min(splits, key=lambda each: order.index(each.name.casefold()))
    if others := [each.name for each in splits if each != chosen]:
        notes.append(f"only the folder {chosen.name} was read, and not {' or '.join(others)}")
    return chosen


def _iter_content(folder: Path) -> Iterator[Path]:
    lists = (edge_impulse.LABEL_FILE, edge_impulse.BOX_FILE)
    return (file for file in walk(folder) if file.name not in lists)


def find_subfolder(folder: Path, file: Path) -> str | None:
    """Return the name of the subfolder of `folder` that has `file`; None if it is in none."""
    first, *deeper = file.parts[len(folder.parts) :]
    return first if deeper else None


def folder_labels(folder: Path, files: Sequence[Path]) -> Array | None:
    """Return the name of each file's subfolder, or None if all `files` lie directly in `folder`.

    Raises:
        UsageError: only some of the files are in a subfolder.
    """
    names = [find_subfolder(folder, file) for file in files]
    if not any(names):
        return None
    if None in names:
        loose = files[names.index(None)]
        raise UsageError(f"{loose} is in no folder of a class: move it into one, or away")
    return to_labels(list(map(str, names)))


def to_labels(names: Sequence[str]) -> Array:
    """Return the `names` of classes as an array, of integers if all are numbers."""
    numbered = all(name.isascii() and name.isdigit() and len(name) < 10 for name in names)
    return np.array([*map(int, names)] if numbered else names)


def label_loose_files(
    folder: Path, files: Sequence[Path], classes: Sequence[str] | None, notes: list[str]
) -> dict[Path, str]:
    """Return the class of each of the `files`, which lie directly in `folder`; or else nothing.

    Their names count only if they begin in several ways, and with one of the model's `classes`.
    Where these are not known (None), a beginning must repeat instead.

    Raises:
        UsageError: Edge Impulse's list cannot be read.
    """
    listed = edge_impulse.read_entries(folder)
    labels = {file: edge_impulse.find_entry(listed, file).label for file in files}
    if all(labels.values()):
        return labels
    if any(edge_impulse.find_entry(listed, file).periods for file in files):
        lacking = [file.name for file, label in labels.items() if not label]
        notes.append(
            f"no labels were read: {edge_impulse.LABEL_FILE} has no single class for "
            f"{len(lacking):,} of the files, such as {path_text(lacking[0])}: label or remove them"
        )
        return {}
    spellings = {_to_words(name): name for name in classes or ()}
    labels = {file: _label_by_name(file.stem, spellings) for file in files}
    kinds = set(labels.values())
    likely = len(kinds) < len(files) if classes is None else kinds.intersection(classes)
    if len(kinds) < 2 or not likely or not all(re.search(r"[^\W\d_]", each) for each in kinds):
        return {}
    first = files[0]
    notes.append(
        path_text(f"the files' names are their classes: {first.name} is '{labels[first]}'")
    )
    return labels


def _to_words(text: str) -> tuple[str, ...]:
    return tuple(re.findall(r"\d+|[^\W\d_]+", text.casefold()))


def _label_by_name(stem: str, spellings: dict[tuple[str, ...], str]) -> str:
    """Return the class that a file's name begins with; or else its part before a dot or a count."""
    words = _to_words(stem)
    known = (spellings.get(words[:count]) for count in range(len(words), 0, -1))
    plain = stem.partition(".")[0] if "." in stem else re.sub(r"[\W\d_]+$", "", stem)
    return next(filter(None, known), plain)


class FileNotes:
    """Collects remarks on many files, so that each is told once, with the first of its files."""

    def __init__(self) -> None:
        """Start without remarks."""
        self._files: dict[str, list[str]] = {}

    def add(self, file: str, remark: str) -> None:
        """Record a `remark` on `file`; it may begin with that name."""
        plain = with_text(remark, remark.removeprefix(f"{file}: "))
        self._files.setdefault(plain, []).append(file)

    def summarise(self) -> tuple[str, ...]:
        """Return the remarks for the user, at most `_MAX_NOTES` and a count of the others."""
        notes: list[str] = [
            about_file(path_text(f"{first}{f' and {len(more):,} more' if more else ''}"), text)
            for text, (first, *more) in self._files.items()
        ]
        rest = [f"and {len(notes) - _MAX_NOTES:,} more notes"] if notes[_MAX_NOTES:] else []
        return (*notes[:_MAX_NOTES], *rest)
