"""The command line for all integration tests, and caches that a whole test run shares."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.parallel import is_worker


@pytest.fixture(scope="session")
def common(tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Path:
    """A folder for all processes of a test run: what one has built the others may take."""
    base = tmp_path_factory.getbasetemp()
    folder = (base.parent if is_worker(pytestconfig) else base) / "common"
    folder.mkdir(exist_ok=True)
    return folder


@pytest.fixture(scope="session")
def caches(common: Path) -> Path:
    """The XDG_CACHE_HOME of all command lines."""
    return common / "cache"


@pytest.fixture(scope="session")
def cache(caches: Path) -> Path:
    """The folder in it where compiled parts of firmware are kept."""
    return caches / "tinymlaas" / "toolchain"


@pytest.fixture
def cli(tmp_path: Path, caches: Path) -> Cli:
    """A command line with a store of its own."""
    home = tmp_path / "home"
    home.mkdir()
    return Cli(home, caches)
