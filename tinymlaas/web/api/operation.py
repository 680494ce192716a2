"""Defines an API operation; the router and the OpenAPI document use the same definition."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any

from tinymlaas.client import Client
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.report import ErrorReport, ResultStatus
from tinymlaas.web.status.http import HttpResponse
from tinymlaas.web.status.records import Records

JSON = "application/json"
EVENTS = "text/event-stream"
QUIET_SECONDS = 15.0  # after which a stream sends a comment, so that proxies keep it open


class NoQuery(Model):
    """The query of an operation that takes none."""


@dataclass(frozen=True)
class Call:
    """A request that was understood; `query` and `body` are of its operation's types."""

    client: Client
    records: Records
    path: Mapping[str, str]
    headers: Mapping[str, str]
    query: Any
    body: Any
    keyring: Path | None = None


@dataclass(frozen=True)
class Operation:
    """One method on one path. Name and docstring of `run` are its id and its description.

    `answers` gives for each good status the model of the JSON, or another media type.
    """

    method: str
    path: str
    run: Callable[[Call], HttpResponse]
    answers: Mapping[HTTPStatus, type[Model] | str]
    query: type[Model] = NoQuery
    body: type[Model] | None = None


class HttpError(TinymlaasError):
    """A request that is answered with `status`."""

    def __init__(self, status: HTTPStatus, *reasons: str) -> None:
        """Keep the status and the reasons."""
        super().__init__(*reasons)
        self.status = status


def as_json(value: Model, status: HTTPStatus = HTTPStatus.OK, **headers: str) -> HttpResponse:
    """Return `value` as an answer."""
    return HttpResponse(status, JSON, value.model_dump_json().encode() + b"\n", headers)


def stream(events: Iterator[bytes]) -> HttpResponse:
    """Return server-sent events as an answer; an error on the way is the last of them."""

    def guarded() -> Iterator[bytes]:
        try:
            yield from events
        except TinymlaasError as error:
            yield event("error", ErrorReport(status=ResultStatus.FAILED, reasons=error.reasons))

    return HttpResponse(HTTPStatus.OK, EVENTS, guarded())


def event(name: str, value: Model) -> bytes:
    """Return one server-sent event (HTML Standard, 9.2.5)."""
    return f"event: {name}\ndata: {value.model_dump_json()}\n\n".encode()
