"""Finds SeaweedFS's program `weed`, and keeps it away from data that it could misread."""

from __future__ import annotations

import functools
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path

from tinymlaas.contract.errors import Failure
from tinymlaas.system import extras, files

PROGRAM_VARIABLE = "TINYMLAAS_WEED"
_RECORD = "weed-version"
_TIMEOUT_SECONDS = 60


@dataclass(frozen=True)
class WeedVersion:
    """What ``weed version`` prints, such as ``30GB 4.18``.

    Attributes:
        volume_limit: ``30GB``, or ``8000GB`` in a build for large disks. The two builds have
            offsets of different widths, so neither can read the other's indexes.
        release: the major and the minor number.
    """

    volume_limit: str
    release: tuple[int, int]

    @staticmethod
    def parse(text: str) -> WeedVersion | None:
        """Return the first version in `text`, if there is one."""
        version_match = re.search(r"\b(\d+GB) (\d+)\.(\d+)", text)
        return (
            WeedVersion(version_match[1], (int(version_match[2]), int(version_match[3])))
            if version_match
            else None
        )

    def __str__(self) -> str:
        return f"{self.volume_limit} {self.release[0]}.{self.release[1]:02}"


_MIN_RELEASE = (4, 18)  # the oldest whose conditional writes we have tested
_BEFORE_RECORDS = WeedVersion("8000GB", (4, 48))  # wrote all folders that have no record


def find_program() -> str:
    """Return the path of SeaweedFS's `weed`: from $TINYMLAAS_WEED, beside Python, or on the PATH.

    Raises:
        Failure: there is none.
    """
    if configured_path := os.environ.get(PROGRAM_VARIABLE):
        program = shutil.which(os.path.expanduser(configured_path))
        if program is None:
            raise Failure(
                f"{PROGRAM_VARIABLE} is {configured_path!r}, which is not a program. Set it to the "
                "path of the weed program"
            )
        return os.path.abspath(program)
    python_folder = str(Path(sys.executable).parent)
    program = shutil.which(
        "weed", path=os.pathsep.join((python_folder, os.environ.get("PATH", "")))
    )
    if program is None:
        raise Failure(
            f"there is no weed program (SeaweedFS, the S3 server): {extras.install_command('farm')}"
        )
    return program


@functools.cache
def list_flags(program: str) -> set[str]:
    """Return the flags that ``weed server`` takes, each with its dash. Raises Failure."""
    return set(re.findall(r"^ +(-\S+)", _read_output(program, "server", "-h"), re.MULTILINE))


def claim_folder(program: str, folder: Path, *, has_data: bool) -> None:
    """Check that `program` can safely open a SeaweedFS `folder`, and record its version there.

    Raises:
        Failure: the program is too old, or may not be able to read the folder's data.
    """
    version = WeedVersion.parse(_read_output(program, "version"))
    if version is None or version.release < _MIN_RELEASE:
        raise Failure(
            f"{program} is not SeaweedFS {_MIN_RELEASE[0]}.{_MIN_RELEASE[1]} or newer: "
            f"name another weed in {PROGRAM_VARIABLE}"
        )
    record = folder / _RECORD
    writer = _find_writer(record, version) if has_data else version
    if version.release < writer.release or version.volume_limit != writer.volume_limit:
        raise Failure(
            f"{folder} was written by SeaweedFS {writer}, and {program} is {version}, which could "
            f"damage it. Set {PROGRAM_VARIABLE} to SeaweedFS {writer} or a newer "
            f"{writer.volume_limit} build, or restore a backup into a new folder"
        )
    if has_data and version == writer and record.exists():  # a full disk must not stop a restart
        return
    files.replace(record, f"{version}\n".encode(), folder)


def _find_writer(record: Path, version: WeedVersion) -> WeedVersion:
    """Read from the file `record` which SeaweedFS version last wrote a data folder.

    Without that file, 4.48 is assumed. Its build type is that of the current `version`, unless the
    user has named the program. Raises Failure if the file is damaged.
    """
    if not record.exists():
        if os.environ.get(PROGRAM_VARIABLE):
            return _BEFORE_RECORDS
        # Without the variable, earlier releases found this same program, whichever build it is.
        return replace(_BEFORE_RECORDS, volume_limit=version.volume_limit)
    writer = WeedVersion.parse(record.read_text(errors="replace"))
    if writer is None:
        raise Failure(
            f"{record} is damaged: write into it what 'weed version' prints for the program that "
            "last served this folder"
        )
    return writer


def _read_output(program: str, *arguments: str) -> str:
    try:
        process = subprocess.run(
            [program, *arguments], capture_output=True, check=False, timeout=_TIMEOUT_SECONDS
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(
            f"cannot run {program}: {error}. Check that the program is installed, and may be run"
        ) from error
    return (process.stdout + process.stderr).decode(errors="replace")
