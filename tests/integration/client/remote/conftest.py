"""A farm with a real compiler and its HTTP API, and a user who has only its URL and a token."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.portable.tour import BOARD
from tests.support.cli.runner import Cli
from tests.support.farm import RunningFarm, farm
from tests.support.project.project import DIGITS, ROOT
from tinymlaas.system import guardian

TOKEN = "the-token-of-tenant-acme"
INT8 = DIGITS / "digits_int8.tflite"
FLAGS = ("--board", BOARD, "--compiler", "native")


@pytest.fixture(scope="package")
def running(caches: Path) -> Iterator[RunningFarm]:
    with guardian.scratch_folder("test-remote") as folder:
        variables = {
            "TINYMLAAS_API_TOKENS": f"acme={TOKEN}",
            "TINYMLAAS_KEYRING": str(folder / "keys" / "keyring.json"),
            "XDG_CACHE_HOME": str(caches),
        }
        with farm(folder, ["native"], **variables) as started:
            yield started


@pytest.fixture
def url(running: RunningFarm) -> str:
    return running.schedulers[0].url


@pytest.fixture
def user(cli: Cli) -> Cli:
    cli.environment["TINYMLAAS_API_TOKEN"] = TOKEN
    return cli


@pytest.fixture(scope="package")
def laptop(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    """Another user, who compiles on this machine."""
    return Cli(tmp_path_factory.mktemp("laptop"), caches)


@pytest.fixture(scope="package")
def given(laptop: Cli, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What `tests.portable.tour` is given, after its first tour, on Linux."""
    folder = tmp_path_factory.mktemp("given")
    assert laptop("compile", INT8, *FLAGS, "-o", folder).status == 0
    shutil.copy(laptop.home / ".config/tinymlaas/development.pub", folder / "signer.pub")
    assert "this is linux" in toured("tour.py", folder, laptop.home / "tour")
    return folder


def toured(script: str, given: Path, work: Path) -> str:
    command = [sys.executable, ROOT / "tests" / "portable" / script, given, work]
    variables = {"HOME": str(work), "PYTHONPATH": str(ROOT), "LANG": "C.UTF-8"}
    ran = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout
