"""A pytest plugin: ``--tier=short`` runs the tests of `make test`, ``--tier=rest`` the others."""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path

import pytest

from tests.tiers import AREAS, WHOLE_FILE, find_short_tests

_LEFT_TO_OTHER_TIERS = f"""
This was the short tier. It leaves these tests to the others:
  make test-full           other cores, compilers and frameworks, the browser, deployment,
                           the manual, and longer tests (12 GB, about an hour on two cores)
  make test-all AREA=NAME  also the slow tests of one area:
    {" ".join(AREAS)}"""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=("short", "rest"), help="see tests/tiers.py")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave other files and folders unopened: they import libraries that may not be installed."""
    if config.option.tier != "short":
        return None
    files = collection_path.rglob("test_*.py") if collection_path.is_dir() else [collection_path]
    names = (file.relative_to(config.rootpath).as_posix() for file in files)
    return all(find_short_tests(name) is None for name in names) or None


def _is_short(item: pytest.Item) -> bool:
    file, _, function = item.nodeid.partition("[")[0].partition("::")
    names = find_short_tests(file)
    if names is None or any(map(item.get_closest_marker, ("slow", "full_setup"))):
        return False
    return names == WHOLE_FILE or function in names


@pytest.hookimpl(trylast=True)  # after `wide` has made cases slow
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.tier:
        wanted = config.option.tier == "short"
        config.hook.pytest_deselected(items=[item for item in items if _is_short(item) != wanted])
        items[:] = [item for item in items if _is_short(item) == wanted]


@pytest.hookimpl(wrapper=True, tryfirst=True)  # to print after the list of skipped tests
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> Generator[None]:
    yield
    if terminalreporter.config.option.tier == "short":
        terminalreporter.write_line(_LEFT_TO_OTHER_TIERS)
