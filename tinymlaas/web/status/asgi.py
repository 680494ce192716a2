"""Sends an `HttpResponse` over ASGI, and limits how many requests are served at a time."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Iterator
from typing import TypeVar

from anyio import CapacityLimiter, to_thread
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from tinymlaas.web.status.http import Busy, HttpResponse

T = TypeVar("T")
STOPPING = "tinymlaas.stopping"
"""The key in a request's scope of a `Future` that is done once the server drains."""
_PIECE_BYTES = 64 << 10


class RequestLimiter:
    """Limits concurrent requests, each with a thread for blocking calls. For one event loop."""

    def __init__(self, count: int) -> None:
        """Allow up to `count` concurrent HTTP requests."""
        self._free = count
        self._threads = CapacityLimiter(count)

    @contextlib.contextmanager
    def occupy_slot(self) -> Iterator[None]:
        """Occupy one of the slots for concurrent requests for the duration of this context.

        Raises:
            Busy: none is free.
        """
        if not self._free:
            raise Busy
        self._free -= 1
        try:
            yield
        finally:
            self._free += 1

    async def in_thread(self, function: Callable[[], T]) -> T:
        """Run `function` in a thread and return its result."""
        return await to_thread.run_sync(function, limiter=self._threads)

    async def send(self, answer: HttpResponse, scope: Scope, receive: Receive, send: Send) -> None:
        """Send `answer`; a streamed body is closed even if the client disconnects."""
        headers = {"Content-Type": answer.kind, "X-Content-Type-Options": "nosniff"}
        headers |= answer.headers
        body = answer.body
        length = answer.length
        if isinstance(body, bytes):
            if len(body) <= _PIECE_BYTES:
                await Response(body, answer.status, headers)(scope, receive, send)
                return
            # Stream a large body, so that a slow reader keeps its slot until it has read it all.
            length = len(body)
            body = _split_chunks(body)
        if length is not None:
            headers["Content-Length"] = str(length)
        pieces = self._iterate_in_thread(iter(() if scope["method"] == "HEAD" else body))
        try:
            await StreamingResponse(pieces, answer.status, headers)(scope, receive, send)
        finally:
            if close := getattr(answer.body, "close", None):
                close()

    async def _iterate_in_thread(self, pieces: Iterator[bytes]) -> AsyncIterator[bytes]:
        while (piece := await self.in_thread(lambda: next(pieces, None))) is not None:
            yield piece


def _split_chunks(data: bytes) -> Iterator[bytes]:
    return (data[start : start + _PIECE_BYTES] for start in range(0, len(data), _PIECE_BYTES))
