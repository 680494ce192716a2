"""The attribute for synchronous writes, as lsattr reads it. Power is cut in test_power_cut.py."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.optional import optional
from tinymlaas.system.durable_folder import make_durable


def is_synchronous(path: Path) -> bool:
    return "S" in subprocess.check_output(["lsattr", "-d", path], text=True).split()[0]


def test_present_and_future_files_are_synchronous(tmp_path: Path) -> None:
    file_system = subprocess.check_output(["stat", "-f", "--format=%T", tmp_path], text=True)
    if file_system.strip() not in {"ext2/ext3", "xfs"}:
        pytest.skip(optional("the temporary folder is on neither ext4 nor XFS"))
    folder = tmp_path / "data"
    (folder / "filer").mkdir(parents=True)
    old_file, new_file = folder / "filer" / "old", folder / "filer" / "new"
    old_file.write_text("content")
    (folder / "dangling").symlink_to("nowhere")
    assert make_durable(folder) is None
    new_file.touch()
    assert [*map(is_synchronous, (old_file, new_file, tmp_path))] == [True, True, False]
    assert old_file.read_text() == "content"
    assert sorted(path.name for path in folder.iterdir()) == ["dangling", "filer"]


def test_the_command_warns_and_succeeds_on_a_file_system_without_the_attribute() -> None:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        command = [sys.executable, "-m", "tinymlaas.system.durable_folder", folder]
        process = subprocess.run(command, capture_output=True, text=True, check=True)
    (line,) = process.stderr.splitlines()
    assert line.startswith("warning: a power cut can lose jobs that were reported as done")
    assert folder in line
    assert "ext4 or XFS" in line
