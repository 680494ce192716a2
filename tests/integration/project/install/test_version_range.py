"""The tutorials and the frameworks work with the newest packages, and with our lower bounds."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.project.install.installed import Installed, project
from tests.integration.project.install.pythons import OLDEST, newest_python, python
from tests.support.docs import pages
from tests.support.project.project import ROOT
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow
ENDS = ("highest", "lowest-direct")
SECONDS = 1800.0


def install_at_one_end(folder: Path, resolution: str, *extras: str) -> Installed:
    """Return an environment whose packages lie at one end of what pyproject.toml admits."""
    made = Installed(folder, newest_python() if resolution == "highest" else python(OLDEST))
    sources = project(folder / "project")
    words = ("-r", str(sources / "pyproject.toml"), *(f"--extra={each}" for each in extras))
    made.install("--compile-bytecode", *words, str(sources), resolution=resolution)
    return made


@pytest.fixture(scope="module", params=ENDS)
def installed(request: pytest.FixtureRequest) -> Iterator[Installed]:
    """The frameworks, without TVM, and without the farm, whose bounds are higher."""
    extras = ("standalone", "sklearn", "quantize", "torch", "examples", "plot", "probe")
    with guardian.scratch_folder("versions") as folder:
        yield install_at_one_end(folder, request.param, *extras)


def follow_page(page: str, installed: Installed) -> list[str]:
    with guardian.scratch_folder("test-pages") as folder:
        pages.newcomer(folder)
        return pages.run(page, folder, pages.environment_of(folder), SECONDS, installed.python)


@pytest.mark.parametrize("name", pages.TUTORIALS)
def test_tutorial_ends_in_working_firmware(installed: Installed, name: str) -> None:
    assert follow_page(pages.read_tutorial(name), installed) == []


@pytest.mark.parametrize("name", pages.TUTORIALS)
def test_modules_give_their_frameworks_answers(installed: Installed, name: str) -> None:
    tour = shutil.copy(ROOT / "tests" / "portable" / "framework_tour.py", installed.home)
    assert installed.run(installed.python, tour, name).count("right:") >= 3


@pytest.mark.parametrize("resolution", ENDS)
def test_farm_serves_its_clients(tmp_path: Path, resolution: str) -> None:
    farm = install_at_one_end(tmp_path, resolution, "devices", "models")
    for name in ("service/http-api.md", "service/client.md"):
        assert follow_page((ROOT / "docs" / name).read_text(encoding="utf-8"), farm) == []
