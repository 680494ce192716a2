"""Tests that look for leftover processes see those of all other tests too."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.support import processes
from tests.support.waiting import alive, until


def test_a_process_with_a_name_in_latin_1_is_read(tmp_path: Path) -> None:
    program = tmp_path / os.fsdecode("café) x".encode("latin-1"))
    program.symlink_to(shutil.which("bash") or "")
    with subprocess.Popen([program, "-s"], stdin=subprocess.PIPE, cwd=tmp_path) as running:
        assert running.pid in processes.pids()
        until(lambda: processes.command_line(running.pid) == f"{program} -s ", 20)
        assert int(processes.stat(running.pid)[1]) == os.getpid()
        assert processes.working_folder(running.pid) == str(tmp_path)
        assert alive(running.pid)
    assert not alive(running.pid)
    assert processes.command_line(running.pid) == ""
