"""Finds the .NET runtime that nncase needs, and calls nncase in a process of its own."""

from __future__ import annotations

import importlib.util
import multiprocessing
import os
import re
import shlex
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from tinymlaas.contract.errors import UnsupportedModel

_OWN_PREFIX = Path(sys.prefix, "dotnet")
# Where .NET may be: in a conda environment inside Python's prefix, in that prefix itself, or in the
# system's folders. The sandbox sees no other place.
_DOTNET_ROOTS = (
    *(prefix / "lib/dotnet" for prefix in (_OWN_PREFIX, Path(sys.prefix), Path("/usr"))),
    Path("/usr/share/dotnet"),
)
# The sandbox has no sockets, shared anonymous memory or inotify, and the machine may have no ICU.
_DOTNET_SETTINGS = {
    "DOTNET_EnableDiagnostics": "0",
    "DOTNET_EnableWriteXorExecute": "0",
    "DOTNET_hostBuilder__reloadConfigOnChange": "false",
    "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1",
}
_DOTNET_EXCEPTION = re.compile(r"^Unhandled exception\. (?:[\w.]+: )?(.+)", re.MULTILINE)


def find_dotnet() -> Path | None:
    """Return the folder of a .NET 7 runtime, or None."""
    roots_with_runtime = (
        root for root in _DOTNET_ROOTS if any(root.glob("shared/Microsoft.NETCore.App/7.*"))
    )
    return next(roots_with_runtime, None)


def describe_missing_dotnet() -> str:
    """Return how to install .NET 7; nothing if it is there."""
    if find_dotnet() is not None:
        return ""
    prefix = shlex.quote(str(_OWN_PREFIX))
    return f".NET 7 is not installed: micromamba create -p {prefix} -c conda-forge dotnet-runtime=7"


def call_nncase(work: Callable[[], None], action: str) -> None:
    """Call `work`, which imports nncase, in a child process: an error in .NET aborts that.

    Raises:
        UnsupportedModel: nncase could not do the `action`, such as "compile".
        SystemExit: it could not be started, or was killed.
    """
    with tempfile.TemporaryDirectory() as scratch:
        # The child creates this file once nncase is imported. A failure before that is the
        # installation's fault, and not the model's.
        started = Path(scratch, "started")
        log = Path(scratch, "log")

        def run() -> None:
            with log.open("wb") as file:
                os.dup2(file.fileno(), sys.stderr.fileno())
            os.chdir(scratch)  # its simulator writes there
            _prepare_environment()
            import nncase  # noqa: F401

            started.touch()
            work()

        child = multiprocessing.get_context("fork").Process(target=run)
        child.start()
        child.join()
        printed = log.read_text(errors="replace").strip()
        status = child.exitcode
        print(printed, file=sys.stderr)
        if not status:
            return
        lines = _DOTNET_EXCEPTION.findall(printed) or printed.splitlines()[-1:]
        reason = lines[0] if lines else f"it ended with status {status}"
        # A negative status is the signal that ended the child. A kill is not the model's fault.
        if not started.exists() or -status == signal.SIGKILL:
            sys.exit(reason)
        raise UnsupportedModel(
            f"nncase cannot {action} the model: {reason}. Try another --compiler"
        )


def _prepare_environment() -> None:
    """Set the variables with which nncase finds .NET and its simulator."""
    spec = importlib.util.find_spec("_nncase")
    # The package nncase-kpu puts the simulator's program beside that module.
    programs = Path(spec.origin).parent if spec and spec.origin else ""
    path = f"{os.environ['PATH']}{os.pathsep}{programs}"
    os.environ.update(_DOTNET_SETTINGS, DOTNET_ROOT=str(find_dotnet()), PATH=path)
