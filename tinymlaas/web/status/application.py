"""Routes requests to a process's metrics and health checks, the status page and the HTTP API.

Each kind of request has its own number of slots, so that many or slow clients of one kind never
block a health probe.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus

from starlette.requests import ClientDisconnect, Request
from starlette.types import ASGIApp, Receive, Scope, Send

from tinymlaas.web.status.asgi import RequestLimiter
from tinymlaas.web.status.http import FORM, MAX_FORM_BYTES, Busy, HttpResponse, text_answer
from tinymlaas.web.status.reverse_proxy import PREFIX, prefix_locations, remove_prefix

_FORM_SECONDS = 10.0
# How many requests of each kind are served at a time.
_PAGES = 24
_FORMS = 24
_SCRAPES = 8
_PROBES = 64
_log = logging.getLogger(__name__)

Site = Callable[[Request], HttpResponse]


@dataclass(frozen=True)
class Health:
    """The result of a health check, with a line of text."""

    good: bool
    message: str


@dataclass(frozen=True)
class Pages:
    """The pages ``/metrics``, ``/healthz`` and ``/readyz``; `site` serves all others.

    `metrics` takes the request's Accept header and returns content type and body. `alive` is bad
    only if a restart would help, so not when RabbitMQ or the store is down. Without a `site`, the
    answer to other paths is `otherwise`. `answered` gets the HTTP status of the site's answers.
    `api` serves everything below ``/v1/``, and `backlog` is a scheduler's ``/backlog``.
    `app` serves the requests that it has an answer to. These and `site` are also served below
    the path `prefix`, which their links have.
    """

    # Takes the Accept header, and returns the content type and body of /metrics.
    metrics: Callable[[str], tuple[str, bytes]]
    # Answers /healthz; bad only if a restart would help.
    alive: Callable[[], Health]
    # Answers /readyz.
    ready: Callable[[], Health]
    # Serves all other paths.
    site: Site | None = None
    # The answer to other paths if there is no `site`.
    otherwise: str = "only /metrics, /healthz and /readyz are served"
    # Gets the HTTP status of each of the site's answers.
    answered: Callable[[int], None] = lambda status: None
    # Serves everything below /v1/.
    api: ASGIApp | None = None
    # Answers a scheduler's /backlog.
    backlog: Callable[[], HttpResponse] | None = None
    # Serves the browser app; returns None for other requests.
    app: Callable[[Request], HttpResponse | None] = lambda request: None
    # A further path below which the pages are served, and which their links have.
    prefix: str = ""


class Application:
    """The ASGI application of `Pages`."""

    def __init__(self, pages: Pages) -> None:
        """Create a separate concurrency limit for probes, metrics, pages and forms."""
        self._pages = pages
        probes = RequestLimiter(_PROBES)
        # The paths that have a limiter of their own.
        self._own = {
            "/metrics": RequestLimiter(_SCRAPES),
            "/healthz": probes,
            "/readyz": probes,
        }
        self._own["/backlog"] = RequestLimiter(_PROBES)  # asked for each pool, and may wait
        self._site = RequestLimiter(_PAGES)
        self._forms = RequestLimiter(_FORMS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        asked_path = scope["path"]
        scope = remove_prefix(scope, self._pages.prefix)
        # Metrics and probes are not served below the prefix, since a proxy may expose all of it.
        if scope["path"] in self._own:
            scope["path"] = asked_path
        send = prefix_locations(send, scope[PREFIX])
        if self._pages.api is not None and scope["path"].startswith("/v1/"):
            await self._pages.api(scope, receive, send)
            return
        is_read = scope["method"] in {"GET", "HEAD"}
        limiter = self._own.get(scope["path"], self._site) if is_read else self._forms

        async def reply(answer: HttpResponse) -> None:
            if self._pages.site is not None and limiter in (self._site, self._forms):
                self._pages.answered(int(answer.status))
            await limiter.send(answer, scope, receive, send)

        try:
            with limiter.occupy_slot():
                request = Request(scope, receive)
                form = b"" if is_read else await _read_form_body(request)
                await reply(await limiter.in_thread(lambda: self._respond_or_500(request, form)))
        except Busy:
            busy = text_answer(
                HTTPStatus.SERVICE_UNAVAILABLE,
                "too many requests: try again in a moment",
                Retry_After="2",
            )
            await reply(busy)
        except (TimeoutError, ClientDisconnect):
            await reply(text_answer(HTTPStatus.REQUEST_TIMEOUT, "the form took too long"))

    def _respond_or_500(self, request: Request, form: bytes | None) -> HttpResponse:
        """Return the response for a page request, or log an exception and answer 500."""
        if form is None:
            return text_answer(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "the form is too long")
        request.scope[FORM] = form
        try:
            return self._route_request(request)
        except Exception:
            _log.exception("a page failed: %s %a", request.method, request["path"][:200])
            return text_answer(HTTPStatus.INTERNAL_SERVER_ERROR, "this page failed; see the log")

    def _route_request(self, request: Request) -> HttpResponse:
        pages = self._pages
        reads = request.method in {"GET", "HEAD"}
        if reads and request["path"] == "/metrics":
            return HttpResponse(HTTPStatus.OK, *pages.metrics(request.headers.get("accept", "")))
        if reads and request["path"] in {"/healthz", "/readyz"}:
            health = pages.alive() if request["path"] == "/healthz" else pages.ready()
            return text_answer(
                HTTPStatus.OK if health.good else HTTPStatus.SERVICE_UNAVAILABLE, health.message
            )
        if reads and request["path"] == "/backlog" and pages.backlog is not None:
            return pages.backlog()
        if answer := pages.app(request) or (pages.site and pages.site(request)):
            return answer
        if reads:
            return text_answer(HTTPStatus.NOT_FOUND, pages.otherwise)
        return text_answer(
            HTTPStatus.METHOD_NOT_ALLOWED, "this page does not accept forms", Allow="GET, HEAD"
        )


async def _read_form_body(request: Request) -> bytes | None:
    """Return the body of the request, or None if it is longer than any form."""
    if int(request.headers.get("content-length", 0)) > MAX_FORM_BYTES:
        return None
    body = b""
    async with asyncio.timeout(_FORM_SECONDS):
        async for piece in request.stream():
            body += piece
            if len(body) > MAX_FORM_BYTES:
                return None
    return body
