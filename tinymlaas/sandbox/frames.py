"""Defines the messages between the two sides of a sandbox, as bytes on a Unix socket.

Outside → inside: the names of modules the zygote must import first, then one `JobRequest`, each
with its length. A request may contain pickles, since the inside trusts the outside. Inside →
outside: frames of one letter, a length and a payload. They are never trusted, and contain no
pickle.
"""

from __future__ import annotations

import pickle
import socket
import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import IO, Any

from tinymlaas.sandbox.step_limits import Limits

# The kinds of frame: the job's output, a part of its answer, a refused system call, and its end.
LOG = b"L"
ANSWER = b"A"
REFUSED = b"R"
END = b"E"
# the first byte of an answer
VALUE = b"V"
ERROR = b"X"
NO_NESTING = "no namespaces can be made inside bubblewrap"  # what a zygote prints as it ends
CHUNK = 1 << 16
_HEAD = struct.Struct("<cI")
_LENGTH = struct.Struct("<Q")


class ConnectionLost(Exception):
    """The peer on the sandbox's socket has disconnected or sent an invalid frame."""


@dataclass(frozen=True)
class JobRequest:
    """A request to run one sandbox job: call `function` with pickled `arguments` within `limits`.

    The arguments may be large, so they are sent unchanged after the rest.
    """

    function: str
    limits: Limits
    filter: bytes
    arguments: bytes | bytearray

    def free_arguments(self) -> None:
        """Give back the memory of arguments that have come through a socket, and are used up."""
        if isinstance(self.arguments, bytearray):
            self.arguments.clear()


def send_job_request(to: socket.socket, order: JobRequest) -> None:
    """Send a job request, with its pickled arguments, into the sandbox. Raises OSError."""
    data = pickle.dumps(replace(order, arguments=b""), pickle.HIGHEST_PROTOCOL)
    to.sendall(_LENGTH.pack(len(data)) + data + _LENGTH.pack(len(order.arguments)))
    to.sendall(order.arguments)


def send_modules(to: socket.socket, modules: Sequence[str]) -> None:
    """Tell the sandbox which Python modules to import before a job. Raises OSError."""
    data = " ".join(modules).encode()
    to.sendall(_LENGTH.pack(len(data)) + data)


def receive_modules(connection: socket.socket) -> list[str]:
    """Receive the names of the Python modules to import before a sandbox job.

    Raises ConnectionLost or TimeoutError.
    """
    (length,) = _LENGTH.unpack(_read_exact(connection, _LENGTH.size))
    if length > CHUNK:
        raise ConnectionLost("the list of modules for the sandbox to import is too long")
    return _read_exact(connection, length).decode().split()


def receive_job_request(connection: socket.socket) -> JobRequest:
    """Receive the next job request inside the sandbox. Raises ConnectionLost."""
    (length,) = _LENGTH.unpack(_read_exact(connection, _LENGTH.size))
    order: Any = pickle.loads(_read_exact(connection, length))  # noqa: S301 - from outside, our own
    assert isinstance(order, JobRequest)  # noqa: S101 - for the type checker
    (length,) = _LENGTH.unpack(_read_exact(connection, _LENGTH.size))
    return replace(order, arguments=_read_exact_buffer(connection, length))


def encode_frame(kind: bytes, payload: bytes) -> bytes:
    """Encode one message from the sandbox: its kind, length and up to `CHUNK` bytes of data."""
    return _HEAD.pack(kind, len(payload)) + payload


def receive(connection: socket.socket, seconds: float) -> tuple[bytes, bytes]:
    """Read the next message from the sandbox's socket, and return its kind and payload.

    Raises:
        ConnectionLost: the connection ended, or the data is no frame.
        TimeoutError: nothing has come for `seconds`.
    """
    connection.settimeout(seconds)
    kind, length = _HEAD.unpack(_read_exact(connection, _HEAD.size))
    if length > CHUNK:
        raise ConnectionLost("a message frame from the sandbox is too long")
    return kind, _read_exact(connection, length)


def read_frame(pipe: IO[bytes]) -> tuple[bytes, bytes]:
    """Read the next message of a job without a sandbox from `pipe`; return its kind and payload.

    Raises:
        ConnectionLost: the pipe has closed.
    """
    if len(head := pipe.read(_HEAD.size)) == _HEAD.size:
        kind, length = _HEAD.unpack(head)
        if length <= CHUNK and len(payload := pipe.read(length)) == length:
            return kind, payload
    raise ConnectionLost("the job's process has closed its pipe")


def _read_exact(connection: socket.socket, size: int) -> bytes:
    return bytes(_read_exact_buffer(connection, size))


def _read_exact_buffer(connection: socket.socket, size: int) -> bytearray:
    data = bytearray()
    while len(data) < size:
        try:
            part = connection.recv(min(size - len(data), 1 << 20))
        except TimeoutError:
            raise
        except OSError as error:
            raise ConnectionLost(str(error)) from None
        if not part:
            raise ConnectionLost("the other side closed the connection to the sandbox job")
        data += part
    return data
