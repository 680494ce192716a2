"""A worker's checks of its machine."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tinymlaas import sandbox
from tinymlaas.workers.tasks import health


def test_a_broken_tool_is_a_fault_and_an_upgraded_one_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sandbox, "stop_fork_servers", lambda: None)  # other tests share them
    monkeypatch.setattr(health, "_check_processes", lambda: None)
    gcc = tmp_path / "gcc"
    gcc.touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    machine = health.MachineHealth()
    assert machine.check() is None, "tools that it never had are not missed"
    gcc.rename(tmp_path / "former")
    assert machine.check().summary == "a worker has lost a tool: gcc: No such file or directory"
    gcc.touch(0o755)
    gcc.write_text("#!/bin/sh\nexit 1\n")
    assert machine.check().summary.endswith(
        "gcc --version ends with status 1. Install that tool again"
    )
    gcc.write_text("#!/bin/sh\n")
    assert (machine.check(), machine.fault) == (None, None)


def test_a_compiler_whose_cc1_crashes_is_a_fault(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sandbox, "stop_fork_servers", lambda: None)
    monkeypatch.setattr(health, "_check_processes", lambda: None)
    gcc = tmp_path / "gcc"
    gcc.touch(0o755)
    gcc.write_text(f'#!/bin/sh\nPATH=/usr/bin exec gcc -B {tmp_path} "$@"\n')
    monkeypatch.setenv("PATH", str(tmp_path))
    machine = health.MachineHealth()
    cc1 = tmp_path / "cc1"
    cc1.touch(0o755)
    cc1.write_text("#!/bin/sh\nkill -SEGV $$\n")
    assert "damaged toolchain: gcc" in machine.check(thorough=True).summary
    cc1.unlink()
    assert machine.check() is None


@pytest.mark.slow
def test_a_full_disk_is_a_fault(tmp_path: Path) -> None:
    code = f"""if True:
        import pathlib, tempfile
        from tinymlaas.workers.tasks.health import MachineHealth
        tempfile.tempdir = "{tmp_path}"
        for megabytes in (1, 6, 8):
            pathlib.Path("{tmp_path}/ballast").write_bytes(bytes(megabytes << 20))
            print(getattr(MachineHealth().check(), "summary", "well").rpartition(": ")[2])
    """
    small_disk = ["bwrap", "--dev-bind", "/", "/", "--size", str(8 << 20), "--tmpfs", tmp_path]
    printed = subprocess.check_output([*small_disk, sys.executable, "-c", code], text=True)
    assert printed.splitlines() == [
        "well",
        "less than 4 MiB are free in the folder for temporary files. Free some disk space there, "
        "or set TMPDIR to another folder",
        "No space left on device",
    ]
