"""Finds the files of a folder that are not read, and the folders of classes that have none."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.text import fold_name, path_text
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.data_sets import NOISES, Split, is_named_as_list
from tinymlaas.data.samples.folders.file_labels import match_pattern

_NOISE = re.compile(r"[\W_]*(background[\W_]?noise|background|noise)s?[\W_]*", re.IGNORECASE)
# The folders that a project has beside its recordings, by their names or by their files.
_PROJECT_FOLDER = re.compile(
    r"__\w+__|(doc|plot|figure|script|notebook|model|result|output|label|annotation)s?|meta(data)?"
    r"|out|src|build",
    re.IGNORECASE,
)
_PROJECT_SUFFIXES = (".py", ".ipynb", ".ino", ".c", ".cpp", ".h", ".onnx", ".tflite", ".keras")
# For each kind of sample, the formats that hold the same and must be converted first.
_UNREAD_FORMATS = {
    file_types.SOUND: file_types.OTHER_AUDIO,
    file_types.PICTURE: file_types.OTHER_PICTURE,
    file_types.TABLE: file_types.WORKBOOK,
}


def is_noise(name: str) -> bool:
    """Return whether a folder or label of this name has background noise, which needs no class."""
    return _NOISE.fullmatch(name) is not None


def refuse_empty_classes(empty: Iterable[str], usable: Iterable[str], *notes: str) -> UsageError:
    """Return the error for classes that are `empty`, beside `usable` ones."""
    reason = Code.CLASS_WITHOUT_FILES(
        classes=name_list(sorted(empty)), others=name_list(sorted(usable))
    )
    return UsageError(reason, *notes)


def find_omissions(
    split: Split,
    paths: Iterable[Path],
    labels: Mapping[Path, str | None],
    pattern: str | None,
    model_classes: Collection[str] = (),
) -> LeftOut:
    """Return how many samples of a `split` are not read, and which folders of classes have none.

    `paths` are the data set's files. `labels` has those that are read, each with the class that
    its path gives. Files that the user's `pattern` does not match are left out on purpose.
    """
    # Comparing the parts is many times as fast as `Path.is_relative_to`.
    prefix = split.folder.parts
    files = split.select([path for path in paths if path.parts[: len(prefix)] == prefix])
    class_level = _list_class_level(split.folder, files, labels)
    suffixes = tuple({path.suffix.lower() for path in labels})
    unread_suffixes = file_types.list_suffixes(
        *(other for kind, other in _UNREAD_FORMATS.items() if {*kind.suffixes} & {*suffixes})
    )
    unread = [
        file
        for file in files
        if file not in labels
        and file.name.lower().endswith(suffixes + unread_suffixes)
        and not is_named_as_list(file)
        and NOISES not in file.parts[len(prefix) :]
    ]
    if pattern is not None:
        unread = [*match_pattern(split.folder, unread, pattern)]
    known_names = {*map(fold_name, model_classes)}
    empty_classes = (
        path_text(name)
        for name, content in class_level.items()
        if not any(file.name.lower().endswith(suffixes) for file in content)
        and (fold_name(name) in known_names or _may_be_class(name, content))
    )
    return LeftOut().add(files=len(unread), classes=empty_classes)


def _list_class_level(
    root: Path, files: Sequence[Path], labels: Mapping[Path, str | None]
) -> dict[str, list[Path]]:
    """Return the `files` by the name of each folder that is a class's, or lies beside one."""
    labelled_folders = {(file.parent, label) for file in files if (label := labels.get(file))}
    parents = {
        class_folder.parent.parts
        for folder, label in labelled_folders
        for class_folder in _find_class_folders(root, folder, label)
    }
    content = defaultdict[str, list[Path]](list)
    spellings = dict[str, str]()
    for parent in sorted(parents):
        for child in sorted(Path(*parent).glob("[!.]*")):
            if child.is_dir():
                content[spellings.setdefault(fold_name(child.name), child.name)] += []
    for depth in {*map(len, parents)}:
        for file in files:
            if file.parts[:depth] in parents and len(file.parts) > depth + 1:
                content[spellings[fold_name(file.parts[depth])]].append(file)
    return content


def _find_class_folders(root: Path, folder: Path, label: str) -> Iterator[Path]:
    """Yield `folder` and its parents inside `root`, as far as they are named by the `label`."""
    for candidate in (folder, *folder.parents)[: max(len(folder.parts) - len(root.parts), 0)]:
        if path_text(candidate.name).lstrip("0") == path_text(label).lstrip("0"):
            yield candidate


def _may_be_class(name: str, files: Sequence[Path]) -> bool:
    """Return whether a folder without samples is meant as a class, by its `name` and `files`."""
    has_programs = any(file.name.lower().endswith(_PROJECT_SUFFIXES) for file in files)
    has_only_plots = bool(files) and all(map(file_types.PICTURE.has_suffix, files))
    return not (is_noise(name) or _PROJECT_FOLDER.fullmatch(name) or has_programs or has_only_plots)
