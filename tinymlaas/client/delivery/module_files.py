"""Writes a module and its provenance into a folder, each file completely or not at all."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from tinymlaas.client.own_files import is_own_file, refuse_foreign_file
from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.data.user_files.folder_walk import walk_visible
from tinymlaas.module.signing.provenance import envelope_name
from tinymlaas.system import files, guardian, seals

OTHER_MODULE_NAME = "choose another folder with -o DIR, or another name with --name NAME"


def check_directory(directory: Path) -> None:
    """Check early that an output `directory` can be written or created, without creating it.

    Raises:
        UsageError: it, or what there is of the path to it, is no folder or cannot be written, or
            its name cannot be reported, being no text.
    """
    try:
        str(directory).encode()
    except UnicodeEncodeError:
        raise UsageError(
            f"cannot write into {directory}: its name is not UTF-8 text. Choose another folder "
            "with -o"
        ) from None
    existing_part = directory.absolute()
    while not existing_part.exists() and existing_part != existing_part.parent:
        existing_part = existing_part.parent
    if not existing_part.is_dir():
        raise UsageError(
            f"cannot write into {directory}: {existing_part} is not a folder. Choose another folder"
        )
    if not os.access(existing_part, os.W_OK | os.X_OK):
        raise UsageError(
            f"cannot write into {directory}: permission denied. Choose another folder with -o"
        )


def check_file(path: Path, keep: Iterable[object] = ()) -> None:
    """Reject an output `path` that cannot be written, or is one of the inputs in `keep`.

    An input that is no path, such as an array or None, cannot be replaced and is skipped.

    Raises:
        UsageError: says why.
    """
    check_directory(path.parent)
    if path.exists() and not path.is_file():
        raise UsageError(f"cannot write {path}: it is a folder or a device; name a file")
    for input_file in keep:
        if isinstance(input_file, str | os.PathLike) and _is_input(path, Path(input_file)):
            raise UsageError(f"cannot write {path}: it is an input; name another file")


def choose_output(
    user_path: Path | str | None, default: Path, keep: Iterable[object], option: str = "-o"
) -> Path:
    """Return the `user_path` that was given with `option`, or else `default`, once checked.

    Neither may be one of the inputs in `keep`, and `default` may replace only a file of ours.

    Raises:
        UsageError: the file cannot be written, or must not be replaced.
    """
    path = Path(user_path or default)
    check_file(path, keep)
    if not user_path:
        refuse_foreign_file(path, f"name the output with {option}")
    return path


def check_module_path(path: Path) -> None:
    """Check that a module and its provenance at `path` would replace no file of the user's.

    Raises:
        UsageError: they would.
    """
    for name in (path.name, envelope_name(path.name)):
        refuse_foreign_file(path.with_name(name), OTHER_MODULE_NAME)


def check_report_path(path: Path, option: str) -> None:
    """Reject a `path` for an HTML report that the user has given as `option`; see `check_file`."""
    if path.suffix.lower() not in {".html", ".htm"}:
        raise UsageError(f"{option} {path}: name a FILE.html; a browser prints it as PDF")
    check_file(path)


def write_file(path: Path, content: bytes) -> None:
    """Write a file completely or not at all, in a folder that is made if need be.

    A new file gets the mode that the umask allows, and one that is replaced keeps its mode.

    Raises:
        UsageError: it cannot be written.
    """
    check_file(path)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        former_mode = path.stat().st_mode if path.exists() else None
        files.replace(path, content, path.parent, (former_mode or files.ORDINARY_FILE) & 0o777)
        if former_mode is not None:  # which the umask may have narrowed
            path.chmod(former_mode & 0o777)
    except OSError as error:
        raise UsageError(
            f"cannot write {path}: {error.strerror or error}. Check the folder's permissions and "
            "free space, or choose another path"
        ) from None


def write_model(model: bytes, path: Path) -> None:
    """Write an ONNX or TFLite `model` like `write_file`, and seal it as ours."""
    write_file(path, seals.seal_model(model))


def image_name(archive_file: str) -> str:
    """Return the file name of the linked image that is saved beside a module's archive."""
    return f"{archive_file}.image"


def write_module(archive: bytes, envelope: bytes, path: Path) -> None:
    """Write `archive` to `path` and `envelope` beside it, in a folder that is made if need be.

    The old envelope goes first, so that at no moment an archive lies beside provenance of another
    one that could be taken for its own.

    Raises:
        Failure: they cannot be written; `check_directory` had found no reason why.
    """
    envelope_path = path.with_name(envelope_name(path.name))
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with guardian.scratch_folder("delivery", path.parent) as folder:
            (folder / "module").write_bytes(archive)
            (folder / "envelope").write_bytes(envelope)
            if envelope_path.is_file():  # a folder of that name is not ours to remove
                _move(envelope_path, folder / "former")
            envelope_path.unlink(missing_ok=True)
            try:
                _move(folder / "module", path)
            except OSError:  # on Windows another program may have the old archive open
                with contextlib.suppress(FileNotFoundError):
                    _move(folder / "former", envelope_path)
                raise
            _move(folder / "envelope", envelope_path)
    except OSError as error:
        raise Failure(
            f"cannot write {path}: {error.strerror or error}. Check the folder's permissions and "
            "free space, or choose another path"
        ) from None


def move_module(path: Path, directory: Path) -> None:
    """Move the module at `path`, and all other files of its folder, into `directory`.

    Raises:
        TinymlaasError: they cannot be written there.
    """
    envelope = path.with_name(envelope_name(path.name))
    write_module(path.read_bytes(), envelope.read_bytes(), directory / path.name)
    for file in sorted(path.parent.iterdir()):
        if file not in (path, envelope):
            write_file(directory / file.name, file.read_bytes())
        file.unlink()


def _is_input(path: Path, input_path: Path) -> bool:
    """Return whether `path` is `input_path`, or one of the user's files in that folder."""
    try:
        if path.is_file() and input_path.is_dir():
            return not is_own_file(path) and _is_in_folder(path, input_path)
        return path.samefile(input_path)
    except (OSError, ValueError):  # one is missing, or is a text that no file can be called
        return False


def _is_in_folder(path: Path, folder: Path) -> bool:
    """Return whether the file `path` lies in `folder`, or its readers reach it through a link."""
    real_path = path.resolve()
    return real_path.is_relative_to(folder.resolve()) or any(
        os.path.realpath(parent / name) == str(real_path)
        for parent, names in walk_visible(folder)
        for name in names
    )


def _move(source: Path, target: Path) -> None:
    files.retry_while_open(lambda: os.replace(source, target))
