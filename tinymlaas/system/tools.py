"""Runs tools with a time limit, and kills their whole process group at its end."""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import ToolchainError, ToolNotInstalled
from tinymlaas.contract.exit_status import raise_if_machine_fault
from tinymlaas.system import guardian, tool_paths, zig
from tinymlaas.system.host import system_environment

_POLL = 0.02  # seconds between two calls of `is_finished` or `progress`
_TEMPORARY = ("TMPDIR", "TEMP", "TMP") if os.name == "nt" else ("TMPDIR",)
_PASSED_ON = ("PATH", "HOME")


class TimedOut(ToolchainError):
    """A tool was still running at its time limit and was killed."""

    leaves_sandbox = True


@dataclass(frozen=True)
class CompletedTool:
    """The exit code and output of an external program; `returncode` is negative for a signal."""

    returncode: int
    stdout: str
    stderr: str


def child_environment() -> dict[str, str]:
    """Return the environment of all tools: the search path, and English messages."""
    inherited_variables = {name: os.environ[name] for name in _PASSED_ON if name in os.environ}
    return {**system_environment(), **inherited_variables, "LC_ALL": "C", "SOURCE_DATE_EPOCH": "0"}


def require(tool: str, package: str) -> str:
    """Return the path at which sandbox jobs find the program `tool`, which must be installed.

    Raises:
        ToolchainError: it is not installed; names the Debian package that has it.
    """
    tool_path = tool_paths.find_tool(tool)
    if tool_path is not None:
        return tool_path
    lack = f"{tool} is not installed"
    if tool in tool_paths.COMPILERS and (users_toolchain := tool_paths.find_unused_toolchain(tool)):
        lack += f" where jobs can see it (set {tool_paths.VARIABLE}={users_toolchain} to use yours)"
    raise ToolNotInstalled(lack, remedy=f"apt-get install {package}")


def run(
    command: Sequence[str],
    cwd: Path,
    timeout: float,
    *,
    output: Path | None = None,
    is_finished: Callable[[], bool] | None = None,
    progress: Callable[[], int] | None = None,
) -> CompletedTool:
    """Run `command` in `cwd` in a process group of its own, and return its result.

    Its temporary files and caches are in `cwd` too, and so are removed with it.
    If `output` is given, all output goes there instead of `CompletedTool.stdout` and `.stderr`.
    `is_finished` is for a command that does not end by itself: it is killed, with `returncode` 0,
    once `is_finished()` is true. The `timeout` begins anew whenever `progress()` has grown.

    Raises:
        TimedOut: it ran longer than `timeout` seconds and was killed.
        MachineFault: it was killed from outside, or a part of it is missing.
    """
    with contextlib.ExitStack() as files:
        sink = subprocess.PIPE if output is None else files.enter_context(output.open("wb"))
        child = subprocess.Popen(
            command,
            cwd=cwd,
            env=child_environment()
            | dict.fromkeys(_TEMPORARY, str(cwd))
            | zig.cache_variables(cwd),
            stdin=subprocess.DEVNULL,
            stdout=sink,
            stderr=subprocess.PIPE if output is None else subprocess.STDOUT,
            start_new_session=True,
        )
    with guardian.guard_process_group(child.pid):
        try:
            return _wait_for_child(child, Path(command[0]).name, timeout, is_finished, progress)
        finally:
            _kill_process_group(child)


def _wait_for_child(
    child: subprocess.Popen[bytes],
    name: str,
    timeout: float,
    should_stop: Callable[[], bool] | None,
    progress: Callable[[], int] | None,
) -> CompletedTool:
    deadline = time.monotonic() + timeout
    done = 0
    while True:
        left = max(deadline - time.monotonic(), 0.0)
        try:
            out, err = child.communicate(
                timeout=min(left, _POLL) if should_stop or progress else left
            )
        except subprocess.TimeoutExpired:
            if should_stop is not None and should_stop():
                return CompletedTool(0, "", "")
            if progress is not None and (now_done := progress()) > done:
                done = now_done
                deadline = time.monotonic() + timeout
            if time.monotonic() >= deadline:
                raise TimedOut(
                    f"{name} did not finish within {timeout:g} s. Try again when the machine is "
                    "less busy"
                ) from None
            continue
        stdout, stderr = ((text or b"").decode(errors="replace") for text in (out, err))
        raise_if_machine_fault(name, child.returncode, stderr)
        return CompletedTool(child.returncode, stdout, stderr)


def _kill_process_group(child: subprocess.Popen[bytes]) -> None:
    """Kill the rest of the child's process group, and wait for the child."""
    guardian.kill_group(child.pid)
    child.wait()
    for pipe in (child.stdout, child.stderr):
        if pipe is not None:
            pipe.close()
