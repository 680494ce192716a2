"""Serves signatures over a Unix socket, one request at a time."""

from __future__ import annotations

import contextlib
import logging
import os
import select
import socket
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import Failure, TinymlaasError
from tinymlaas.module.signing.keys import Signer
from tinymlaas.module.signing.permission import SigningPolicy
from tinymlaas.module.signing.remote_signer import (
    ASK_KEY,
    ASK_SIGNATURE,
    DONE,
    REFUSED,
    BrokenFrame,
    peer_user_id,
    read_frame,
    write_frame,
)
from tinymlaas.module.signing.result_statement import parse_result_statement
from tinymlaas.system import files
from tinymlaas.system.socket_address import socket_address

_REQUEST_SECONDS = 5.0  # for a whole request, since a slow client blocks all others
_BACKLOG = 64  # connections that wait for their turn
_log = logging.getLogger(__name__)


def listen(path: Path, *, make_folder: bool) -> socket.socket:
    """Return the signer's listening Unix socket at `path`, in a folder with mode 0700.

    The folder is created only if `make_folder` is set. The parent process's scratch folder must not
    be created again: it may have been removed because the parent was killed, and then nothing would
    remove the new one.

    Raises:
        Failure: others may enter the folder, or it cannot be used.
    """
    try:
        if make_folder:
            files.make_private_folder(path.parent)
        folder_status = path.parent.stat()
        if folder_status.st_uid != os.getuid() or folder_status.st_mode & 0o077:
            raise Failure(
                f"other users can access {path.parent}: the signer's socket needs a folder with "
                "mode 0700"
            )
        path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        with socket_address(path) as address:
            listener.bind(address)
        listener.listen(_BACKLOG)
    except OSError as error:
        raise Failure(
            f"cannot listen at {path}: {error.strerror or error}. "
            "Check the folder's permissions, and that no other signer runs"
        ) from error
    return listener


def remove_socket_and_folder(path: Path) -> None:
    """Remove the signer's socket and its folder, which the exited parent may have left behind."""
    with contextlib.suppress(OSError):
        path.unlink(missing_ok=True)
        path.parent.rmdir()


class SigningServer:
    """Answers signing requests with `signer`, if `permission` allows them."""

    def __init__(self, signer: Signer, permission: SigningPolicy) -> None:
        """Store the signer and its permission; no request is answered until `serve` runs."""
        self._signer = signer
        self._permission = permission

    def serve(self, listener: socket.socket, life: int) -> None:
        """Answer signing requests until the other end of the pipe `life` is closed."""
        watched: list[Any] = [listener, life]
        while True:
            ready = select.select(watched, [], [])[0]
            if life in ready and not os.read(life, 1):
                return
            if listener in ready:
                with contextlib.suppress(OSError):  # the client has gone; it may retry
                    connection, _ = listener.accept()
                    with connection:
                        self._serve_connection(connection)

    def _serve_connection(self, connection: socket.socket) -> None:
        user = peer_user_id(connection)
        if user != os.getuid():
            _log.warning("refused a connection from user %d", user)
            return
        try:
            answer = DONE + self._answer(read_frame(connection, _REQUEST_SECONDS))
        except BrokenFrame as error:
            answer = REFUSED + str(error).encode()
        except TinymlaasError as error:
            _log.warning("not signed: %s", error)
            answer = REFUSED + str(error).encode(errors="replace")
        except Exception:  # no request may stop the server
            _log.exception("a request failed")
            answer = REFUSED + b"the request cannot be dealt with; see the signer's log"
        connection.settimeout(_REQUEST_SECONDS)
        write_frame(connection, answer)

    def _answer(self, request: bytes) -> bytes:
        kind = request[:1]
        data = request[1:]
        if kind == ASK_KEY and not data:
            return self._signer.public_key.pem
        if kind != ASK_SIGNATURE:
            raise Failure(
                "the request is neither for the key nor for a signature, and a signer answers "
                "only these two"
            )
        statement = self._permission.check(data)
        if (result := parse_result_statement(data)) is not None:
            _log.debug("signing the result %s", result.path)
        elif statement is None:
            _log.info("signing an image or evidence")
        else:
            _log.info("signing module %s", statement.archive_digest[:12])
        return self._signer.sign(data)
