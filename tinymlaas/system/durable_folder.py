"""Has the file system flush every write in a folder, for a server that does not do so itself.

SeaweedFS confirms a write while its index and metadata are only in memory, whatever its options
say. So its files get the attribute "synchronous updates", as by ``chattr -R +S +D``; see
ioctl_iflags(2). The owner can set it without root, and new files inherit it from their folder.

In a container: ``python -m tinymlaas.system.durable_folder FOLDER``, as the server's user.
"""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import errno
import fcntl
import os
import signal
import struct
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NoReturn

from tinymlaas.system.init_process import fork_if_pid_1

# From linux/fs.h, for 64-bit x86, Arm and RISC-V.
_GET_FLAGS = 0x80086601
_SET_FLAGS = 0x40086602
_SYNCHRONOUS_FILE = 0x8
_SYNCHRONOUS_FOLDER = 0x10000
_FLAGS = struct.Struct("I")
# From linux/inotify.h: IN_CREATE and IN_MOVED_TO.
_NEW_ENTRY_EVENTS = 0x100 | 0x80
_EVENT = struct.Struct("iIII")  # its last field is the length of the name that follows
_EVENT_BUFFER_BYTES = 1 << 16
_NOT_THE_SERVERS = "lost+found"


def make_durable(folder: Path) -> str | None:
    """Make all writes to the present and future files below `folder` synchronous.

    Return None, or a warning that says what is at risk because this cannot be done.
    """
    try:
        if not _is_mounted_synchronously(folder):
            _mark_tree(folder)
            _check_inheritance(folder)
    except OSError as error:
        return _describe_risk(folder, error)
    return None


def keep_durable(folder: Path, ready_file: Path) -> NoReturn:
    """Like `make_durable`, for a `folder` that is another user's; it prints its warnings.

    The top folder of a Kubernetes volume is root's, so it cannot get the attribute and pass it on.
    Each new entry is therefore marked and flushed as soon as it appears. `ready_file` is created
    when the present entries are done.
    """
    try:
        if not _is_mounted_synchronously(folder):
            events = _watch_new_entries(folder)
            with _skip_if_disk_is_full(), tempfile.TemporaryDirectory(dir=folder) as trial_folder:
                _mark_tree(Path(trial_folder))
                _check_inheritance(Path(trial_folder))
            _mark_entries(folder, os.listdir(folder))
            ready_file.touch()
            while True:
                _mark_entries(folder, _read_new_names(events))
    except OSError as error:
        _print_warning(_describe_risk(folder, error))
    ready_file.touch()
    while True:  # a sidecar that ends would be restarted, and would keep its pod from being ready
        signal.pause()


def _mark_entries(folder: Path, names: Sequence[str]) -> None:
    """Mark these entries of `folder`. One that cannot be marked does not stop the others."""
    for name in names:
        try:
            _mark_tree(folder / name)
        except OSError as error:
            _print_warning(_describe_risk(folder, error))


def _is_mounted_synchronously(folder: Path) -> bool:
    return bool(os.statvfs(folder).f_flag & os.ST_SYNCHRONOUS)


def _mark_tree(path: Path) -> None:
    """Mark a file, or a folder and then all that it holds, so that no new file is missed."""
    if path.name == _NOT_THE_SERVERS:
        return
    with contextlib.suppress(FileNotFoundError):  # a running server has just deleted it
        if path.is_file():
            _add_flag(path, _SYNCHRONOUS_FILE)
        elif path.is_dir():
            _add_flag(path, _SYNCHRONOUS_FILE)
            try:
                _add_flag(path, _SYNCHRONOUS_FOLDER)
            except OSError as error:
                # XFS lacks this one. Its log is written in order, so the next synchronous write
                # also saves all earlier changes to folders.
                if error.errno != errno.EOPNOTSUPP:
                    raise
            for entry in path.iterdir():
                _mark_tree(entry)


def _add_flag(path: Path, flag: int) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        flags = _read_flags(descriptor)
        if not flags & flag:
            fcntl.ioctl(descriptor, _SET_FLAGS, _FLAGS.pack(flags | flag))
            os.fsync(descriptor)  # for what was written before
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        os.close(descriptor)


def _read_flags(descriptor: int) -> int:
    (flags,) = _FLAGS.unpack(fcntl.ioctl(descriptor, _GET_FLAGS, bytes(_FLAGS.size)))
    return int(flags)


def _check_inheritance(folder: Path) -> None:
    """Raise OSError unless a new file in `folder` is synchronous. On Btrfs it is not."""
    with _skip_if_disk_is_full(), tempfile.TemporaryFile(dir=folder) as file:
        if not _read_flags(file.fileno()) & _SYNCHRONOUS_FILE:
            raise OSError(errno.EOPNOTSUPP, "new files do not inherit the attribute")


@contextlib.contextmanager
def _skip_if_disk_is_full() -> Iterator[None]:
    """Skip a trial that finds no room. That says nothing about the file system's attributes."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise


def _watch_new_entries(folder: Path) -> int:
    """Return a descriptor for `_read_new_names`; see inotify(7)."""
    libc = ctypes.CDLL(None, use_errno=True)
    events = int(libc.inotify_init())
    if events < 0 or libc.inotify_add_watch(events, bytes(folder), _NEW_ENTRY_EVENTS) < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"inotify: {os.strerror(number)}", str(folder))
    return events


def _read_new_names(events: int) -> list[str]:
    """Wait until the watched folder has new entries, and return their names."""
    data = os.read(events, _EVENT_BUFFER_BYTES)
    names = []
    while data:
        end = _EVENT.size + _EVENT.unpack_from(data)[-1]
        names.append(os.fsdecode(data[_EVENT.size : end].rstrip(b"\0")))
        data = data[end:]
    return names


def _describe_risk(folder: Path, error: OSError) -> str:
    if error.errno in (errno.EOPNOTSUPP, errno.ENOTTY):
        cause = f"the file system of {folder} cannot make its writes synchronous"
        advice = "keep that folder on ext4 or XFS, or mount it with the option sync"
    else:
        path = error.filename or folder
        cause = f"writes to {path} cannot be made synchronous ({error.strerror})"
        advice = "check that the store's user owns it, or mount it with the option sync"
    return (
        f"a power cut can lose jobs that were reported as done in the minute before it, because "
        f"{cause}: {advice}"
    )


def _print_warning(warning: str) -> None:
    print(f"warning: {warning}", file=sys.stderr, flush=True)


def main(arguments: Sequence[str] | None = None) -> None:
    """Make a folder durable. If that fails it only warns, so that the farm starts all the same."""
    parser = argparse.ArgumentParser(
        prog="python -m tinymlaas.system.durable_folder",
        description="make all writes in a folder synchronous",
    )
    parser.add_argument("folder", type=Path, metavar="FOLDER")
    parser.add_argument(
        "--watch",
        type=Path,
        metavar="READY_FILE",
        help="stay and mark new entries, as FOLDER is root's; create this file once that has begun",
    )
    options = parser.parse_args(arguments)
    if options.watch:
        keep_durable(options.folder, options.watch)
    elif warning := make_durable(options.folder):
        _print_warning(warning)


if __name__ == "__main__":
    fork_if_pid_1()
    main()
