"""Starts our programs as forks of a process that has imported them, which halves a short run.

Only `Cli` and `FarmProcess` do so, and not in tests marked `no_fork`. Forks share their hash seed,
so a test that compares the bytes of two runs makes one with `Cli.run_unforked`, or has that mark.
"""

from __future__ import annotations

import functools
import os
import socket
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import IO, Any

import pytest

from tests.support.forking.server import Fork, Request, start_server
from tinymlaas import sandbox
from tinymlaas.workers.compilers.built_in_table import BUILT_IN

_ROOT = Path(__file__).parents[3]
_PROGRAMS = ("tinymlaas", "tinymlaas.scheduler", "tinymlaas.workers", "tinymlaas.devices")
_USE_SANDBOX = ("tinymlaas", "tinymlaas.workers")
# A program reads these only when it runs. Others could change what it does when it is imported.
_READ_LATE = ("TINYMLAAS_", "AWS_", "XDG_", "HOME", "COLUMNS")
_SERVER_ENVIRONMENT = {
    **{name: os.environ[name] for name in ("PATH", "TMPDIR") if name in os.environ},
    "LANG": "C.UTF-8",
    "PYTHONPATH": str(_ROOT),
}
_NO_SANDBOX = "TINYMLAAS_UNSAFE_NO_SANDBOX"
_enabled = False


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    global _enabled  # noqa: PLW0603
    _enabled = item.get_closest_marker("no_fork") is None


def can_fork(module: str, environment: Mapping[str, str]) -> bool:
    """Return whether a fork would behave like a new ``python -m module`` with `environment`."""
    early = {name: value for name, value in environment.items() if not name.startswith(_READ_LATE)}
    return _enabled and module in _PROGRAMS and early.items() <= _SERVER_ENVIRONMENT.items()


@functools.cache
def _connect(module: str) -> socket.socket:
    return start_server(module, _SERVER_ENVIRONMENT)


def _share_zygotes() -> str | None:
    """Return the folder of this process's sandbox fork servers, which have done their imports."""
    if sandbox.settings().unsafe:
        return None
    sandbox.start_fork_server()
    if find_spec("tvm"):
        sandbox.start_fork_server(preload=BUILT_IN["tvm"].preload)
    return str(sandbox.settings_for_child().folder)


class ForkedProcess(Fork):
    """``python -m module`` in a session of its own, with the methods of `subprocess.Popen`."""

    def __init__(
        self,
        module: str,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        output: tuple[IO[Any], IO[Any]],
    ) -> None:
        is_sandboxed = module in _USE_SANDBOX and environment.get(_NO_SANDBOX) != "1"
        request = Request(
            arguments=list(arguments),
            environment=dict(environment),
            folder=str(folder.absolute()),
            zygotes=_share_zygotes() if is_sandboxed else None,
        )
        with open(os.devnull, "rb") as stdin:
            try:
                super().__init__(_connect(module), request, (stdin, *output))
            except ConnectionError:
                _connect.cache_clear()
                raise
