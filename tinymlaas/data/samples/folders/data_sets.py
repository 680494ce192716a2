"""Finds the files of a data set in a folder, and its splits. All commands use these rules.

The module also decides which unreadable files can be left out, and sums up remarks on many files.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path

from tinymlaas.contract.codes import about_file, with_text
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.formats import edge_impulse
from tinymlaas.data.user_files.folder_walk import walk_visible

NOISES = "_background_noise_"
_LOGS = file_types.list_suffixes(file_types.TABLE, file_types.CBOR)
# The stems of files that describe a data set, and are no logs.
_NO_LOG = re.compile(r"readme|licen[cs]e|notes|classes|(.*\.)?labels", re.IGNORECASE)
_TRAINING = ("train", "training")
_TESTING = ("test", "testing", "val", "valid", "validation")
SPLIT_NAMES = (*_TRAINING, *_TESTING)
# A split's name at the end of a file's name (group 1), or as its first word (group 2).
_SPLIT_IN_NAME = re.compile(
    r"[ _.-]*(train(?:ing)?|test(?:ing)?|(?<![a-z])val(?:id|idation)?)\d*$"
    r"|^(train(?:ing)?|test(?:ing)?|val(?:id|idation)?)[ _-]+(?=[a-z])",
    re.IGNORECASE,
)
# Remarks that differ only in these numbers are of one kind.
_NUMBERS_IN_REMARK = re.compile(r"(?<= )\d[\d,.]*(?=[ :,%]|$)( places?)?")
# The remarks which say that data was lost.
_DATA_LEFT_OUT = re.compile(r"left out damaged|so the file was left out")
# The last sentence of an error, which is its next step. A colon would follow a file's name.
_NEXT_STEP = re.compile(r"\. [A-Z][^:]*$|$")
_MAX_NOTES = 20
_MAX_NAMED_FILES = 8
# One file in this many may be unreadable. A data set of very few files can spare none.
_FILES_PER_BAD_FILE = 10
_MIN_FILES_TO_SPARE_ONE = 4


@dataclass(frozen=True)
class Split:
    """A part of a data set, such as its test split.

    Attributes:
        name: The split's name; empty for a data set that is not split.
        folder: The folder with its files.
        only: If set, only these files of the folder belong to it.
        without: Files of the folder that are no samples, such as lists of labels.
    """

    name: str
    folder: Path
    only: frozenset[Path] | None = None
    without: frozenset[Path] = frozenset()

    @property
    def is_training(self) -> bool:
        """Whether its name says that it is for training."""
        return self.name.casefold() in _TRAINING

    def select(self, files: Sequence[Path]) -> list[Path]:
        """Return those of the folder's `files` that belong to it."""
        files = [file for file in files if file not in self.without] if self.without else files
        return [file for file in files if self.only is None or file in self.only]


def is_for_testing(split: str) -> bool:
    """Return whether `split` names a test or validation split; False if it is empty."""
    return bool(split) and split.casefold() not in _TRAINING


def name_inside(folder: Path, file: Path) -> str:
    """Return the path of a `file` inside its `folder`, as messages and the index have it."""
    return path_text("/".join(file.parts[len(folder.parts) :]))


def walk(folder: Path, suffixes: Sequence[str] = ("",)) -> Iterator[Path]:
    """Yield the files with one of the `suffixes` in `folder`, in the order of `walk_visible`.

    A compressed recording is skipped if it has been converted to a WAV file of its name.
    """
    for parent, names in walk_visible(folder):
        converted = _list_converted_sounds(names)
        for name in names:
            if name.lower().endswith(tuple(suffixes)) and name not in converted:
                yield parent / name


def _list_converted_sounds(names: Sequence[str]) -> set[str]:
    """Return the compressed recordings among a folder's files that are there as WAV too."""
    compressed = [name for name in names if name.lower().endswith(file_types.COMPRESSED_SUFFIXES)]
    if not compressed:
        return set()
    stems = {name.rpartition(".")[0] for name in names if file_types.WAV.has_suffix(name)}
    # A converter replaces the suffix, or adds one.
    return {name for name in compressed if name in stems or name.rpartition(".")[0] in stems}


def list_sample_files(folder: Path, suffixes: Sequence[str]) -> list[Path]:
    """Return the files with one of the `suffixes` in `folder`, at any depth.

    The subfolders take turns, so that the first few files cover all classes. Speech Commands keeps
    long noises in `NOISES`, which is skipped; its ``_silence_`` and ``_unknown_`` are classes.
    """
    classes = defaultdict[str | None, list[Path]](list)
    for file in walk(folder, suffixes):
        classes[find_subfolder(folder, file)].append(file)
    classes.pop(NOISES, None)
    return [file for turn in zip_longest(*classes.values()) for file in turn if file is not None]


def list_logs(folder: Path) -> list[Path]:
    """Return the sensors' logs in `folder`, in the order of `list_sample_files`."""
    files = list_sample_files(
        folder, _LOGS + file_types.list_suffixes(file_types.TEXT, file_types.JSON)
    )
    logs = {file for file in files if is_log(file)}
    # A .txt file with the same stem as a log lists that log's events, and is not a log itself.
    stems = {file.with_suffix("") for file in logs} if len(logs) < len(files) else set()
    usual_logs = [f for f in files if f in logs or (is_text(f) and f.with_suffix("") not in stems)]
    other_texts = [] if logs else list_sample_files(folder, file_types.OTHER_TEXT.suffixes)
    # Without any tables, files such as .dat are the logs if they outnumber the .txt files.
    return max(usual_logs, other_texts, key=len)


def is_log(file: Path) -> bool:
    """Return whether a file of a data set is a table, or one of Edge Impulse's samples."""
    return (file.suffix.lower() in _LOGS or _is_json_log(file)) and not _NO_LOG.fullmatch(file.stem)


def is_named_as_list(file: Path) -> bool:
    """Return whether a file's name, such as ``labels.csv``, shows that it is no log."""
    return _NO_LOG.fullmatch(file.stem) is not None


def is_text(file: Path) -> bool:
    """Return whether a file of a data set is a ``.txt`` file that may be a log."""
    return file_types.TEXT.has_suffix(file) and not _NO_LOG.fullmatch(file.stem)


def _is_json_log(path: Path) -> bool:
    if not file_types.JSON.has_suffix(path):
        return False
    try:
        with path.open("rb") as file:
            return edge_impulse.is_sample(file.read(edge_impulse.START_BYTES))
    except OSError:  # reading it says why
        return True


def list_test_paths(path: Path) -> list[Path]:
    """Return the folders of a split data set that are not for training, or else `path` itself."""
    splits = find_splits(path) if path.is_dir() else []
    return [split for split in splits if is_for_testing(split.name)] or [path]


def find_splits(folder: Path) -> list[Path]:
    """Return the subfolders of a split data set, such as ``training`` and ``testing``."""
    subfolders = sorted(child for child in folder.glob("[!.]*") if child.is_dir())
    split_folders = [
        subfolder for subfolder in subfolders if subfolder.name.casefold() in SPLIT_NAMES
    ]
    if (folder / edge_impulse.LABEL_FILE).is_file() or len(split_folders) == len(subfolders) > 1:
        return split_folders
    # A lone folder named "train" or "test" may be a class, such as the sound of a train.
    return split_folders if has_both_splits([subfolder.name for subfolder in split_folders]) else []


def list_splits(folder: Path, notes: list[str]) -> list[Split]:
    """Return the training, validation and test splits of the data set in `folder`.

    They are recognised by the names of subfolders or of files. Without any, the whole folder is one
    unnamed split. What belongs to no split is reported in `notes`.
    """
    # Ultralytics has its parts as images/train and images/val, beside labels/train and so on.
    folders = find_splits(folder) or find_splits(folder / "images")
    if filled := [subfolder for subfolder in folders if any(_iter_content(subfolder))]:
        siblings = sorted(child for child in filled[0].parent.glob("[!.]*") if child not in folders)
        if stray_names := [
            sibling.name for sibling in siblings if sibling.is_dir() and any(walk(sibling))
        ]:
            notes.append(describe_left_out(stray_names, "a folder beside the splits"))
        return [Split(subfolder.name, subfolder) for subfolder in filled]
    # Without folders for the splits, look for them in the names of the files.
    tables = [
        x for x in folder.glob("[!.]*") if is_log(x) or is_text(x) or file_types.NPY.has_suffix(x)
    ]
    names = {file: find_split_in_name(file.stem) for file in sorted(tables)}
    stray_names = [file.name for file, name in names.items() if not name]
    # Names give the splits only if both kinds occur, and more than half of the files have one.
    if not has_both_splits([*names.values()]) or 2 * len(stray_names) >= len(names):
        return [Split("", folder)]
    suffixes = _LOGS + file_types.list_suffixes(file_types.SOUND, file_types.PICTURE)
    if any(file.parent != folder for file in list_sample_files(folder, suffixes)):
        return [Split("", folder)]  # the tables list the files of the folders
    notes += [describe_left_out(stray_names, "in none of the splits")] if stray_names else []
    return [
        Split(split, folder, frozenset(file for file, name in names.items() if name == split))
        for split in sorted(set(names.values()) - {""})
    ]


def choose_split(folder: Path, notes: list[str], *, training: bool) -> Split:
    """Return a data set's training split if `training` is set, and otherwise its test split.

    If it lacks that split, another one or the whole folder is used. `notes` gets what was skipped.
    """
    splits = list_splits(folder, notes)
    order = ("", *_TRAINING, *_TESTING) if training else ("", *_TESTING, *_TRAINING)
    best_split = min(splits, key=lambda split: order.index(split.name.casefold()))
    if skipped_names := [split.name for split in splits if split != best_split]:
        kind = "folder" if best_split.only is None else "split"
        notes.append(
            f"only the {kind} {best_split.name} was read, and not {' or '.join(skipped_names)}"
        )
    return best_split


def strip_split(stem: str) -> str:
    """Remove a word such as ``train`` or ``test`` from the start or the end of a file's name."""
    match = _SPLIT_IN_NAME.search(stem)
    # Only a separate word counts: the "test" in "contest" stays.
    return _SPLIT_IN_NAME.sub("", stem) if match and not match[0].isalnum() else stem


class UnusedFiles(str):
    """A note on files that have no place in a data set. A detector plays them all the same."""


def describe_left_out(names: Sequence[str], reason: str) -> str:
    """Return the note that the files or folders with these `names` were left out."""
    remainder = f" and {len(names) - 1:,} more" if names[1:] else ""
    return UnusedFiles(path_text(f"left out {names[0]}{remainder}: {reason}"))


def find_split_in_name(stem: str) -> str:
    """Return the split in a file's name, such as ``test`` for ``Gun_TEST``; or else ""."""
    match = _SPLIT_IN_NAME.search(stem)
    return (match[1] or match[2]).casefold() if match else ""


def has_both_splits(names: Sequence[str]) -> bool:
    """Return whether the `names` have one for training and one for testing."""
    folded = {*map(str.casefold, names)}
    return not folded.isdisjoint(_TRAINING) and not folded.isdisjoint(_TESTING)


def _iter_content(folder: Path) -> Iterator[Path]:
    lists = (edge_impulse.LABEL_FILE, edge_impulse.BOX_FILE)
    return (file for file in walk(folder) if file.name not in lists)


def find_subfolder(folder: Path, file: Path) -> str | None:
    """Return the name of the subfolder of `folder` that has `file`; None if it is in none."""
    first, *deeper = file.parts[len(folder.parts) :]
    return first if deeper else None


def describe_left_out_file(error: UsageError) -> str:
    """Return the note on a file that is left out because of `error`, with its next step last."""
    return _NEXT_STEP.sub(r", so the file was left out\g<0>", error.reasons[0], count=1)


class BadFiles:
    """Decides whether a data set can do without the files that cannot be read.

    It can spare one file, or a tenth of many, but not the last one of a class.
    """

    def __init__(self, labels: Iterable[object]) -> None:
        """Begin with the class of each file, or None where that is not known."""
        # The number of files that each class still has.
        self._left = Counter(map(str, labels))
        self._count = self._left.total()
        self._errors = list[UsageError]()

    def leave_out(self, error: UsageError, label: object) -> str:
        """Count a file of the class `label` that has caused `error`, and return the note on it.

        Raises:
            UsageError: the data set cannot do without it.
        """
        self._errors.append(error)
        self._left[str(label)] -= 1
        if self._count < _MIN_FILES_TO_SPARE_ONE or not self._left[str(label)]:
            raise error
        if len(self._errors) > max(self._count // _FILES_PER_BAD_FILE, 1):
            raise self._errors[0]
        return describe_left_out_file(error)


class FileNotes:
    """Collects remarks on many files, so that each kind is told once, with its first file."""

    def __init__(self) -> None:
        """Start without remarks."""
        # For each kind of remark, the pairs of a file and its own text.
        self._files: dict[str, list[tuple[str, str]]] = {}

    def add(self, file: str, remark: str) -> None:
        """Record a `remark` on `file`; it may begin with that name."""
        plain = with_text(remark, remark.removeprefix(f"{file}: "))
        self._files.setdefault(_NUMBERS_IN_REMARK.sub("#", plain), []).append((file, plain))

    def summarise(self) -> tuple[str, ...]:
        """Return the remarks for the user, at most `_MAX_NOTES` and a count of the others."""
        notes = list[str]()
        # What was left out matters most, so it comes first, and a few files are named one by one.
        kinds = self._files.values()
        losses = [remarks for remarks in kinds if _DATA_LEFT_OUT.search(remarks[0][1])]
        for remarks in losses:
            if len(remarks) <= _MAX_NAMED_FILES:
                notes += (about_file(path_text(file), text) for file, text in remarks)
        summed = [remarks for remarks in losses if len(remarks) > _MAX_NAMED_FILES]
        summed += [remarks for remarks in kinds if not _DATA_LEFT_OUT.search(remarks[0][1])]
        # Each other kind gets one note, with its first file and a count of the rest.
        for (first, text), *further_remarks in summed:
            other_files = {file for file, _ in further_remarks} - {first}
            count = f" and {len(other_files):,} more" if other_files else ""
            subject = ""
            if other_files and any(other_text != text for _, other_text in further_remarks):
                count = f" (and {len(other_files):,} more, with other figures)"
            elif other_files and text.startswith(("was ", "is ", "has ")):
                subject = "each "
            notes.append(about_file(path_text(first + count), with_text(text, subject + text)))
        rest = [f"and {len(notes) - _MAX_NOTES:,} more notes"] if notes[_MAX_NOTES:] else []
        return (*notes[:_MAX_NOTES], *rest)
