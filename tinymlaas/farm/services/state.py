"""Keeps a private server's ports and secret in its folder."""

from __future__ import annotations

import contextlib
import fcntl
import hmac
import json
import os
import secrets
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from tinymlaas.contract.errors import Failure
from tinymlaas.farm.services.ports import are_free, find_free_ports
from tinymlaas.system import files

_FILE = "service.json"
_LOCK = "lock"


@dataclass(frozen=True)
class State:
    """A private server's ports, and the user name and secret that clients log in with."""

    ports: tuple[int, ...]
    user: str
    secret: str

    def secret_of(self, role: str, salt: str = "") -> str:
        """Return the secret of a role other than the operator; each `salt` gives another one."""
        name = f"{role} {salt}" if salt else role
        return hmac.new(self.secret.encode(), name.encode(), "sha256").hexdigest()[:32]


def load_or_create(folder: Path, count: int, *, companions: bool = False) -> State:
    """Return a private server's saved ports and secret, choosing new ports if they are taken.

    Raises:
        Failure: the folder cannot be used.
    """
    path = folder / _FILE
    state = _read_state(path)
    if state is None or len(state.ports) != count:
        state = State((), "tinymlaas", secrets.token_hex(16))
    if not state.ports or not are_free(state.ports, companions=companions):
        state = State(find_free_ports(count, companions=companions), state.user, state.secret)
        _write_state(path, state)
    return state


@contextlib.contextmanager
def lock_state_folder(folder: Path) -> Iterator[None]:
    """Make `folder` (0700, unless it is there) and lock it within this context.

    Raises:
        Failure: another process has it, or it cannot be made.
    """
    try:
        files.make_secret_folder(folder)
        lock = os.open(folder / _LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise Failure(
            f"cannot use the folder {folder}: {error.strerror or error}. Choose another with "
            "--state"
        ) from error
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(
                f"the servers in {folder} belong to a running process: "
                "stop that farm, or choose another state folder"
            ) from None
        yield
    finally:
        os.close(lock)


def write_if_changed(path: Path, text: str) -> None:
    """Replace a server's private file, unless it has this `text`: a full disk must stop no start.

    Raises:
        OSError: it cannot be written.
    """
    if not path.exists() or path.read_bytes() != text.encode():
        files.replace(path, text.encode(), path.parent)


def _read_state(path: Path) -> State | None:
    try:
        fields = json.loads(path.read_text())
        return State(tuple(map(int, fields["ports"])), str(fields["user"]), str(fields["secret"]))
    except (OSError, ValueError, KeyError, TypeError):
        return None


def _write_state(path: Path, state: State) -> None:
    files.replace(path, json.dumps(asdict(state)).encode(), path.parent)
