"""The programs that scripts/cluster-tools.sh installs."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.project.project import ROOT

_PATH = f"{ROOT}/.cache/cluster-tools/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"


def program(name: str) -> str:
    return shutil.which(name, path=_PATH) or pytest.skip(f"no {name}: scripts/cluster-tools.sh")


def run(name: str, *arguments, given: str = "", **variables) -> subprocess.CompletedProcess[str]:
    """Run a program, which knows of no cluster unless KUBECONFIG is given."""
    return subprocess.run(
        [program(name), *arguments],
        env={"PATH": _PATH, "HOME": ROOT / ".cache", "KUBECONFIG": os.devnull, **variables},
        cwd=ROOT,
        input=given,
        capture_output=True,
        text=True,
        check=False,
        timeout=600,
    )


def output(name: str, *arguments, **more) -> str:
    ran = run(name, *arguments, **more)
    assert ran.returncode == 0, ran.stdout[-3000:] + ran.stderr[-3000:]
    return ran.stdout
