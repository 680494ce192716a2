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

RELEASED = "0f2ca88"
BEFORE_FINISHERS = "40783872"
BEFORE_SIGNED_POOLS = "7bc8a6be4"
BEFORE_MAJORITY_PROBES = "c4f589d8c"
_FOLDERS = ("broker", "deploy", "scheduler", "storage", "tinymlaas", "workers")


@contextlib.contextmanager
def released(commit: str = RELEASED) -> Iterator[Path]:
    """Return a folder with the packages and manifests of `commit`, by default the first."""
    asked = ["git", "archive", "--format=tar", commit, *_FOLDERS]
    found = subprocess.run(asked, cwd=ROOT, capture_output=True, check=False)
    if found.returncode:
        pytest.skip(optional(f"no history here: {found.stderr.decode().strip()[:200]}"))
    with guardian.scratch_folder("released") as folder:
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "-x"], input=found.stdout, cwd=folder, check=True)
        # It ran with protobuf 4. Here it gets today's libraries, and protobuf 7 has no `label`.
        wire = folder / "workers/models/onnx_wire.py"
        if wire.exists():
            wire.write_text(wire.read_text().replace("each.label == _REPEATED", "each.is_repeated"))
        yield folder
