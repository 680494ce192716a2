"""The jobs of test_confinement.py. They import little, so that they start quickly."""

from __future__ import annotations

import os
import resource
import subprocess
import time
from pathlib import Path

_WAIT_SECONDS = 20  # for the supervisor to stop the job


def can_start_program() -> bool:
    try:
        return subprocess.run(["true"], check=False).returncode == 0
    except PermissionError:
        return False


def read_status() -> dict[str, str]:
    lines = (line.partition(":") for line in Path("/proc/self/status").read_text().splitlines())
    return {name: value.strip() for name, _, value in lines}


def read_hard_limits(kinds: list[int]) -> list[int]:
    return [resource.getrlimit(kind)[1] for kind in kinds]


def list_writable(folders: list[str]) -> list[str]:
    return [each for each in folders if not os.statvfs(each).f_flag & os.ST_RDONLY]


def hold_file(size: int) -> None:
    with open("large", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, size)
    time.sleep(_WAIT_SECONDS)


def hold_processes(count: int) -> None:
    for process in [subprocess.Popen(["sleep", str(_WAIT_SECONDS)]) for _ in range(count)]:
        process.wait()
