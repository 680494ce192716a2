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

_SIZE_BYTES = 1 << 30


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
def mount_new_disk(folder: Path, file_system: str, options: str = "loop") -> Iterator[Disk]:
    """Mount an empty `file_system` below `folder`, or skip the test if this machine cannot."""
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        pytest.skip(optional("needs root and loop devices"))
    disk = Disk(folder / "disk.image", folder / "disk", options)
    disk.path.mkdir()
    with disk.image.open("wb") as file:
        file.truncate(_SIZE_BYTES)
    _run(f"mkfs.{file_system}", "-q", disk.image)
    try:
        disk.mount()
    except subprocess.CalledProcessError as error:
        pytest.skip(optional(f"this kernel cannot mount {file_system}: {error.stderr}"))
    try:
        yield disk
    finally:
        _run("umount", "--lazy", disk.path)
        disk.image.unlink()


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, capture_output=True, text=True)
