"""The ASGI application below ``/v1/``: finds tenant and operation, and maps errors to statuses."""

from __future__ import annotations

import contextlib
import functools
import json
import logging
from collections.abc import Callable
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path

from starlette.requests import ClientDisconnect, Request
from starlette.routing import compile_path
from starlette.types import Receive, Scope, Send

from tinymlaas.client import Client
from tinymlaas.client.errors import UnknownDevice, UnknownJob, UnknownRollout
from tinymlaas.contract.errors import (
    Rejection,
    RetryableFailure,
    TinymlaasError,
    UsageError,
    VerificationError,
)
from tinymlaas.contract.report import ErrorReport, ResultStatus
from tinymlaas.web.api import fleet_routes, job_routes, openapi
from tinymlaas.web.api.bodies import Bodies, gathered, validated
from tinymlaas.web.api.operation import JSON, Call, HttpError, Operation, as_json
from tinymlaas.web.api.tokens import TOKENS_VARIABLE, Tokens
from tinymlaas.web.status.asgi import RequestLimiter
from tinymlaas.web.status.http import Busy, HttpResponse
from tinymlaas.web.status.records import Records

OPERATIONS = (*job_routes.OPERATIONS, *fleet_routes.OPERATIONS)
DOCUMENT = "/v1/openapi.json"
REQUESTS, REQUESTS_OF_A_TENANT = 256, 128  # at a time; one that waits or follows holds a thread
# A device's name may have slashes.
_ROUTES = [
    (compile_path(each.path.replace("{name}", "{name:path}"))[0], each) for each in OPERATIONS
]
_STATUSES = (
    ((UnknownJob, UnknownDevice, UnknownRollout), HTTPStatus.NOT_FOUND),
    ((UsageError, VerificationError), HTTPStatus.BAD_REQUEST),
    ((Rejection,), HTTPStatus.CONFLICT),
)
_ALWAYS = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}  # nginx would hold events back
_HEADERS = {
    HTTPStatus.UNAUTHORIZED: {"WWW-Authenticate": 'Bearer realm="tinymlaas"'},
    HTTPStatus.TOO_MANY_REQUESTS: {"Retry-After": "2"},
    HTTPStatus.SERVICE_UNAVAILABLE: {"Retry-After": "5"},
}
_log = logging.getLogger(__name__)


class Api:
    """Serves the tenants that have `tokens`."""

    def __init__(
        self, tokens: Tokens, answered: Callable[[int], None], keyring: Path | None = None
    ) -> None:
        """Answer 503 until `open` is called; `answered` gets the status of each answer.

        `keyring` is the file that names the farm's keys.
        """
        self._keyring = keyring
        self._tokens = tokens
        self._answered = answered
        self._farm: tuple[Callable[[str], Client], Records] | None = None
        self._limiter = RequestLimiter(REQUESTS)
        self._shares = {
            name: RequestLimiter(REQUESTS_OF_A_TENANT) for name in tokens.tenants.values()
        }
        self._bodies = Bodies()

    def open(self, client_of: Callable[[str], Client], records: Records) -> None:
        """Serve each request by a new client of its tenant, and files from `records`."""
        self._farm = client_of, records

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        with contextlib.ExitStack() as held:
            try:
                answer = await self._answer(Request(scope, receive), held)
            except ClientDisconnect:
                return
            except Busy:
                answer = _error(HTTPStatus.TOO_MANY_REQUESTS, "too many requests at a time")
            except TinymlaasError as error:
                answer = _error(_status(error), *error.reasons)
            except Exception:
                _log.exception("a request failed: %s %a", scope["method"], scope["path"][:200])
                answer = _error(HTTPStatus.INTERNAL_SERVER_ERROR, "see the scheduler's log")
            self._answered(int(answer.status))
            answer = replace(answer, headers={**_ALWAYS, **answer.headers})
            await self._limiter.send(answer, scope, receive, send)

    async def _answer(self, request: Request, held: contextlib.ExitStack) -> HttpResponse:
        path = request.scope["path"]
        if not self._shares:
            reason = f"the HTTP API is off: set {TOKENS_VARIABLE} for the scheduler"
            raise HttpError(HTTPStatus.NOT_FOUND, reason)
        if path == DOCUMENT:
            return HttpResponse(HTTPStatus.OK, JSON, await self._limiter.call(_document))
        tenant = self._tokens.tenant(request.headers.get("authorization", ""))
        if tenant is None:
            reason = "a tenant's token is needed: Authorization: Bearer TOKEN"
            raise HttpError(HTTPStatus.UNAUTHORIZED, reason)
        methods = _methods(path.removesuffix("/") if path.count("/") == 3 else path)
        found = methods.get("GET" if request.method == "HEAD" else request.method)
        if found is None:
            allowed = ", ".join(methods)
            return _error(HTTPStatus.METHOD_NOT_ALLOWED, f"use {allowed}", Allow=allowed)
        if self._farm is None:
            raise RetryableFailure("the scheduler is waiting for RabbitMQ and the store")
        (operation, names), (client_of, records) = found, self._farm
        held.enter_context(self._shares[tenant].taken())
        held.enter_context(self._limiter.taken())
        query = validated(
            operation.query, gathered(operation.query, request.query_params.multi_items())
        )
        async with self._bodies.read(request, operation.body) as body:
            return await self._limiter.call(
                lambda: operation.run(
                    Call(
                        client_of(tenant),
                        records,
                        names,
                        request.headers,
                        query,
                        body,
                        self._keyring,
                    )
                )
            )


def _methods(path: str) -> dict[str, tuple[Operation, dict[str, str]]]:
    """Return the operations on `path` by method, each with the path's parameters."""
    methods = {
        operation.method: (operation, found.groupdict())
        for pattern, operation in _ROUTES
        if (found := pattern.fullmatch(path))
    }
    if not methods:
        raise HttpError(HTTPStatus.NOT_FOUND, f"there is no such path: {DOCUMENT} lists them")
    return methods


@functools.cache
def _document() -> bytes:
    return json.dumps(openapi.document(OPERATIONS), indent=1).encode()


def _status(error: TinymlaasError) -> HTTPStatus:
    if isinstance(error, HttpError):
        return error.status
    ours = HTTPStatus.SERVICE_UNAVAILABLE if error.retryable else HTTPStatus.BAD_GATEWAY
    return next((status for kind, status in _STATUSES if isinstance(error, kind)), ours)


def _error(status: HTTPStatus, *reasons: str, **headers: str) -> HttpResponse:
    whose = ResultStatus.REJECTED if status < 500 else ResultStatus.FAILED
    report = ErrorReport(status=whose, reasons=reasons)
    return as_json(report, status, **_HEADERS.get(status, {}), **headers)
