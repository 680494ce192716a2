"""The tutorials and the frameworks work with the newest packages, and with our lower bounds."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from tests.integration.docs import pages
from tests.integration.project.install.installed import Installed, project
from tests.integration.project.install.pythons import OLDEST, newest_python, python
from tests.unit.project.project import ROOT
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow
EXTRAS = "standalone,sklearn,quantize,torch,examples,plot,probe,devices"
SECONDS = 1800.0


@pytest.fixture(scope="module", params=["highest", "lowest-direct"])
def installed(request: pytest.FixtureRequest) -> Iterator[Installed]:
    """An environment without TVM, whose packages lie at one end of what pyproject.toml admits."""
    with guardian.scratch_folder("versions") as folder:
        made = Installed(folder, newest_python() if request.param == "highest" else python(OLDEST))
        sources = project(folder / "project")
        words = (
            "-r",
            str(sources / "pyproject.toml"),
            *(f"--extra={e}" for e in EXTRAS.split(",")),
        )
        made.install("--compile-bytecode", *words, str(sources), resolution=request.param)
        yield made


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


@pytest.mark.parametrize("name", ["http.md", "client.md"])
def test_farm_serves_its_clients(installed: Installed, name: str) -> None:
    assert follow_page((ROOT / "docs" / name).read_text(encoding="utf-8"), installed) == []
