"""tinymlaas as users install it: a wheel, in an environment and a home of its own."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.project.project import copy, packages, tracked

UV = str(Path(sys.executable).with_name("uv"))
# What uv says where no package index answers, and what it needs is not in its cache.
_NO_INDEX = ("Failed to fetch", "error sending request", "network was disabled")
_BUILD_FILES = ("pyproject.toml", "README.md", "LICENSE", ".gitignore")


def project(folder: Path) -> Path:
    """Copy into `folder` what a wheel is built from."""
    return copy([*tracked(*packages()), *map(Path, _BUILD_FILES)], folder)


def build(kind: str, sources: Path, folder: Path) -> Path:
    """Build the ``wheel`` or ``sdist`` of `sources` into `folder`, which is new."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", kind, "-d", str(folder)]
    subprocess.run(command, cwd=sources, check=True, capture_output=True)
    (built,) = folder.iterdir()
    return built


class Installed:
    """An environment of its own, and a user who has never run tinymlaas before."""

    def __init__(self, folder: Path, python: str = sys.executable) -> None:
        self.folder = folder
        self.home = folder / "home"
        self.home.mkdir()
        self.environment = {"HOME": str(self.home), "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}
        self.python = str(folder / "v" / "bin" / "python")
        self.tinymlaas = str(folder / "v" / "bin" / "tinymlaas")
        subprocess.run([UV, "venv", "--quiet", "--python", python, folder / "v"], check=True)

    def install(self, *words: str) -> None:
        """Install the newest packages; they come from uv's cache by hard links."""
        command = [UV, "pip", "install", "--python", self.python, "--resolution", "highest", *words]
        ran = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        if ran.returncode and any(said in ran.stderr for said in _NO_INDEX):
            pytest.skip("no package index answers")
        assert ran.returncode == 0, ran.stderr

    def run(self, *command: str, cwd: Path | None = None, **variables: str) -> str:
        """Run a command outside the checkout, in the home by default; return what it prints."""
        ran = subprocess.run(
            command,
            cwd=cwd or self.home,
            env={**self.environment, **variables},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=600,
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    def json(self, *arguments: object) -> dict:
        """Run a command of the installed tinymlaas; return what it prints as JSON."""
        return json.loads(self.run(self.tinymlaas, *map(str, arguments), "--json"))
