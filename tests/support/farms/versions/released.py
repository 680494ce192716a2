"""Released versions, from the repository's history."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.system import guardian

LAST_RELEASE = "a062e4a0e"  # 0.9.0
_FOLDERS = ("broker", "deploy", "scheduler", "storage", "tinymlaas", "workers")


@contextlib.contextmanager
def released(commit: str = LAST_RELEASE) -> Iterator[Path]:
    """Return a folder with the packages and manifests of `commit`, by default the last release."""
    asked = ["git", "archive", "--format=tar", commit, *_FOLDERS]
    found = subprocess.run(asked, cwd=ROOT, capture_output=True, check=False)
    if found.returncode:
        pytest.skip(optional(f"no history here: {found.stderr.decode().strip()[:200]}"))
    with guardian.scratch_folder("released") as folder:
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "-x"], input=found.stdout, cwd=folder, check=True)
        yield folder
