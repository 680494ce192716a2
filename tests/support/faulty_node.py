"""A stand-in for a node of a RabbitMQ cluster: it relays to a real broker until it has a fault."""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import struct
import threading
from typing import Self
from urllib.parse import urlsplit

from tests.support.ports import reserve_port

# What a node may do from the moment of the fault on, to open connections and to new ones.
FAULTS = (
    "refuses",  # a process that was killed
    "resets",  # a load balancer without a node behind it
    "silent",  # a process that was suspended
    "speaks-http",  # the port of another service
    "hangs-after-login",  # sends heartbeats, and answers nothing else
    "hangs-on-queues",  # opens channels, as a node does that has lost touch with the others
)
_PROTOCOL_HEADER_BYTES = 8
_FRAME = struct.Struct(">BHL")  # type, channel and size (AMQP 0-9-1, 4.2.3)
_METHOD = struct.Struct(">HH")
_CHANNEL_CLASS, _QOS, _CONFIRM_SELECT = 20, (60, 10), (85, 10)


class FaultyNode:
    """Listens on loopback at `port`, with TLS if there is a `context`. `url` leads to it."""

    def __init__(
        self, broker_url: str, fault: str | None = None, context: ssl.SSLContext | None = None
    ) -> None:
        parts = urlsplit(broker_url)
        self._broker = (parts.hostname or "", parts.port or 5672)
        self._context = context
        self.port = reserve_port()
        self._server = socket.create_server(("127.0.0.1", self.port))
        scheme, login = "amqps" if context else "amqp", parts.netloc.rpartition("@")[0]
        self.url = f"{scheme}://{login}@127.0.0.1:{self.port}{parts.path}"
        self.accepted = 0
        self._fault: str | None = None
        self._open: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()
        if fault is not None:
            self.fail(fault)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.fail("refuses")

    def fail(self, fault: str) -> None:
        """Have one of `FAULTS` from now on."""
        assert fault in FAULTS
        self._fault = fault
        ended = [self._server] if fault == "refuses" else []
        ended += self._open if fault in ("refuses", "resets", "speaks-http") else []
        for each in ended:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(each, socket.SHUT_RDWR)

    def _accept(self) -> None:
        with self._server, contextlib.suppress(OSError):
            while True:
                client = self._server.accept()[0]
                self.accepted += 1
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            stack.enter_context(client)
            if self._context is not None:
                client = self._context.wrap_socket(client, True, do_handshake_on_connect=False)
                stack.enter_context(client)
                _shake_hands(client)
            self._open.append(client)
            if self._fault == "speaks-http":
                client.recv(_PROTOCOL_HEADER_BYTES)
                client.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
            elif self._fault not in ("resets", "refuses"):
                self._relay(client, stack.enter_context(socket.create_connection(self._broker)))

    def _relay(self, client: socket.socket, broker: socket.socket) -> None:
        for each in (client, broker):
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        unsent, greeted = b"", False
        while True:
            for source in select.select([client, broker], [], [])[0]:
                if not (data := source.recv(1 << 16)):
                    return
                if self._fault == "silent":
                    continue
                if source is broker:
                    client.sendall(data)
                    continue
                unsent += data
                if not greeted:
                    broker.sendall(unsent[:_PROTOCOL_HEADER_BYTES])
                    unsent, greeted = unsent[_PROTOCOL_HEADER_BYTES:], True
                while frame := _first_frame(unsent):
                    unsent = unsent[len(frame) :]
                    if self._passes(frame):
                        broker.sendall(frame)

    def _passes(self, frame: bytes) -> bool:
        kind, channel, _ = _FRAME.unpack_from(frame)
        if channel == 0 or self._fault is None:
            return True
        if self._fault != "hangs-on-queues" or kind != 1:
            return False
        method = _METHOD.unpack_from(frame, _FRAME.size)
        return method[0] == _CHANNEL_CLASS or method in (_QOS, _CONFIRM_SELECT)


def _shake_hands(client: ssl.SSLSocket) -> None:
    try:
        client.do_handshake()
    except ssl.SSLError:
        # Closing with unread data would reset the connection before the client reads the alert.
        while socket.socket.recv(client, 1 << 16):
            pass
        raise


def _first_frame(data: bytes) -> bytes:
    if len(data) < _FRAME.size:
        return b""
    size = _FRAME.size + _FRAME.unpack_from(data)[2] + 1
    return data[:size] if len(data) >= size else b""
