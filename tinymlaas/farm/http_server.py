"""Runs uvicorn on a thread of its own."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
import threading
from typing import ClassVar

import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from tinymlaas.contract.errors import UsageError
from tinymlaas.web.status.application import Application, Pages

_REQUEST_SECONDS = 10.0  # for a request's headers
_SEND_SECONDS = 20.0  # in which a client must read on
_REQUEST_BYTES = 32 << 10  # of headers that have not ended
_CONNECTIONS = 256  # without a request
_SWITCH_SECONDS, _USUAL_SWITCH_SECONDS = 0.0002, sys.getswitchinterval()


def serve(pages: Pages, host: str, port: int) -> str:
    """Serve on `host` and `port` (0: any free port) until the process ends; return the URL.

    Raises:
        UsageError: the port cannot be used.
    """
    # Naming the protocol makes asyncio set TCP_NODELAY; without it a small answer waits 40 ms.
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family is socket.AF_INET6:  # so that :: is every address of IPv4 too
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.bind((host, port))
        listener.listen()
    except (OSError, OverflowError) as error:  # OverflowError: not a port number
        listener.close()
        reason = getattr(error, "strerror", None) or error
        raise UsageError(
            f"cannot listen on {host}:{port}: {reason}; choose another --http-port"
        ) from error
    config = uvicorn.Config(
        _Yielding(Application(pages)),
        loop="asyncio",
        http=type("Connection", (_Connection,), {"idle": {}}),
        ws="none",
        lifespan="off",
        log_config=None,
        log_level=logging.ERROR,
        access_log=False,
        proxy_headers=False,  # the status page trusts a proxy by the address it really has
        server_header=False,
        h11_max_incomplete_event_size=_REQUEST_BYTES,
    )
    server = uvicorn.Server(config)
    threading.Thread(target=server.run, args=([listener],), name="http", daemon=True).start()
    shown = f"[{host}]" if ":" in host else host
    return f"http://{shown}:{listener.getsockname()[1]}"


class _Yielding:
    """Makes threads take short turns while a request is served, so that no job waits for a page.

    Not at other times: each thread that waits for the interpreter wakes once a turn, which costs a
    busy scheduler a tenth of its processor time. A request that only waits counts too.
    """

    def __init__(self, application: ASGIApp) -> None:
        self._application = application
        self._requests = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self._requests += 1
        sys.setswitchinterval(_SWITCH_SECONDS)
        try:
            await self._application(scope, receive, send)
        finally:
            self._requests -= 1
            if not self._requests:
                sys.setswitchinterval(_USUAL_SWITCH_SECONDS)


class _Connection(H11Protocol):
    """Adds the limits that uvicorn leaves to a proxy: on clients that do not ask or do not read."""

    idle: ClassVar[dict[_Connection, asyncio.TimerHandle]]  # of one server, the oldest first
    _stalled: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._await_request()

    def on_response_complete(self) -> None:
        self._await_request()
        super().on_response_complete()

    def handle_events(self) -> None:
        super().handle_events()
        if self.cycle is not None and not self.cycle.response_complete:
            self._stop_waiting()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_waiting()
        super().connection_lost(exc)

    def pause_writing(self) -> None:
        self._stalled = self.loop.call_later(_SEND_SECONDS, self.transport.abort)
        super().pause_writing()

    def resume_writing(self) -> None:
        if self._stalled is not None:
            self._stalled.cancel()
        super().resume_writing()

    def _await_request(self) -> None:
        if len(self.idle) >= _CONNECTIONS:
            oldest = next(iter(self.idle))
            oldest._stop_waiting()
            oldest.transport.abort()
        self.idle[self] = self.loop.call_later(_REQUEST_SECONDS, self.transport.abort)

    def _stop_waiting(self) -> None:
        if timer := self.idle.pop(self, None):
            timer.cancel()
