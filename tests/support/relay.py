"""A TCP relay on loopback to one of the tests' servers, which can be cut, mended and slowed."""

from __future__ import annotations

import contextlib
import itertools
import select
import socket
import threading
import time
from collections.abc import Iterator
from typing import Self
from urllib.parse import urlsplit

CUTS = ("resets", "silence")


class Relay:
    """Leads from `url` to `server_url`. Each connection takes the next of `servers`."""

    def __init__(self, server_url: str) -> None:
        parts = urlsplit(server_url)
        self.servers: Iterator[str] = itertools.repeat(server_url)
        self._server = socket.create_server(("127.0.0.1", 0))
        login = "".join(parts.netloc.rpartition("@")[:2])
        port = self._server.getsockname()[1]
        self.url = parts._replace(netloc=f"{login}127.0.0.1:{port}").geturl()
        self.bytes_per_second = float("inf")
        self.accepted = 0
        self._cut: str | None = None
        self._is_silent: dict[socket.socket, bool] = {}  # for each open connection
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self.cut("resets")

    def cut(self, how: str) -> None:
        """Break open and new connections in one of the ways of `CUTS`."""
        self._cut = how
        for client in list(self._is_silent):
            self._is_silent[client] = True
            if how == "resets":
                with contextlib.suppress(OSError):
                    client.shutdown(socket.SHUT_RDWR)

    def mend(self) -> None:
        """Let new connections work. Silent ones stay so, as if a gateway had forgotten them."""
        self._cut = None

    def _accept(self) -> None:
        with self._server, contextlib.suppress(OSError):
            while True:
                client = self._server.accept()[0]
                self.accepted += 1
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        self._is_silent[client] = self._cut is not None
        behind = urlsplit(next(self.servers))
        address = (behind.hostname, behind.port or 0)
        with contextlib.suppress(OSError), client, socket.create_connection(address) as server:
            for each in (client, server):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._relay(client, server)
        del self._is_silent[client]

    def _relay(self, client: socket.socket, server: socket.socket) -> None:
        other = {client: server, server: client}
        while other and self._cut != "resets":
            source = select.select(list(other), [], [])[0][0]
            data = source.recv(1 << 16)
            if self._is_silent[client]:
                if not data:  # the other side does not hear of that either
                    del other[source]
            elif data:
                time.sleep(len(data) / self.bytes_per_second)
                other[source].sendall(data)
            else:
                break
