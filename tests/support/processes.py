"""Reads facts about any process of the machine from /proc.

Names and arguments are bytes in any encoding (proc(5)): tests that run at the same time pass file
names in Latin-1, and the kernel cuts a name in the middle of a character.
"""

import os
from pathlib import Path


def pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def command_line(pid: int) -> str:
    """Return the arguments with spaces between them; nothing if the process is gone."""
    return _text(pid, "cmdline").replace("\0", " ")


def stat(pid: int) -> list[str]:
    """Return the fields of `stat` from the state on; none if the process is gone."""
    return _text(pid, "stat").rpartition(")")[2].split()


def working_folder(pid: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/cwd")
    except OSError:
        return ""


def _text(pid: int, name: str) -> str:
    try:
        return os.fsdecode(Path(f"/proc/{pid}/{name}").read_bytes())
    except OSError:
        return ""
