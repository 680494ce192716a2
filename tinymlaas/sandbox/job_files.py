"""Transfers files into and out of the sandbox, as plain relative paths and their bytes.

The outside never reads a folder that a job has written to. Our code inside reads the job's folder
before the job ends. This code need not be trusted: the result is checked again where it is written.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.system.files import PLAIN

Files = dict[str, bytes]

MAX_FILES = 8192
MAX_BYTES = 512 << 20
_MAX_PATH_LENGTH = 240
_MAX_PATH_DEPTH = 16
_PART = re.compile(r"[A-Za-z0-9_.+=,@-]{1,128}")


class JobOutputTooLarge(CompilerCrashed):
    """A sandbox job has written more files or bytes than may leave it."""

    is_defect = False
    leaves_sandbox = True


def validate_relative_path(path: str) -> str:
    """Return `path` if it is plain and relative: no `..`, no control characters, not too long.

    Raises:
        CompilerCrashed: it is anything else.
    """
    parts = path.split("/")
    plain = all(_PART.fullmatch(part) and part not in {".", ".."} for part in parts)
    if not plain or len(path) > _MAX_PATH_LENGTH or len(parts) > _MAX_PATH_DEPTH:
        raise CompilerCrashed(
            f"a file is called {path[:80]!a}: that is not a plain relative name, so it cannot "
            "enter or leave the sandbox"
        )
    return path


def write(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write `files` below `folder`, to which nobody else has access.

    Raises:
        CompilerCrashed: a name is not plain; then nothing is written.
        OSError: it cannot be written.
    """
    for path in files:
        validate_relative_path(path)
    try:
        for path, content in files.items():
            target_path = folder / path
            target_path.parent.mkdir(parents=True, exist_ok=True)
            with target_path.open("xb") as file:
                file.write(content)
    except (FileExistsError, NotADirectoryError):
        raise CompilerCrashed(f"{path} is both a file and a folder, or appears twice") from None


def read(folder: Path, most_bytes: int = MAX_BYTES, most_files: int = MAX_FILES) -> Files:
    """Return all regular files below `folder`, by path.

    Raises:
        CompilerCrashed: it has a link, device, pipe or unusual name, or too many bytes.
    """
    files: Files = {}
    left = most_bytes
    for path, real_path in _walk_files(folder, most_files):
        content = _read_regular_file(real_path, path, left)
        left -= len(content)
        files[path] = content
    return files


def _walk_files(folder: Path, max_files: int) -> Iterator[tuple[str, str]]:
    count = 0
    todo = [(str(folder), "")]
    while todo:
        real_folder, prefix = todo.pop()
        with os.scandir(real_folder) as entries:
            for entry in sorted(entries, key=lambda child: child.name):
                count += 1
                if count > max_files:
                    raise JobOutputTooLarge(f"the sandbox job wrote more than {max_files:,} files")
                path = validate_relative_path(prefix + entry.name)
                if entry.is_symlink():
                    raise CompilerCrashed(
                        f"{path} is a symbolic link; only regular files can leave the sandbox"
                    )
                if entry.is_dir(follow_symlinks=False):
                    todo.append((entry.path, f"{path}/"))
                else:
                    yield path, entry.path


def _read_regular_file(real_path: str, path: str, max_bytes: int) -> bytes:
    # O_NONBLOCK: a pipe that was just put there would block us.
    try:
        descriptor = os.open(real_path, os.O_RDONLY | PLAIN | getattr(os, "O_NONBLOCK", 0))
    except OSError as error:
        raise CompilerCrashed(f"{path} cannot be read: {error.strerror}") from None
    with os.fdopen(descriptor, "rb") as file:
        facts = os.fstat(file.fileno())
        if not stat.S_ISREG(facts.st_mode):
            raise CompilerCrashed(
                f"{path} is not a regular file; only regular files can leave the sandbox"
            )
        if facts.st_nlink != 1:
            raise CompilerCrashed(
                f"{path} has another name (a hard link); only regular files can leave the sandbox"
            )
        content = file.read(min(facts.st_size, max_bytes) + 1)
    if len(content) > max_bytes:
        raise JobOutputTooLarge(f"{path} makes the sandbox job's output larger than allowed")
    return content
