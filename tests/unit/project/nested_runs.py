"""Runs pytest on files that a test has written."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.support.project.project import ROOT


def run_pytest(folder: Path, plugins: Path, *words: str) -> str:
    variables = {"PYTHONPATH": os.pathsep.join(map(str, (plugins, ROOT)))}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *words]
    options = {"cwd": folder, "env": os.environ | variables, "text": True}
    return subprocess.run(command, capture_output=True, check=False, **options).stdout
