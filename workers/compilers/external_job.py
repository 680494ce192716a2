"""Runs an external compiler inside a sandbox job.

This module imports no model, so that the process from which such jobs are forked stays small.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.sandbox import job_files
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import guardian
from tinymlaas.system.host import system_environment
from tinymlaas.system.inputs import read_at_most
from tinymlaas.workers.compilers.interface import MAX_JSON_BYTES, RUN_FILE, TASK_FILE

# The folders for the program's input and output, relative to the job's working directory.
TASK = Path("task")
OUT = Path("out")
MAX_OUTPUT_BYTES = 512 << 20
MAX_OUTPUT_FILES = 20_000
_MAX_LINE_CHARS = 400  # of the line of stderr that an error message quotes
_DRAIN_SECONDS = 1.0  # how long to wait for the rest of stderr after the program has ended


@dataclass(frozen=True)
class ProgramEnd:
    """How a program ended: exit status, stdout, last line of stderr, and the files of ``OUT/``."""

    status: int
    output: bytes
    complaint: str
    files: Files


def run_program(command: list[str], folder: str, verb: str, task: Files | None) -> ProgramEnd:
    """Run an external compiler's `command` with a `verb` such as ``compile``, inside `folder`.

    Raises:
        CompilerCrashed: it cannot be started, or its output exceeds a limit.
    """
    paths = []
    if task is not None:
        write_task(task)
        paths.append(str((TASK / (RUN_FILE if verb == "run" else TASK_FILE)).resolve()))
    answers_on_stdout = verb not in ("compile", "run")  # else what it prints belongs in the log
    if not answers_on_stdout:
        paths.append(str(OUT.resolve()))
    stdout_path = Path("stdout")
    with stdout_path.open("wb") as output:
        try:
            process = subprocess.Popen(
                [*command, verb, *paths],
                cwd=folder,
                env=_minimal_environment(),
                stdin=subprocess.DEVNULL,
                stdout=output if answers_on_stdout else sys.stderr.fileno(),
                stderr=subprocess.PIPE,
                start_new_session=True,
            )
        except OSError as error:
            raise CompilerCrashed(f"the compiler's program cannot be started: {error}") from None
    stderr_forwarder = _StderrForwarder(process.stderr)
    # Without a sandbox nothing else ends the program's children, or the program if we are killed.
    with guardian.guard_process_group(process.pid):
        try:
            status = process.wait()
        finally:
            guardian.kill_group(process.pid)
    complaint = stderr_forwarder.last_line()
    with stdout_path.open("rb") as file:
        # One byte more than the limit, so that the caller can tell an answer that is too long.
        output_bytes = read_at_most(file, MAX_JSON_BYTES + 1)
    return ProgramEnd(
        status, output_bytes, complaint, {} if answers_on_stdout else read_output_files()
    )


class _StderrForwarder:
    """Forwards a program's stderr as it arrives, and remembers its last line.

    Processes that the program left behind may keep the pipe open. They are not waited for.
    """

    def __init__(self, pipe: IO[bytes] | None) -> None:
        assert pipe is not None  # noqa: S101 - for the type checker: we asked for a pipe
        self._pipe = pipe
        self._end = b""  # the last bytes of stderr so far
        self._thread = threading.Thread(target=self._forward_output, daemon=True)
        self._thread.start()

    def _forward_output(self) -> None:
        while chunk := os.read(self._pipe.fileno(), 1 << 16):
            self._end = (self._end + chunk)[-2 * _MAX_LINE_CHARS :]
            sys.stderr.buffer.write(chunk)
            sys.stderr.buffer.flush()

    def last_line(self) -> str:
        """Return the last line that is not blank, shortened, or a remark if there is none."""
        self._thread.join(_DRAIN_SECONDS)
        lines = [line.strip() for line in self._end.decode(errors="replace").split("\n")]
        return next(
            (line[-_MAX_LINE_CHARS:] for line in reversed(lines) if line), "it printed nothing"
        )


def write_task(task: Files) -> None:
    """Write a compiler's input files into task/, and create the empty out/ for its results."""
    job_files.write(TASK, task)
    OUT.mkdir()


def read_output_files() -> Files:
    """Return the files that the compiler wrote."""
    return job_files.read(OUT, most_bytes=MAX_OUTPUT_BYTES, most_files=MAX_OUTPUT_FILES)


def _minimal_environment() -> dict[str, str]:
    """Return a minimal environment: our Python first in PATH, a fixed locale, no credentials."""
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ.get("PATH", os.defpath)))
    working_folder = str(Path.cwd())
    return {
        **system_environment(),
        "PATH": path,
        "HOME": working_folder,
        "TMPDIR": working_folder,
        "LANG": "C.UTF-8",
        "PYTHONHASHSEED": "0",
        "PYTHONDONTWRITEBYTECODE": "1",
        "ORT_DISABLE_TELEMETRY": "1",
    }
