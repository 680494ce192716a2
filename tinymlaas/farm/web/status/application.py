"""Routes requests to a process's metrics and health checks, the status page and the HTTP API.

Each kind of request has its own number of slots, so that many or slow clients of one kind never
block a health probe.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from http import HTTPStatus

from anyio import to_thread
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp, Receive, Scope, Send

from tinymlaas.farm.web.status.http import (
    Busy,
    RequestLimiter,
    reporting_status,
    text_answer,
    with_default_headers,
)
from tinymlaas.farm.web.status.reverse_proxy import PREFIX, prefix_locations, remove_prefix

# How many requests of each kind are served at a time.
_PAGES = 24
_FORMS = 24
_SCRAPES = 8
_PROBES = 64
# These are not served below the path prefix, since a proxy may expose all of it.
_ROOT_PATHS = {"/metrics", "/healthz", "/readyz", "/backlog"}


@dataclass(frozen=True)
class Health:
    """The result of a health check, with a line of text."""

    good: bool
    message: str


@dataclass(frozen=True)
class Pages:
    """The pages ``/metrics``, ``/healthz`` and ``/readyz``, and those that a scheduler adds."""

    # Takes the Accept header, and returns the content type and body of /metrics.
    metrics: Callable[[str], tuple[str, bytes]]
    # Answers /healthz; bad only if a restart would help, so not when RabbitMQ or the store is down.
    alive: Callable[[], Health]
    # Answers /readyz.
    ready: Callable[[], Health]
    # Serves all other paths.
    site: ASGIApp | None = None
    # The answer to other paths if there is no `site`.
    otherwise: str = "only /metrics, /healthz and /readyz are served"
    # Gets the HTTP status of each of the site's answers.
    answered: Callable[[int], None] = lambda status: None
    # Serves everything below /v1/.
    api: ASGIApp | None = None
    # Answers a scheduler's /backlog.
    backlog: Callable[[], Response] | None = None
    # The routes of the browser app.
    app: Sequence[Route] = ()
    # A further path below which the pages are served, and which their links have.
    prefix: str = ""


class Application:
    """The ASGI application of `Pages`."""

    def __init__(self, pages: Pages) -> None:
        """Create the routes, with separate slots for probes, metrics, pages and forms."""
        self._pages = pages
        probes = RequestLimiter(_PROBES)
        routes = [
            _limited_route("/metrics", self._show_metrics, RequestLimiter(_SCRAPES)),
            _limited_route("/healthz", lambda _: _health_answer(pages.alive()), probes),
            _limited_route("/readyz", lambda _: _health_answer(pages.ready()), probes),
        ]
        if backlog := pages.backlog:
            # It is asked for each pool, and may wait, so it takes no slot from the probes.
            routes.append(_limited_route("/backlog", lambda _: backlog(), RequestLimiter(_PROBES)))
        self._router = Router(routes, redirect_slashes=False, default=self._serve_page)
        site = pages.site or text_answer(HTTPStatus.NOT_FOUND, pages.otherwise)
        page_router = Router(pages.app, redirect_slashes=False, default=site)
        self._reads = _SlotMiddleware(page_router, RequestLimiter(_PAGES))
        self._forms = _SlotMiddleware(page_router, RequestLimiter(_FORMS))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        # Starlette runs all blocking calls in one pool of threads. The slots already bound these
        # calls, and a limit of the pool would let one kind of request block the others.
        to_thread.current_default_thread_limiter().total_tokens = math.inf
        asked_path = scope["path"]
        scope = remove_prefix(scope, self._pages.prefix)
        if scope["path"] in _ROOT_PATHS:
            scope["path"] = asked_path
        send = prefix_locations(send, scope[PREFIX])
        send = with_default_headers(send, {"X-Content-Type-Options": "nosniff"})
        if self._pages.api is not None and scope["path"].startswith("/v1/"):
            await self._pages.api(scope, receive, send)
        else:
            await self._router(scope, receive, send)

    def _show_metrics(self, request: Request) -> Response:
        content_type, body = self._pages.metrics(request.headers.get("accept", ""))
        return Response(body, headers={"Content-Type": content_type})

    async def _serve_page(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._pages.site is not None:
            send = reporting_status(send, self._pages.answered)
        application = self._reads if scope["method"] in {"GET", "HEAD"} else self._forms
        await application(scope, receive, send)


@dataclass(frozen=True)
class _SlotMiddleware:
    """Holds a slot until the whole response is sent, and answers 503 if none is free."""

    application: ASGIApp
    limiter: RequestLimiter

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            with self.limiter.occupy_slot():
                await self.application(scope, receive, send)
        except Busy:
            line = "too many requests: try again in a moment"
            response = text_answer(HTTPStatus.SERVICE_UNAVAILABLE, line, Retry_After="2")
            await response(scope, receive, send)


def _limited_route(
    path: str, endpoint: Callable[[Request], Response], limiter: RequestLimiter
) -> Route:
    return Route(path, endpoint, middleware=[Middleware(_SlotMiddleware, limiter)])


def _health_answer(health: Health) -> Response:
    status = HTTPStatus.OK if health.good else HTTPStatus.SERVICE_UNAVAILABLE
    return text_answer(status, health.message)
