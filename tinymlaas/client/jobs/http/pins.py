"""`HttpPins` manages a tenant's pins like `Pins`, but through a farm's HTTP API."""

from __future__ import annotations

from http import HTTPStatus

from tinymlaas.client.jobs.http.requests import Errors, RequestBody, Requests
from tinymlaas.client.jobs.pins import check_request
from tinymlaas.contract.client_errors import NoModule, UnknownJob
from tinymlaas.contract.job.pins import Pin, PinList

_PATH = "/v1/pins"
_ERRORS: Errors = {HTTPStatus.NOT_FOUND: UnknownJob, HTTPStatus.CONFLICT: NoModule}
_MAX_LIST_BYTES = 64 << 20


class HttpPins:
    """A tenant's pins: `HttpClient.pins`."""

    def __init__(self, requests: Requests) -> None:
        """Use `requests` to reach the farm's HTTP API; nothing is sent yet."""
        self._requests = requests

    def add(self, target: str, note: str = "") -> Pin:
        """Pin a job's module, or the module with a SHA-256; see `Pins.add`."""
        body = RequestBody(
            "application/json", (check_request(target, note).model_dump_json().encode(),)
        )
        return self._requests.parse(self._requests.call("POST", _PATH, body, errors=_ERRORS), Pin)

    def list(self) -> PinList:
        """Return the pins, the oldest first."""
        answer = self._requests.call("GET", _PATH, limit=_MAX_LIST_BYTES)
        return self._requests.parse(answer, PinList)

    def remove(self, target: str) -> PinList:
        """Remove and return the pins of a job or a digest; see `Pins.remove`."""
        path = f"{_PATH}/{check_request(target).target}"
        return self._requests.parse(self._requests.call("DELETE", path, repeatable=False), PinList)
