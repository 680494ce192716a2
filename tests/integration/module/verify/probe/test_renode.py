"""Borrowing a core through Renode's GDB server; `renode.py` has the scenarios."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.project.project import ROOT

RENODE = shutil.which("renode", path=ROOT / ".cache/renode/bin") or shutil.which("renode")


@pytest.mark.slow
@pytest.mark.skipif(RENODE is None, reason="Renode is not installed: scripts/cluster-tools.sh")
def test_firmware_resumes_after_successful_and_failed_runs_on_renode(tmp_path: Path) -> None:
    assert RENODE is not None
    alone = ["bwrap", "--dev-bind", "/", "/", "--proc", "/proc", "--die-with-parent"]
    alone += ["--unshare-net", "--unshare-pid"]
    scenarios = [
        sys.executable,
        "-m",
        "tests.integration.module.verify.probe.renode",
        RENODE,
        tmp_path,
    ]
    prefix = Path(RENODE).parents[1]  # conda-forge's program expects an activated environment
    environment = os.environ | {"CONDA_PREFIX": str(prefix), "DOTNET_ROOT": f"{prefix}/lib/dotnet"}
    environment |= dict.fromkeys(("HOME", "TMPDIR", "XDG_CONFIG_HOME"), str(tmp_path))
    done = subprocess.run(
        [*alone, *scenarios], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
