"""Runs a scheduler or worker as a child process, with a log file and an HTTP port."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from http.client import HTTPException
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import Failure
from tinymlaas.farm.environment import HTTP_HOST_VARIABLE
from tinymlaas.farm.services.ports import reuse_or_pick_port
from tinymlaas.farm.services.process import NotReady, ServerProcess
from tinymlaas.farm.signals import WRONG_ENVIRONMENT

_PAGE_SECONDS = 5.0
_TAIL_BYTES = 4000
_OPENER_WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class FarmMember(ServerProcess):
    """One ``python -m tinymlaas.scheduler`` or ``python -m tinymlaas.workers``.

    It runs in a session of its own, so that a Ctrl-C reaches only the parent, which lets it finish
    its work. It ends when the parent ends.
    """

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        port: int | None = None,
    ) -> None:
        """Prepare a farm process without starting it. Its log is ``<name>.log`` in `folder`.

        `port` is its HTTP port; the default is the one that it had last time.

        Raises:
            RetryableFailure: no port is free.
        """
        port = port or reuse_or_pick_port(folder / f"{name}.port")
        # -P: import modules from our own path, not from the folder with the logs.
        command = [sys.executable, "-P", "-m", *arguments, "--http-port", str(port)]
        super().__init__(name, command, environment, folder)
        self.name = name
        self.log = folder / f"{name}.log"
        self.url = f"http://{_connectable_address(environment.get(HTTP_HOST_VARIABLE, ''))}:{port}"
        self._log_size_at_start = 0

    def start(self) -> None:
        """Start the farm process. `last_log_line` ignores what was logged before.

        Raises:
            Failure: the program cannot be run.
        """
        self._log_size_at_start = self.log.stat().st_size if self.log.exists() else 0
        super().start()

    def fetch_page(self, path: str) -> tuple[int, str]:
        """Return status and text of a page such as ``/readyz``; status 0 if nobody answers."""
        try:
            with _OPENER_WITHOUT_PROXY.open(self.url + path, timeout=_PAGE_SECONDS) as answer:
                return int(answer.status), answer.read().decode()
        except urllib.error.HTTPError as error:
            with contextlib.suppress(OSError, HTTPException):
                return error.code, error.read().decode()
            return 0, "it was killed while answering"
        except (OSError, HTTPException) as error:  # HTTPException if it is killed while it answers
            return 0, str(error)

    def check_ready(self) -> None:
        """Ask the process's ``/readyz`` page, and raise unless it reports that it is ready.

        Raises:
            NotReady: it is not; with its answer.
        """
        status, text = self.fetch_page("/readyz")
        if status != 200:
            raise NotReady(text.strip() if status else "starting")

    def limitations(self) -> list[str]:
        """Return what a ready process cannot do: the lines of its ``/readyz`` after the first."""
        status, text = self.fetch_page("/readyz")
        return text.splitlines()[1:] if status == 200 else []

    def terminate(self) -> None:
        """Send SIGTERM to the farm process without waiting for it to exit."""
        if self.pid is not None:
            os.kill(self.pid, signal.SIGTERM)

    def exit_status(self) -> int | None:
        """Return the process's exit status (negative for a signal), or None if it has
        not exited.
        """
        return None if self._process is None else self._process.poll()

    def describe_exit(self) -> str:
        """Describe in one line how the process ended: its signal, or its status and last error."""
        status = self.exit_status()
        if status is None:
            return "does not run"
        if status < 0:
            return f"was killed by {signal.Signals(-status).name}"
        line = self.last_log_line()
        return f"ended with status {status}" + (f": {line}" if line else "")

    def configuration_error(self) -> Failure | None:
        """Return an error if the process exited over bad settings, which a restart cannot fix."""
        if self.exit_status() != WRONG_ENVIRONMENT:
            return None
        return Failure(f"{self.name}: {self.last_log_line() or f'see {self.log}'}")

    def last_log_line(self) -> str:
        """Return the errors that the process last logged since its start, or else its last line."""
        lines = self._read_log_lines()
        errors = [line.removeprefix("error: ") for line in lines if line.startswith("error: ")]
        last = next((line for line in reversed(lines) if line), "")
        event = _parse_log_line(last)
        return "; ".join(errors or event.get("reasons") or [str(event.get("event", last))])

    def last_logged_reason(self) -> str:
        """Return the reasons of the latest failure in the log, such as a server that is away."""
        events = map(_parse_log_line, reversed(self._read_log_lines()))
        return "; ".join(next((event["reasons"] for event in events if "reasons" in event), ()))

    def _read_log_lines(self) -> list[str]:
        """Return the last lines that the process has logged since its start."""
        try:
            with self.log.open("rb") as log:
                size = self.log.stat().st_size
                # The log may have been shortened since the start.
                start_offset = self._log_size_at_start if self._log_size_at_start <= size else 0
                log.seek(max(start_offset, size - _TAIL_BYTES))
                return [line.strip() for line in log.read().decode(errors="replace").splitlines()]
        except OSError:  # the log was removed; the process is restarted all the same
            return []


def _parse_log_line(line: str) -> dict[str, Any]:
    """Return the fields of a JSON log line; any other line has none."""
    with contextlib.suppress(ValueError):
        event = json.loads(line)
        if isinstance(event, dict):
            return event
    return {}


def _connectable_address(host: str) -> str:
    """Return the address on this machine of a process that listens on `host`."""
    if host in {"", "0.0.0.0", "::"}:  # noqa: S104 - asked for by the operator, not bound here
        return "127.0.0.1"
    return f"[{host}]" if ":" in host else host
