"""What the pages and the API add to Starlette: secure headers, slots, and streams that close."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from http import HTTPStatus

from starlette.concurrency import iterate_in_threadpool
from starlette.datastructures import MutableHeaders
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.types import Message, Receive, Scope, Send

STOPPING = "tinymlaas.stopping"
"""The key in a request's scope of a `Future` that is done once the server drains."""
ROUTED_AS_GET = "tinymlaas.routed_as_get"
"""The key in a request's scope of whether its real method is HEAD."""

# Only our own resources, no inline script or style, no framing by other sites.
SECURE = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; "
        "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
    "Cache-Control": "no-store",
}


class Busy(Exception):
    """Too many requests at once; the caller should try again in a moment."""


class RequestLimiter:
    """Limits the number of concurrent requests of one event loop."""

    def __init__(self, count: int) -> None:
        """Allow up to `count` concurrent HTTP requests."""
        self._free = count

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


class ClosingStream(StreamingResponse):
    """Sends `pieces`, and closes them even if the client disconnects. HEAD reads no piece."""

    def __init__(
        self,
        pieces: Iterator[bytes],
        content_type: str,
        status: HTTPStatus = HTTPStatus.OK,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Each piece is made in a thread, so `pieces` may block."""
        super().__init__(pieces, status, {"Content-Type": content_type, **(headers or {})})
        self._pieces = pieces

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response."""
        if scope["method"] == "HEAD" or scope.get(ROUTED_AS_GET):
            self.body_iterator = iterate_in_threadpool(())
        try:
            await super().__call__(scope, receive, send)
        finally:
            if close := getattr(self._pieces, "close", None):
                close()


def text_answer(status: HTTPStatus, line: str, **headers: str) -> Response:
    """Return a one-line plain-text response. Underscores in header names become hyphens."""
    http_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    return PlainTextResponse(f"{line}\n", status, http_headers)


def redirect_to(path: str, **headers: str) -> Response:
    """Return a 303 redirect to `path` on this server; a path prefix is added as it is sent."""
    return text_answer(HTTPStatus.SEE_OTHER, "see the header Location", Location=path, **headers)


def with_default_headers(send: Send, defaults: Mapping[str, str]) -> Send:
    """Return `send`, but add each of these headers to a response that lacks it."""

    async def send_with_headers(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            for name, value in defaults.items():
                headers.setdefault(name, value)
        await send(message)

    return send_with_headers


def reporting_status(send: Send, report: Callable[[int], None]) -> Send:
    """Return `send`, but call `report` with the HTTP status as a response begins."""

    async def send_and_report(message: Message) -> None:
        if message["type"] == "http.response.start":
            report(int(message["status"]))
        await send(message)

    return send_and_report
