"""The oldest and the newest supported Python, whichever one runs the tests."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys

import pytest

from tests.integration.project.install.installed import UV
from tests.support.project.project import ROOT
from tinymlaas.system import files

OLDEST, NEWEST = "3.11", "3.14"
_KEPT = ROOT / ".cache" / "pythons"


def python(version: str) -> str:
    """Return ours if it has this version, else conda-forge's, else the one that uv offers."""
    if version == f"{sys.version_info.major}.{sys.version_info.minor}":
        return sys.executable
    _KEPT.mkdir(parents=True, exist_ok=True)
    with files.lock_folder(_KEPT):  # a parallel test must not find a Python that is half installed
        return _installed(version)


def newest_python() -> str:
    """Return the newest supported Python that is here or can be installed."""
    with contextlib.suppress(pytest.skip.Exception):
        return python(NEWEST)
    for minor in range(int(NEWEST[2:]), sys.version_info.minor, -1):
        found = shutil.which(f"python3.{minor}")  # a version manager's shim may not run
        if found and not subprocess.run([found, "-c", "import venv"], check=False).returncode:
            return found
    return sys.executable


def _installed(version: str) -> str:
    folder = _KEPT / version
    if (folder / "bin" / "python").exists():
        return str(folder / "bin" / "python")
    if conda := shutil.which("micromamba"):
        asked = ("-c", "conda-forge", "--override-channels", f"python={version}")
        subprocess.run([conda, "create", "-q", "-y", "-p", folder, *asked], check=True)
        return str(folder / "bin" / "python")
    variables = {**os.environ, "UV_PYTHON_INSTALL_DIR": str(_KEPT / "uv")}
    for words in (("install", "--no-bin"), ("find", "--no-project")):
        command = [UV, "python", *words, version]
        ran = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    if ran.returncode:
        pytest.skip(f"there is no Python {version}: uv cannot fetch it, and there is no micromamba")
    return ran.stdout.strip()
