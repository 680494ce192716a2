"""A file system on a loop device, whose power a test can cut. It needs root."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.optional import optional


@dataclass(frozen=True)
class Disk:
    """The file system in the file `image`, which is mounted at `path` with `options`."""

    image: Path
    path: Path
    options: str

    def mount(self) -> None:
        _run("mount", "-o", self.options, self.image, self.path)

    def flush(self) -> None:
        _run("sync", "--file-system", self.path)

    def cut_power(self) -> None:
        """Mount it again with only what had reached the device. Kill its users first."""
        copy = self.image.with_suffix(".cut")
        _run("cp", "--sparse=always", self.image, copy)
        _run("umount", self.path)
        copy.replace(self.image)
        self.mount()


@contextlib.contextmanager
def mount_new_disk(
    folder: Path,
    file_system: str,
    options: str = "loop",
    size_bytes: int = 1 << 30,
    mkfs_options: tuple[str, ...] = (),
) -> Iterator[Disk]:
    """Mount an empty `file_system` below `folder`, or skip the test if this machine cannot."""
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        pytest.skip(optional("needs root and loop devices"))
    disk = Disk(folder / "disk.image", folder / "disk", options)
    disk.path.mkdir()
    with disk.image.open("wb") as file:
        file.truncate(size_bytes)
    _run(f"mkfs.{file_system}", "-q", *mkfs_options, disk.image)
    try:
        disk.mount()
    except subprocess.CalledProcessError as error:
        pytest.skip(optional(f"this kernel cannot mount {file_system}: {error.stderr}"))
    try:
        yield disk
    finally:
        _run("umount", "--lazy", disk.path)
        disk.image.unlink()


def fill_disk(path: Path) -> None:
    """Let the file at `path` grow until its disk has no block left."""
    for size in (1 << 20, 1024):
        with contextlib.suppress(OSError), path.open("ab", buffering=0) as filler:
            while True:
                filler.write(bytes(size))


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, capture_output=True, text=True)
