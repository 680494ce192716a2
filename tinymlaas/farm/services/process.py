"""Starts, stops and kills a server in its own process group, leaving no process behind."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO

from tinymlaas.contract.errors import Failure
from tinymlaas.system import guardian

_POLL_SECONDS = 0.1
_TAIL_BYTES = 600
_MAX_LOG_BYTES = 32 << 20


class NotReady(Exception):
    """Raised by a probe while the server is not ready; the message says why."""


class NeverReady(Failure):
    """The server's process ended or hung before it was ready."""


class ServerProcess:
    """A server's child process, which ends whenever this process does (`system.guardian`)."""

    def __init__(
        self, name: str, command: Sequence[str], environment: Mapping[str, str], folder: Path
    ) -> None:
        """Remember what to start; the server runs in `folder` and writes `<name>.log` there."""
        self._name = name
        self._command = list(command)
        self._environment = dict(environment)
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        self._watch = contextlib.ExitStack()

    @property
    def pid(self) -> int | None:
        """The server's process id, or None if it is not running."""
        return self._process.pid if self._process is not None and self.running else None

    @property
    def running(self) -> bool:
        """Whether the process runs."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        """Start the server's process, appending its output to the log file.

        Raises:
            Failure: the program cannot be run.
        """
        self.kill()
        try:
            with self._log_path.open("ab") as log:
                self._process = self._spawn(log)
        except OSError as error:
            raise Failure(
                f"cannot start {self._command[0]}: {error.strerror or error}. Check that the "
                "program is installed, and may be run"
            ) from error
        self._watch.enter_context(guardian.guard_process_group(self._process.pid))

    def _spawn(self, log: IO[bytes]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            self._command,
            cwd=self._folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,  # Ctrl-C reaches only us; we stop it gracefully
        )

    def await_ready(self, probe: Callable[[], None], seconds: float) -> None:
        """Return once `probe` no longer raises `NotReady`.

        Raises:
            NeverReady: the process ended, or `seconds` have passed; the log's end is quoted.
        """
        deadline = time.monotonic() + seconds
        while True:
            if not self.running:
                raise NeverReady(
                    f"{self._name} ended while starting: {self.log_tail()}. Mend what that log "
                    "says, and start the farm again"
                )
            try:
                return probe()
            except NotReady as error:
                if time.monotonic() > deadline:
                    raise NeverReady(
                        f"{self._name} was not ready within {seconds:.0f} s ({error}): "
                        f"{self.log_tail()}. Mend what that log says, and start the farm again"
                    ) from error
            time.sleep(_POLL_SECONDS)

    def stop(self, grace_seconds: float) -> bool:
        """Send SIGTERM, and kill the server after `grace_seconds`.

        Return True if it exited in time.
        """
        if self._process is None:
            return True
        self._process.send_signal(signal.SIGTERM)
        try:
            self._process.wait(grace_seconds)
        except subprocess.TimeoutExpired:
            self.kill()
            return False
        self.kill()  # children it may have left
        return True

    def kill(self) -> None:
        """Kill the server and its process group at once (SIGKILL)."""
        if self._process is not None:
            guardian.kill_group(self._process.pid)
            self._process.wait()
            self._process = None
        self._watch.close()

    def rotate_log(self) -> None:
        """Rotate a long log; one older file is kept."""
        with contextlib.suppress(OSError):  # a full disk, say: the log is not worth failing for
            if self._log_path.stat().st_size > _MAX_LOG_BYTES:
                shutil.copyfile(self._log_path, self._log_path.with_suffix(".log.1"))
                os.truncate(self._log_path, 0)  # its writer appends

    @property
    def _log_path(self) -> Path:
        return self._folder / f"{self._name}.log"

    def log_tail(self) -> str:
        """Return words that name the server's log, and quote its end."""
        text = self._log_path.read_bytes()[-_TAIL_BYTES:].decode(errors="replace")
        return f"the end of {self._log_path} is: {text.strip() or '(empty)'}"
