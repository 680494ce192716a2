"""tinymlaas as users install it: a wheel, in an environment and a home of its own."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import compiler_defects
from tests.support.project.project import copy, packages, tracked

UV = str(Path(sys.executable).with_name("uv"))
# What uv and pip say where no package index answers, and what they need is not in their cache.
_NO_INDEX = (
    "Failed to fetch",
    "error sending request",
    "network was disabled",
    "NewConnectionError",
)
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


def repository_url(folder: Path) -> str:
    """Make a git repository of the project in `folder`; return its URL for pip."""
    sources = project(folder)
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.org")
    for words in (("init", "-q"), ("add", "-A"), (*identity, "commit", "-q", "-m", "all")):
        subprocess.run(["git", *words], cwd=sources, check=True, env=environment_without_git())
    return f"git+{sources.as_uri()}"


def environment_without_git() -> dict[str, str]:
    """Return our environment without what a git hook that runs us would have set."""
    return {key: value for key, value in os.environ.items() if not key.startswith("GIT_")}


def _run_installer(command: list[str], cwd: Path, **variables: str) -> None:
    environment = environment_without_git() | variables
    ran = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    if ran.returncode and any(said in ran.stderr for said in _NO_INDEX):
        pytest.skip("no package index answers")
    assert ran.returncode == 0, ran.stderr


class Installed:
    """An environment of its own, and a user who has never run tinymlaas before."""

    def __init__(self, folder: Path, python: str = sys.executable, *, pip: bool = False) -> None:
        self.folder = folder
        self.home = folder / "home"
        self.home.mkdir()
        self.environment = {"HOME": str(self.home), "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}
        self.environment |= compiler_defects.VARIABLES
        self.python = str(folder / "v" / "bin" / "python")
        self.tinymlaas = str(folder / "v" / "bin" / "tinymlaas")
        create = [python, "-m", "venv"] if pip else [UV, "venv", "--quiet", "--python", python]
        subprocess.run([*create, folder / "v"], check=True)

    def install(self, *words: str, resolution: str = "highest") -> None:
        """Install packages with uv, from whose cache they come by hard links."""
        command = [UV, "pip", "install", "--python", self.python, "--resolution", resolution]
        _run_installer([*command, *words], self.folder)

    def run_pip(self, pip: str, *words: str, cwd: Path | None = None, **variables: str) -> None:
        """Run a command that begins with ``pip``, in an environment that was made with it."""
        program = str(Path(self.python).with_name(pip))
        # Compiling all modules ahead takes longer than compiling those that are used.
        _run_installer([program, *words], cwd or self.home, PIP_COMPILE="0", **variables)

    def bare_machine(self) -> list[str]:
        """Return the command prefix for an ordinary user who can make no namespaces.

        The system's only programs are Python and sh. Only this folder and /tmp are writable.
        """
        python, folder = os.path.realpath(self.python), str(self.folder)
        prefix = str(Path(python).parents[1])  # it lies below /tmp if the clone does
        return [
            *(shutil.which("bwrap"), "--unshare-user", "--disable-userns", "--uid", "1000"),
            *("--ro-bind", "/", "/", "--dev", "/dev", "--tmpfs", "/tmp"),
            *("--ro-bind", prefix, prefix),
            *("--tmpfs", "/usr/bin", "--tmpfs", "/usr/local/bin"),
            *("--ro-bind", python, python, "--symlink", python, "/usr/bin/python3"),
            *("--bind", folder, folder, "--ro-bind", os.path.realpath("/bin/sh"), "/usr/bin/sh"),
        ]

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
