"""tinymlaas as users install it: a wheel, in an environment and a home of its own."""

from __future__ import annotations

import contextlib
import json
import struct
import subprocess
import sys
import sysconfig
from importlib.util import cache_from_source
from pathlib import Path

import pytest

from tests.unit.project.project import ROOT, copy, packages, tracked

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


def _share_bytecode(installed: Path) -> None:
    """Give each module in `installed` the bytecode of our own copy, if that has the same source.

    Unlike pip, uv compiles nothing, and each start of a sandbox would do it again.
    """
    libraries = Path(sysconfig.get_path("purelib"))
    for source in installed.rglob("*.py"):
        name, wanted = source.relative_to(installed), Path(cache_from_source(source))
        ours = (ROOT if name.parts[0] == "tinymlaas" else libraries) / name
        with contextlib.suppress(FileNotFoundError):
            if wanted.exists() or ours.read_bytes() != source.read_bytes():
                continue
            code = Path(cache_from_source(ours)).read_bytes()
            if code[4:16] == _stamp(ours):
                wanted.parent.mkdir(exist_ok=True)
                wanted.write_bytes(code[:4] + _stamp(source) + code[16:])


def _stamp(source: Path) -> bytes:
    """Return what bytecode says of its source, after its magic number (PEP 552)."""
    facts = source.stat()
    return struct.pack("<3I", 0, int(facts.st_mtime), facts.st_size)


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
        for same in self.folder.glob(f"v/lib/python{sysconfig.get_python_version()}/site-packages"):
            _share_bytecode(same)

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
