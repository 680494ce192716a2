"""A relay on loopback to RabbitMQ that breaks only the connections with a given name."""

from __future__ import annotations

import contextlib
import select
import socket
import time
from collections.abc import Iterator
from urllib.parse import urlsplit

from tests.support.relay import Relay

_GREETING_BYTES = 2048  # a client names its connection in its first frame
_POLL_SECONDS = 0.2


class NamedRelay(Relay):
    _name: bytes | None = None
    _fault = ""

    @contextlib.contextmanager
    def broken(self, name: str, fault: str) -> Iterator[None]:
        """Have open and new connections of that name ``frozen`` or ``cut``."""
        self._fault = fault
        self._name = name.encode()
        try:
            yield
        finally:
            self._name = None

    def _serve(self, client: socket.socket) -> None:
        greeting = b""
        behind = urlsplit(next(self.servers))
        address = (behind.hostname, behind.port or 0)
        with contextlib.suppress(OSError), client, socket.create_connection(address) as server:
            other = {client: server, server: client}
            while True:
                readable = select.select(list(other), [], [], _POLL_SECONDS)[0]
                while (name := self._name) and name in greeting:
                    if self._fault == "cut":
                        return
                    time.sleep(_POLL_SECONDS)
                for source in readable:
                    if not (data := source.recv(1 << 16)):
                        return
                    if source is client:
                        greeting = (greeting + data)[:_GREETING_BYTES]
                    other[source].sendall(data)
