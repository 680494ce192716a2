"""A pytest plugin that fails a test in whose jobs our compiler or an adapter has a defect.

If a candidate of a built-in compiler does not build or gives wrong numbers, a slower one wins, and
the test would pass. Every scheduler, in any process, writes such candidates to one file.
A test that plants a defect on purpose asks for the fixture `expected_defects`.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tinymlaas.scheduler.runtime.defect_log import VARIABLE

_LOG = Path(tempfile.gettempdir(), f"tinymlaas-test-defects-{os.getpid()}.log")
VARIABLES = {VARIABLE: str(_LOG)}
"""What a test adds to an environment that it makes for one of our programs."""


def pytest_configure() -> None:
    _take_defects()  # those of an earlier process with the same id
    os.environ.update(VARIABLES)


def _take_defects() -> list[str]:
    """Return the lines of the log, and remove it."""
    if not _LOG.exists():
        return []
    lines = _LOG.read_text(encoding="utf-8").splitlines()
    _LOG.unlink()
    return lines


@pytest.fixture
def expected_defects() -> Iterator[Callable[[], list[str]]]:
    """Let the test's jobs have defects. Call it for those since the last call."""
    yield _take_defects
    _take_defects()


@pytest.fixture(autouse=True)
def our_compiler_has_no_defect() -> Iterator[None]:
    yield
    if defects := _take_defects():
        pytest.fail(
            "\n".join(["our own compiler or an adapter has failed:", *defects]), pytrace=False
        )
