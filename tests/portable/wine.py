"""A real Python for Windows, conda-forge's, under Debian's wine."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.integration.project.install.installed import UV

PYTHON = "3.12"


@dataclass(frozen=True)
class Windows:
    """Its Python is in `folder`."""

    folder: Path

    @property
    def variables(self) -> dict[str, str]:
        return {
            "PATH": os.environ["PATH"],
            "LANG": "C.UTF-8",
            "WINEPREFIX": str(self.folder / "prefix"),
            "WINEDEBUG": "-all",
            # Without Mono and Gecko, and with Microsoft's own C library, which lies beside Python.
            "WINEDLLOVERRIDES": "mscoree=;mshtml=;ucrtbase=n,b",
        }

    def install(self, requirement: str) -> None:
        """Install wheels for Windows only, with markers evaluated as there."""
        _run(
            *(UV, "pip", "install", "--python", sys.executable, "--only-binary", ":all:"),
            *("--python-platform", "x86_64-pc-windows-msvc", "--python-version", PYTHON),
            *("--target", self.folder / "python/Lib/site-packages", requirement),
        )

    def python(self, *words: object, cwd: Path, **more: str) -> subprocess.CompletedProcess[bytes]:
        return self.run(self.folder / "python/python.exe", *words, cwd=cwd, **more)

    def run(self, *words: object, cwd: Path, **more: str) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            ["wine", *map(str, words)],
            cwd=cwd,
            env=self.variables | more,
            input=b"",
            capture_output=True,
            check=False,
            timeout=3600,
        )


def path(place: Path) -> str:
    """Return a path of this machine as Windows sees it."""
    return "Z:" + str(place).replace("/", "\\")


@contextlib.contextmanager
def windows(folder: Path) -> Iterator[Windows]:
    if not all(map(shutil.which, ("wine", "micromamba", "clang", "lld-link"))):
        pytest.skip("needs micromamba, and scripts/cluster-tools.sh as root")
    python = folder / "python"
    _run(
        *("micromamba", "create", "--quiet", "--yes", "--prefix", python),
        *("--platform", "win-64", "--channel", "conda-forge", f"python={PYTHON}"),
    )
    # wine 8 crashes in WMI, and lacks the library from which Rust takes random numbers.
    (python / "DLLs/_wmi.pyd").unlink()
    empty = folder / "empty.obj"
    _run("clang", "--target=x86_64-pc-windows-msvc", "-c", "-xc", os.devnull, "-o", empty)
    forwarded = "/export:ProcessPrng=advapi32.SystemFunction036"
    _run("lld-link", "/dll", "/noentry", forwarded, f"/out:{python}/bcryptprimitives.dll", empty)
    with bare_windows(folder) as system:
        yield system


@contextlib.contextmanager
def bare_windows(folder: Path) -> Iterator[Windows]:
    """Start wine, without Python."""
    made = Windows(folder)
    try:
        _run("wine", "winecfg", "-v", "win10", env=made.variables)
        yield made
    finally:
        subprocess.run(["wineserver", "--kill"], env=made.variables, check=False)  # this prefix's


def _run(*command: str | Path, env: dict[str, str] | None = None) -> None:
    ran = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
