"""TCP connections to the broker, and the I/O loop through which pika uses them."""

from __future__ import annotations

import errno
import heapq
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from dramatiq.worker import ConsumerThread
from pika.adapters.utils.nbio_interface import AbstractIOServices

from tests.support.scheduler.simulation.threads import Agenda, Call, current_process, current_thread
from tinymlaas.broker.link import Reconnector
from tinymlaas.broker.publisher import Publisher

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.threads import GreenThread

END_OF_STREAM = b""
# pika's transport reads about so much in each turn of its loop (io_services_utils.py).
_MAX_READ_BYTES = 100 << 10


class Pipe:
    """One direction of a TCP connection: it keeps the order, and while it is cut, data waits."""

    def __init__(self, agenda: Agenda, receive: Callable[[bytes], object]) -> None:
        self.is_cut = False
        self.delay = 0.0
        self._agenda = agenda
        self._receive = receive
        self._waiting: deque[tuple[float, bytes]] = deque()
        self._sent_at = -1.0
        self._due = 0.0

    def send(self, data: bytes) -> None:
        agenda = self._agenda
        if agenda.now != self._sent_at:  # what is sent at one moment arrives together
            self._sent_at = agenda.now
            self._due = agenda.now + self.delay + 0.001 + 0.01 * agenda.rng.random()
            agenda.at(self._due, self.flush)
        self._waiting.append((self._due, data))

    def flush(self) -> None:
        waiting = self._waiting
        while waiting and not self.is_cut and waiting[0][0] <= self._agenda.now:
            self._receive(waiting.popleft()[1])


def resolve(host: str, port: int, *_: object, **__: object) -> list[tuple[Any, ...]]:
    """Like `socket.getaddrinfo`. A host's address is its name."""
    return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (host, port))]


def _name_link(owner: object) -> str:
    """Return the schedule's name for the connection that a thread of `owner` opens."""
    if isinstance(owner, Publisher):
        return "publisher"
    if isinstance(owner, Reconnector):
        name = owner._name.rsplit(maxsplit=1)[-1]
        return "control" if name == "scheduler" else name
    return "tasks" if isinstance(owner, ConsumerThread) else "declare"


class SimulatedSocket:
    """The client's end of a connection. It is also pika's transport on that socket."""

    def __init__(self, *_: object) -> None:
        self.process = current_process()
        self.link = _name_link(current_thread().owner)
        self.is_open = True
        self.up: Pipe | None = None
        self.loop: SimulatedLoop | None = None
        self.protocol: Any = None
        self.unread: deque[bytes] = deque()
        self.process.on_death.append(self.close)

    def setsockopt(self, *_: object) -> None:
        pass

    setblocking = setsockopt

    def receive(self, data: bytes) -> None:
        if self.is_open:
            self.unread.append(data)
            self.loop.wake()

    def read(self) -> None:
        """Pass pika what has arrived, as far as one turn of its loop would."""
        size = 0
        while self.unread and self.is_open and size < _MAX_READ_BYTES:
            data = self.unread.popleft()
            size += len(data)
            if data == END_OF_STREAM:
                self._end(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
            else:
                self.protocol.data_received(data)

    def write(self, data: bytes) -> None:
        if self.is_open:
            self.up.send(data)

    def get_write_buffer_size(self) -> int:
        return 0

    def abort(self) -> None:
        self._end(None)

    def close(self) -> None:
        if self.is_open and self.up is not None:
            self.up.send(END_OF_STREAM)
        self.is_open = False
        self.unread.clear()

    def _end(self, error: Exception | None) -> None:
        if self.is_open:
            self.close()
            self.loop.add_callback_threadsafe(partial(self.protocol.connection_lost, error))


class _Timer:
    def __init__(self, callback: Call) -> None:
        self.callback: Call | None = callback

    def cancel(self) -> None:
        self.callback = None


@AbstractIOServices.register
class SimulatedLoop:
    """pika's `IOLoop` and its I/O services in one, for a single connection."""

    def __init__(self) -> None:
        self._world = current_process().world
        self._timers: list[tuple[float, int, _Timer]] = []
        self._callbacks: deque[Call] = deque()
        self._socket: SimulatedSocket | None = None
        self._sleeper: GreenThread | None = None

    def get_native_ioloop(self) -> SimulatedLoop:
        return self

    def activate_poller(self) -> None:
        pass

    close = activate_poller

    def call_later(self, delay: float, callback: Call) -> _Timer:
        timer = _Timer(callback)
        heapq.heappush(self._timers, (self._world.now + delay, self._world.next_number(), timer))
        return timer

    def remove_timeout(self, timer: _Timer) -> None:
        timer.cancel()

    def add_callback_threadsafe(self, callback: Call) -> None:
        self._callbacks.append(callback)
        self.wake()

    add_callback = add_callback_threadsafe

    def wake(self) -> None:
        if self._sleeper is not None:
            self._sleeper.wake()
            self._sleeper = None

    def poll(self) -> None:
        timers = self._timers
        stream = self._socket
        if not (self._callbacks or (stream and stream.unread)):
            while timers and timers[0][2].callback is None:
                heapq.heappop(timers)
            self._sleeper = current_thread()
            self._sleeper.poll(max(timers[0][0] - self._world.now, 0.0) if timers else None)
            self._sleeper = None
        if stream and stream.unread:
            stream.read()

    def process_timeouts(self) -> None:
        for _ in range(len(self._callbacks)):
            self._callbacks.popleft()()
        due = []
        while self._timers and self._timers[0][0] <= self._world.now:
            due.append(heapq.heappop(self._timers)[2])
        for timer in due:
            if timer.callback is not None:
                timer.callback()

    def getaddrinfo(self, host: str, port: int, on_done: Callable[..., None], **_: Any) -> _Timer:
        return self.call_later(0.0, partial(on_done, resolve(host, port)))

    def connect_socket(
        self, stream: SimulatedSocket, address: tuple[str, int], on_done: Callable[..., None]
    ) -> _Timer:
        """Connect at once. A link that is cut makes the login time out instead."""
        stream.loop = self
        is_accepted = self._world.broker.accept(stream, address[0])
        refusal = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        return self.call_later(0.002, partial(on_done, None if is_accepted else refusal))

    def create_streaming_connection(
        self,
        protocol_factory: Callable[[], Any],
        sock: SimulatedSocket,
        on_done: Callable[..., None],
        **_: object,
    ) -> _Timer:
        def begin() -> None:
            self._socket = sock
            sock.protocol = protocol_factory()
            sock.protocol.connection_made(sock)
            on_done((sock, sock.protocol))

        return self.call_later(0.0, begin)
