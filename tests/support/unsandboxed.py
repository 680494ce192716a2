"""A pytest plugin for a run without the sandbox, as `make test` makes on a machine that has none.

The tests that are marked `sandbox` are skipped by name. With ``CI=true`` they fail, like any skip.
"""

from __future__ import annotations

import os

import pytest

from tinymlaas import sandbox
from tinymlaas.system.sandbox_choice import UNSAFE_VARIABLE

VARIABLES = {UNSAFE_VARIABLE: "1"} if os.environ.get(UNSAFE_VARIABLE) == "1" else {}
"""What a test adds to an environment that it makes for one of our programs."""


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if not VARIABLES:
        return
    if item.get_closest_marker("sandbox"):
        name = item.nodeid.partition("[")[0].rpartition("::")[2]
        item.add_marker(pytest.mark.skip(f"{name} needs the sandbox"))
    if not sandbox.settings().unsafe:
        sandbox.configure(sandbox.Settings(unsafe=True, plain=True))
