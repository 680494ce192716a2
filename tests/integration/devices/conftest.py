from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.integration.devices.lives.product import Product
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.devices.simulation import compile_simulator

RELEASED_AGENTS = {"6a0176d7": "devices/agent", "43a7133e": "tinymlaas/devices/agent"}
LAST_RELEASE = {"0b1bc9d3": "tinymlaas/devices/agent"}


@pytest.fixture(scope="session")
def simulator(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_simulator(tmp_path_factory.mktemp("simulator"))


@pytest.fixture(scope="session")
def earlier_simulators(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """The simulators of the released agents, by their commits."""
    return _compile_released(RELEASED_AGENTS, tmp_path_factory)


@pytest.fixture(scope="session")
def last_released_simulator(tmp_path_factory: pytest.TempPathFactory) -> Path:
    (program,) = _compile_released(LAST_RELEASE, tmp_path_factory).values()
    return program


def _compile_released(
    releases: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> dict[str, Path]:
    made = {}
    for release, path in releases.items():
        command = ["git", "archive", f"{release}:{path}"]
        files = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        if files.returncode:
            pytest.skip(optional("this checkout has no history"))
        folder = tmp_path_factory.mktemp(release)
        subprocess.run(["tar", "-x"], cwd=folder, input=files.stdout, check=True)
        sources = [*folder.glob("*.c"), folder / "posix" / "simulator.c"]
        subprocess.run(["gcc", "-O1", "-I.", *sources, "-o", "simulator"], cwd=folder, check=True)
        made[release] = folder / "simulator"
    return made


@pytest.fixture(scope="session")
def products(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Product]:
    """Gives the product whose images are "weights" or "code"."""

    @cache
    def make(kind: str) -> Product:
        folder = tmp_path_factory.mktemp(kind)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TINYMLAAS_STORE", str(folder / "store"))
            patch.setenv("TINYMLAAS_KEYS", str(folder / "keys"))
            return Product(folder, updatable=kind == "weights")

    return make


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Site(tmp_path) as made:
        yield made
