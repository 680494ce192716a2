"""Gives scripts another commit's files, and runs the command line of any tree."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[1]


class Failed(Exception):
    """A tree cannot be had, or its command line failed; says why in one line."""


@contextlib.contextmanager
def tree_of(commit: str) -> Iterator[Path]:
    """Yield a temporary folder with the files of `commit`.

    Raises:
        Failed: git does not know it.
    """
    command = ["git", "archive", "--end-of-options", commit]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        raise Failed(f"git has no commit {commit} here: {done.stderr.decode().strip()}")
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=done.stdout, check=True)
        yield Path(folder)


def tinymlaas(tree: Path, home: Path, *arguments: str | Path) -> str:
    """Return what the command line of `tree` prints; its store and keys are below `home`.

    Raises:
        Failed: its exit status is not 0.
    """
    environment = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8", "HOME": str(home)}
    environment |= {name: on for name, on in os.environ.items() if name.endswith("_NO_SANDBOX")}
    done = subprocess.run(
        [sys.executable, "-m", "tinymlaas", *map(str, arguments)],
        cwd=home,
        env=environment | {"PYTHONPATH": str(tree)},
        capture_output=True,
        encoding="utf-8",
        check=False,
    )
    if done.returncode:
        last = done.stderr.strip().rpartition("\n")[2]
        raise Failed(f"tinymlaas {arguments[0]} ended with status {done.returncode}: {last}")
    return done.stdout
