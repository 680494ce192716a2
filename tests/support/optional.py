"""What a test run may go without. With ``CI=true`` every other skip is a failure."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Generator
from importlib.util import find_spec
from typing import Any

import pytest

from tests.support.models import mlperf

_OPTIONAL = "optional: "


def optional(reason: str) -> str:
    """Return the reason for a skip that is allowed in CI too.

    It is for what no script of ours can install: hardware, vendors' trees and toolchains, models
    of others, and what kind of machine or checkout this is.
    """
    return _OPTIONAL + reason


def needs(library: str, extra: str) -> None:
    """Skip the module that calls this unless `library`, of our extra `extra`, is installed.

    `pytest.importorskip` would import it in every process of a test run: TensorFlow and TVM take
    more seconds there than most tests.
    """
    if find_spec(library) is None:
        reason = f"{library} (extra '{extra}') is not installed"
        no_wheel = extra == "ethos-u" and sys.version_info >= (3, 14)
        pytest.skip(optional(reason) if no_wheel else reason, allow_module_level=True)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--skip-missing-tools",
        action="store_true",
        help="skip tests that find a program missing, and those marked full_setup",
    )


def _name_missing_tool(error: Exception) -> str | None:
    """Return the program whose absence has caused `error`, if that is its cause."""
    from tinymlaas.contract.errors import ToolNotInstalled

    if isinstance(error, ToolNotInstalled):
        return str(error)
    if isinstance(error, FileNotFoundError) and error.__traceback__:
        *_, (frame, _) = traceback.walk_tb(error.__traceback__)
        if frame.f_globals["__name__"] == "subprocess" and os.sep not in str(error.filename):
            return f"{error.filename} is not installed"
    return None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any, Any]:
    allowed = item.config.getoption("skip_missing_tools")
    if allowed and item.get_closest_marker("full_setup"):
        pytest.skip(optional("it needs all that `make setup` installs"))
    try:
        return (yield)
    except Exception as error:
        if allowed and (tool := _name_missing_tool(error)):
            pytest.skip(optional(tool))
        raise


pytest_runtest_setup = pytest_runtest_call


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, Any, Any]:
    report = yield
    if os.environ.get("CI") == "true" and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith((_OPTIONAL, mlperf.MISSING)):
            report.outcome, report.longrepr = "failed", f"CI=true allows no skip: {reason}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, Any, Any]:
    return (yield from pytest_runtest_makereport())
