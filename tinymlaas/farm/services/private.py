"""Base class of the private servers: starts and stops a server that has its own state folder."""

from __future__ import annotations

import contextlib
import logging
from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from typing import Self

from tinymlaas.contract.errors import Failure
from tinymlaas.farm.services.process import NeverReady, ServerProcess
from tinymlaas.farm.services.state import State, load_or_create, lock_state_folder

_log = logging.getLogger(__name__)


class PrivateServer(ABC):
    """A server with all its state in one folder; a context manager that starts and stops it.

    Its data survives a restart, and so do its ports unless another process has taken them.
    """

    _TITLE: str  # the server's name in messages
    _PORTS: int  # how many ports it needs
    _STOP_SECONDS: float  # how long it may take to stop before it is killed
    _COMPANIONS = False  # whether the ports 10,000 above must be free too

    def __init__(self, folder: Path, salts: Mapping[str, str] | None = None) -> None:
        """Remember the state folder, and the salts of the roles whose secrets were replaced."""
        self._salts = dict(salts or {})
        # `_hold` keeps what survives a restart, such as the folder's lock, until `stop`.
        self._folder = folder.absolute()
        self._hold = contextlib.ExitStack()
        self._state: State | None = None
        self._server: ServerProcess | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    @abstractmethod
    def environment(self) -> dict[str, str]:
        """The variables that point clients at this server.

        Raises:
            Failure: it was never started.
        """

    @abstractmethod
    def _launch(self, state: State) -> None:
        """Start `_server` and wait until it serves clients. Raises Failure."""

    @abstractmethod
    def _clean_up_after_stop(self) -> None:
        """Remove what a stopped server leaves behind: files outside its folder, other processes."""

    @property
    def pid(self) -> int | None:
        """Process id of the server, or None if it does not run."""
        return self._server.pid if self._server is not None else None

    def log_tail(self) -> str:
        """Return words that quote the end of the server's log."""
        return self._server.log_tail() if self._server is not None else "it was not started"

    def start(self) -> None:
        """Start the server and wait until it serves clients; once more if it ends or hangs.

        SeaweedFS 4.48 can come up without its volume server's socket, and then refuses all writes.

        Raises:
            Failure: it cannot be started, and the message quotes its log.
        """
        restarting = self._state is not None
        try:
            try:
                self._start_once()
            except NeverReady as error:
                _log.warning("%s; starting it again", error)
                if restarting:  # clients know its ports
                    self.kill()
                else:  # another process may have taken a port since we found it free
                    self.stop()
                self._start_once()
        except BaseException:
            if restarting:  # the next try must have the same ports, and the folder stays ours
                self.kill()
            else:
                self.stop()
            raise

    def _start_once(self) -> None:
        if self._state is None:
            self._hold.enter_context(lock_state_folder(self._folder))
            self._state = load_or_create(self._folder, self._PORTS, companions=self._COMPANIONS)
        self.kill()  # what is left of a server whose first process has ended
        try:
            self._launch(self._state)
        except OSError as error:
            raise Failure(
                f"cannot start {self._TITLE}: {error}. Check the permissions and free space of the "
                "farm's folder, or choose another with --state"
            ) from error

    def stop(self) -> None:
        """Stop the server gracefully and unlock its state folder."""
        self.stop_keeping_ports()
        self._hold.close()
        self._hold = contextlib.ExitStack()
        self._state = None
        self._server = None

    def stop_keeping_ports(self) -> None:
        """Stop the server gracefully but keep its ports, on which `start` brings it back."""
        if self._server is not None:
            self._server.stop(self._STOP_SECONDS)
            self._clean_up_after_stop()

    def restart(self) -> None:
        """Stop the server gracefully and start it again on the same ports, as an upgrade would."""
        self.stop_keeping_ports()
        self.start()

    def rotate_log(self) -> None:
        """Rotate the server's log file if it has grown too long."""
        if self._server is not None:
            self._server.rotate_log()

    def kill(self) -> None:
        """Kill the server (SIGKILL) as a crash would. `start` brings it back on the same ports."""
        if self._server is not None:
            self._server.kill()
            self._clean_up_after_stop()

    def _secret_of(self, role: str) -> str:
        return self._started_state.secret_of(role, self._salts.get(role, ""))

    @property
    def _started_state(self) -> State:
        if self._state is None:
            raise Failure(f"{self._TITLE} was not started. Start the farm again")
        return self._state
