"""One process's way to the store or the broker, on loopback, with the faults of a schedule."""

from __future__ import annotations

import contextlib
import re
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Sequence

from tests.support.relay import Relay
from tests.support.scheduler.simulation.schedule import Fault, Kind

_POLL_SECONDS = 0.2
_PACKET_BYTES = 1400
_REQUEST_LINE = re.compile(rb"(?:(?P<write>PUT|DELETE)|GET|HEAD) /[^/ ]*/?(?P<key>\S*) HTTP/")
# The first of these bytes that a connection to RabbitMQ sends shows what it is for.
_MARKERS = {
    b"scheduler requests": "requests",
    b"scheduler peers": "peers",
    b" kills": "kills",
    b"declare": "other",
    b"check": "other",
    b"scheduler.token": "control",
    b"\0\0\0\x05\0\x55\0\x0a": "publisher",  # the method confirm.select
    b".pool.": "tasks",
}
_PROBE_QUEUE = re.compile(rb"\.pool\.[a-z-]+\.DQ")  # every connection subscribes to it
# https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html
_REFUSAL = (
    b"HTTP/1.1 403 Forbidden\r\nContent-Type: application/xml\r\nConnection: close\r\n"
    b"Content-Length: 48\r\n\r\n<Error><Code>RequestTimeTooSkewed</Code></Error>"
)


class FaultyLink(Relay):
    """A relay to the `service` "store" or "broker", whose connections suffer from `faults`.

    Data that cannot pass is held until it can, as TCP sends it again.
    """

    def __init__(self, service: str, server_url: str) -> None:
        self.service = service
        self.faults: Sequence[Fault] = ()
        super().__init__(server_url)

    def _relay(self, client: socket.socket, server: socket.socket) -> None:
        connection = _Connection(self, client)
        answers = threading.Thread(target=connection.pump, args=[server, client], daemon=True)
        answers.start()
        connection.pump(client, server)
        answers.join()


class _Connection:
    def __init__(self, link: FaultyLink, client: socket.socket) -> None:
        self._link = link
        self._client = client
        self._name = "store" if link.service == "store" else None
        self._written_key = ""  # by the latest request to the store
        self._earlier_resets = [each for each in link.faults if each.kind is Kind.RESET]

    def _find_faults(self) -> dict[Kind, float]:
        """Return the kinds of fault that this connection has now, each with its delay."""
        return {
            each.kind: each.delay
            for each in self._link.faults
            if each.link in (self._link.service, self._name)
            and each not in self._earlier_resets
            and self._written_key.startswith(each.folder)
        }

    def pump(self, source: socket.socket, sink: socket.socket) -> None:
        """Pass data in one direction until the connection ends."""
        with contextlib.suppress(OSError):
            self._pump(source, sink)
        for each in (source, sink):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        is_request = source is self._client
        blocking = {Kind.SILENT, Kind.NO_REQUESTS if is_request else Kind.NO_ANSWERS}
        held: deque[tuple[float, bytes]] = deque()  # each with the time when it is due
        open_sources = [source]
        while True:
            if select.select(open_sources, [], [], _POLL_SECONDS)[0]:
                data = source.recv(1 << 16)
                open_sources = [source] if data else []
                if is_request and self._name is None:
                    marked = _PROBE_QUEUE.sub(b"", data)
                    self._name = next((n for mark, n in _MARKERS.items() if mark in marked), None)
                if is_request and (request := _REQUEST_LINE.match(data)):
                    self._written_key = request["key"].decode() if request["write"] else ""
                held.append((time.monotonic() + self._find_delay(data, is_request), data))
            faults = self._find_faults()
            if Kind.RESET in faults or (Kind.REFUSE in faults and self._name != "store"):
                return
            if Kind.REFUSE in faults and is_request and held:
                self._refuse()
                return
            while held and held[0][0] <= time.monotonic() and blocking.isdisjoint(faults):
                if Kind.SMALL_ONLY in faults and len(held[0][1]) > _PACKET_BYTES:
                    break
                if not (data := held.popleft()[1]):
                    return
                with contextlib.suppress(ConnectionError):  # a late write outlives its client
                    sink.sendall(data)

    def _find_delay(self, data: bytes, is_request: bool) -> float:
        faults = self._find_faults()
        if not is_request:
            return faults.get(Kind.SLOW, 0.0)
        is_write = data.startswith((b"PUT", b"DELETE")) and b"attempt=1" in data
        # The server would cancel a late write if it heard in time that the client has left.
        return faults.get(Kind.LATE_WRITE, 0.0) if is_write or not data else 0.0

    def _refuse(self) -> None:
        self._client.sendall(_REFUSAL)
        while self._client.recv(1 << 16):  # closing with unread data would lose the answer
            pass
