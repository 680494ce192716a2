"""Implements a `Signer` whose private key is in another process, reached over a Unix socket.

Each connection carries one request. A message starts with its length (four bytes, big-endian):

    request   K                      which key signs?
              S and the data         sign this
    answer    = and the key (PEM), or the signature (DER)
              ! and a reason (UTF-8)

Both sides ask the kernel who the other one is (SO_PEERCRED).
"""

from __future__ import annotations

import os
import socket
import struct
import time
from pathlib import Path

from tinymlaas.contract.errors import Failure, VerificationError
from tinymlaas.module.signing.dsse import MAX_ENVELOPE_BYTES
from tinymlaas.module.signing.keys import (
    PublicKey,
    SignatureRefused,
    SignerUnavailable,
    load_public_key,
)
from tinymlaas.system.socket_address import socket_address

ASK_KEY = b"K"
ASK_SIGNATURE = b"S"
DONE = b"="
REFUSED = b"!"
MAX_FRAME_BYTES = MAX_ENVELOPE_BYTES
_LENGTH = struct.Struct(">I")
_PEER = struct.Struct("3i")  # struct ucred: process, user, group
_TIMEOUT_SECONDS = 10.0  # a killed signer is restarted within a second
_PAUSE_SECONDS = 0.05


class BrokenFrame(Exception):
    """A message on the signer's socket was truncated, empty, too long or late."""


class RemoteSigner:
    """`Signer` that asks the process at the socket `path`; it connects only when needed."""

    def __init__(self, path: Path, seconds: float = _TIMEOUT_SECONDS) -> None:
        """Wait up to `seconds` for a signer that is unavailable."""
        self._path = path
        self._seconds = seconds
        self._key: PublicKey | None = None

    @property
    def public_key(self) -> PublicKey:
        """See `Signer.public_key`.

        Raises:
            SignerUnavailable: the signer does not answer.
            Failure: its answer is not a key.
        """
        if self._key is None:
            try:
                self._key = load_public_key(self._send_request(ASK_KEY))
            except VerificationError as error:
                raise Failure(
                    f"the signer's key cannot be used: {error}. Check that key, and start the "
                    "signer again"
                ) from error
        return self._key

    def sign(self, data: bytes) -> bytes:
        """See `Signer.sign`: a signature that `public_key` verifies.

        Raises:
            SignerUnavailable: the signer does not answer, or its key has changed.
            SignatureRefused: it refuses, and says why.
        """
        key = self.public_key
        signature = self._send_request(ASK_SIGNATURE + data)
        if not key.verifies(signature, data):
            self._key = None
            raise SignerUnavailable(
                "the signer's key has changed since this process first asked for it; try again, "
                "which uses the new key"
            )
        return signature

    def _send_request(self, request: bytes) -> bytes:
        if len(request) > MAX_FRAME_BYTES:
            raise Failure(f"{len(request):,} bytes are too many to sign. Please report this bug")
        deadline = time.monotonic() + self._seconds
        while True:
            try:
                answer = self._exchange_frames(request)
                break
            except (OSError, BrokenFrame) as error:
                if time.monotonic() >= deadline:
                    reason = getattr(error, "strerror", None) or str(error) or "no answer"
                    raise SignerUnavailable(
                        f"the signer at {self._path} does not answer: {reason}. "
                        "Check that it is running"
                    ) from error
            time.sleep(_PAUSE_SECONDS)
        kind = answer[:1]
        content = answer[1:]
        if kind == DONE:
            return content
        raise SignatureRefused(
            f"the signer refuses: {content.decode(errors='replace')}. Check that this signer was "
            "started for this pool or purpose, and with the same version of tinymlaas"
        )

    def _exchange_frames(self, request: bytes) -> bytes:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(self._seconds)
            with socket_address(self._path) as address:
                connection.connect(address)
            user = peer_user_id(connection)
            if user not in {0, os.getuid()}:
                raise Failure(
                    f"the socket {self._path} belongs to user {user}, not to the signer. "
                    "Check which user runs the signer"
                )
            write_frame(connection, request)
            return read_frame(connection, self._seconds)


def peer_user_id(line: socket.socket) -> int:
    """Return the user id of the process at the other end, as it was when it connected."""
    credentials = line.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
    return int(_PEER.unpack(credentials)[1])


def write_frame(line: socket.socket, content: bytes) -> None:
    """Send one length-prefixed message over the signer's socket. Raises OSError."""
    line.sendall(_LENGTH.pack(len(content)) + content)


def read_frame(line: socket.socket, seconds: float) -> bytes:
    """Read one non-empty, length-prefixed message from the signer's socket within `seconds`.

    Raises:
        BrokenFrame: it is too long, empty, cut short or late.
        OSError: the connection broke.
    """
    deadline = time.monotonic() + seconds
    (length,) = _LENGTH.unpack(_read_exact(line, _LENGTH.size, deadline))
    if not 0 < length <= MAX_FRAME_BYTES:
        raise BrokenFrame(f"a message of {length:,} bytes; 1 to {MAX_FRAME_BYTES:,} are allowed")
    return _read_exact(line, length, deadline)


def _read_exact(connection: socket.socket, count: int, deadline: float) -> bytes:
    received = bytearray()
    while len(received) < count:
        left = deadline - time.monotonic()
        if left <= 0:
            raise BrokenFrame("the message did not arrive in time")
        connection.settimeout(left)
        try:
            chunk = connection.recv(min(count - len(received), 1 << 16))
        except TimeoutError:
            raise BrokenFrame("the message did not arrive in time") from None
        if not chunk:
            raise BrokenFrame("the message was truncated")
        received += chunk
    return bytes(received)
