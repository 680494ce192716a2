"""What a test run may go without. With ``CI=true`` every other skip is a failure."""

from __future__ import annotations

import os
import sys
from collections.abc import Generator
from importlib.util import find_spec
from typing import Any

import pytest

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


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, Any, Any]:
    report = yield
    if os.environ.get("CI") == "true" and report.skipped and not hasattr(report, "wasxfail"):
        from benchmarks import mlperf  # not visible to the tests that run inside a pod

        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith((_OPTIONAL, mlperf.MISSING)):
            report.outcome, report.longrepr = "failed", f"CI=true allows no skip: {reason}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, Any, Any]:
    return (yield from pytest_runtest_makereport())
