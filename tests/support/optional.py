"""Skip tests of a library that is not installed, without importing it while they are collected."""

from __future__ import annotations

from importlib.util import find_spec

import pytest


def needs(library: str, extra: str) -> None:
    """Skip the module that calls this unless `library`, of our extra `extra`, is installed.

    `pytest.importorskip` would import it in every process of a test run: TensorFlow and TVM take
    more seconds there than most tests.
    """
    if find_spec(library) is None:
        pytest.skip(f"{library} (extra '{extra}') is not installed", allow_module_level=True)
