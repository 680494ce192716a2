"""Limits the fields of a request's body before they are parsed and validated.

Both happen in the scheduler's process, on the loop that serves every tenant. Parsed JSON takes up
to a hundred times its text, and validation makes an error of each value that is wrong.
"""

from __future__ import annotations

from collections.abc import Collection
from http import HTTPStatus
from typing import Any

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.devices import MAX_DEVICES
from tinymlaas.contract.wire import MAX_OBJECTS, MAX_VALUES, JsonSize, measure
from tinymlaas.farm.web.api.errors import HttpError

MAX_TEXT_CHARS = 2 << 20  # characters of all fields that are not files
MAX_JSON_ITEMS = 1_000_000  # commas and opening brackets of JSON: one comes before each value
MAX_VALUES_PER_DEVICE = 100
# These have an item for each of up to 100,000 devices. Their validation stops at the first fault.
_PER_DEVICE_FIELDS = ("names", "devices")


def check_text(characters: int) -> None:
    """Reject a request body whose fields, apart from files, exceed the limit on characters.

    Raises:
        HttpError: they are too many.
    """
    if characters > MAX_TEXT_CHARS:
        raise _too_large(f"the fields that are not files have more than {MAX_TEXT_CHARS >> 20} MiB")


def check_json(text: str | bytes, subject: str) -> None:
    """Refuse JSON that would take too much memory to parse.

    Raises:
        HttpError: it may have too many values.
    """
    separator_count = (
        sum(map(text.count, ",[{")) if isinstance(text, str) else sum(map(text.count, b",[{"))
    )
    if separator_count > MAX_JSON_ITEMS:
        raise _too_large(
            f"{subject} has more than {MAX_JSON_ITEMS:,} values, too many to parse as JSON"
        )


def check_fields(fields: Any, route_fields: Collection[str], files: Collection[str]) -> None:
    """Refuse parsed fields that would take too long to validate.

    `route_fields` are the names of the fields that the route takes, `files` those of its files.

    Raises:
        HttpError: they exceed a limit.
        UsageError: they name more devices than a tenant can have.
    """
    rest = dict(fields) if isinstance(fields, dict) else {"": fields}
    for name in _PER_DEVICE_FIELDS:
        if name in route_fields and isinstance(rest.get(name), dict | list):
            _check_devices(name, rest.pop(name))
    _check_values(measure(rest))
    check_text(
        measure({name: content for name, content in rest.items() if name not in files}).characters
    )


def _check_devices(name: str, items: dict[str, Any] | list[Any]) -> None:
    if len(items) > MAX_DEVICES:
        raise UsageError(
            f"{name}: a tenant has at most {MAX_DEVICES:,} devices. Give fewer, or remove unused "
            "ones with 'tinymlaas devices remove'"
        )
    for device_fields in items.values() if isinstance(items, dict) else ():
        if (
            isinstance(device_fields, dict)
            and measure(device_fields).values > MAX_VALUES_PER_DEVICE
        ):
            raise _too_large(f"{name}: a device has more than {MAX_VALUES_PER_DEVICE} values")


def _check_values(body_size: JsonSize) -> None:
    if body_size.exceeds_limits:
        raise _too_large(
            f"the body has more than {MAX_VALUES:,} values, or more than {MAX_OBJECTS} objects"
        )


def _too_large(reason: str) -> HttpError:
    return HttpError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, reason)
