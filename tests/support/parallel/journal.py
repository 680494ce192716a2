"""Notes the reports of each file that has passed, so that an interrupted run can go on."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

SerialisedReport = dict[str, Any]


class Journal:
    """A file with a line of JSON for each test file. Only lines of the same run's key count."""

    def __init__(self, path: Path, config: pytest.Config) -> None:
        self._path = path
        self._key = _run_key(config)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()

    def read(self) -> dict[str, list[SerialisedReport]]:
        """Return the reports of the files that have passed, and drop all other lines."""
        passed = {}
        kept = []
        for line in self._path.read_text().splitlines():
            with contextlib.suppress(ValueError):  # the run was killed within this line
                entry = json.loads(line)
                if entry["key"] == self._key:
                    passed[entry["file"]] = entry["reports"]
                    kept.append(f"{line}\n")
        self._path.write_text("".join(kept))
        return passed

    def add(self, file: str, reports: list[SerialisedReport]) -> None:
        without_output = [report | {"sections": []} for report in reports]
        entry = {"key": self._key, "file": file, "reports": without_output}
        with self._path.open("a") as journal:
            journal.write(json.dumps(entry, default=str) + "\n")


def _run_key(config: pytest.Config) -> str:
    """Return a digest of the commit, all uncommitted changes, and what selects the tests."""

    def git(*arguments: str) -> bytes:
        command = ["git", *arguments]
        return subprocess.check_output(command, cwd=config.rootpath, stderr=subprocess.DEVNULL)

    try:
        digest = hashlib.sha256(git("rev-parse", "HEAD") + git("diff", "--binary", "HEAD"))
        for name in git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0"):
            # Only sources count: the run's own log may be a new file here, too.
            if name.endswith((b".py", b".c", b".h", b".j2")):
                digest.update(name + (config.rootpath / os.fsdecode(name)).read_bytes())
    except (OSError, subprocess.CalledProcessError):
        return os.urandom(16).hex()  # without git nothing shows that the code is the same
    words = [word for word in config.invocation_params.args if not word.startswith("--processes=")]
    variables = [os.environ.get(name) for name in ("CI", "MLPERF_TINY", "PYTEST_ADDOPTS")]
    digest.update(json.dumps([words, variables]).encode())
    return digest.hexdigest()
