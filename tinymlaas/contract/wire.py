"""Parses messages and stored data. Size, depth and JSON syntax are checked first.

Each error is a single line that says where the fault is. It never repeats long input.
"""

from __future__ import annotations

import json
import math
from typing import Any, NamedTuple, NoReturn, TypeVar

from pydantic import ValidationError
from pydantic_core import InitErrorDetails, PydanticCustomError

from tinymlaas.contract import additions, must_understand
from tinymlaas.contract.base import STORED, Model
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.errors import Rejection, one_line

MAX_BYTES = 256 * 1024  # limit for clients: a request with two files inside
# The limit between scheduler and workers is higher, because a task contains a model's summary.
MAX_TRUSTED_BYTES = 8 * 1024 * 1024
MAX_DEPTH = 24
# Limits for a client's request. They bound the work of validation, which makes an error for each
# wrong value and for each missing field. The largest valid request has 4,096 classes, each as an
# identifier and a name.
MAX_VALUES = 16_384
MAX_OBJECTS = 256
_MAX_SHOWN_CHARS = 80
_MAX_LISTED_ERRORS = 3
_ADDITIONS_KEY = json.dumps(additions.KEY).encode()

M = TypeVar("M", bound=Model)


class MalformedMessage(Rejection):
    """A message that cannot be understood. Sending it again does not help."""


class JsonSize(NamedTuple):
    """How much parsed JSON holds: `values` at all levels, `objects`, and `characters` of text."""

    values: int
    objects: int
    characters: int

    @property
    def exceeds_limits(self) -> bool:
        """Whether the JSON has more values or objects than a client's request may have."""
        return self.values > MAX_VALUES or self.objects > MAX_OBJECTS


def measure(value: Any) -> JsonSize:
    """Measure parsed JSON. Counting stops once there are more than `MAX_VALUES` values."""
    values = 1
    objects = 0
    characters = 0
    waiting = [value]
    while waiting:
        node = waiting.pop()
        if isinstance(node, str):
            characters += len(node)
        elif isinstance(node, dict | list):
            values += len(node)
            if values > MAX_VALUES:
                break
            waiting += node  # the items of a list, or the keys of an object
            if isinstance(node, dict):
                objects += 1
                waiting += node.values()
    return JsonSize(values, objects, characters)


def parse(data: bytes, kind: type[M], limit: int = MAX_BYTES, *, refuse_unknown: bool = True) -> M:
    """Parse `data`: UTF-8 JSON of at most `limit` bytes and `MAX_DEPTH` levels.

    Types are strict (a number is not accepted in a string), and keys may not repeat. Unknown fields
    are refused in requests, as the sender would get less than it asked for. With
    `refuse_unknown=False` they are treated as in `parse_stored`: messages between parts of the farm
    may be of a newer version.

    Raises:
        MalformedMessage: `data` is not a valid message of this kind.
    """
    value = loads(data, limit)
    if _has_additions(value, kind):
        value = _merge_additions(value)
        data = json.dumps(value).encode()
    if limit <= MAX_BYTES and measure(value).exceeds_limits:
        raise MalformedMessage(
            f"the message has more than {MAX_VALUES:,} values, or more than {MAX_OBJECTS} objects. "
            "Send a smaller message"
        )
    if not refuse_unknown:
        return validate_checked_json(data, kind)
    try:
        return kind.model_validate_json(data, strict=True)
    except ValidationError as error:
        raise MalformedMessage(format_error(error)) from None


def validate_checked_json(data: bytes, kind: type[M]) -> M:
    """Do what `parse` does with ``refuse_unknown=False``, after `loads` has checked the syntax."""
    try:
        return parse_stored(data, kind, strict=True)
    except ValidationError as error:
        raise MalformedMessage(format_error(error)) from None


def parse_stored(data: bytes, kind: type[M], *, strict: bool | None = None) -> M:
    """Parse data that this or another version has stored; `strict` is pydantic's, about types.

    Unknown fields are ignored, unless the writer has listed them in `must_understand`.

    Raises:
        ValidationError: the data is damaged, or of a version with another format.
    """
    if issubclass(kind, Event) and _ADDITIONS_KEY in data:
        try:
            if _has_additions(event := loads(data, len(data)), kind):
                data = json.dumps(_merge_additions(event)).encode()
        except MalformedMessage as error:
            fault = InitErrorDetails(type=PydanticCustomError("malformed", str(error)), input=None)
            raise ValidationError.from_exception_data(kind.__name__, [fault]) from None
    parsed = kind.model_validate_json(data, strict=strict, extra="ignore", context=STORED)
    if must_understand.KEY.encode() in data:  # rare, so most data is parsed only once
        must_understand.check_understood(parsed, json.loads(data))
    return parsed


def _has_additions(value: Any, kind: type[Model]) -> bool:
    return (
        issubclass(kind, Event) and isinstance(value, dict) and value.get(additions.KEY) is not None
    )


def _merge_additions(event: dict[str, Any]) -> dict[str, Any]:
    """Return an event of release 0.7 or earlier with all its fields in `data`."""
    text = event.pop(additions.KEY)
    try:
        further_fields = loads(str(text).encode(), MAX_TRUSTED_BYTES)
        return event | {"data": additions.merge_additions(event.get("data"), further_fields)}
    except (MalformedMessage, ValueError):
        raise MalformedMessage(
            "additions: this is not JSON in the shape of the event's field data. Leave the field "
            "additions out, and put all fields into data"
        ) from None


def is_damaged(data: bytes) -> bool:
    """Return whether stored data is corrupt: not a JSON object, which every version writes."""
    try:
        return not isinstance(json.loads(data), dict)
    except (ValueError, RecursionError):
        return True


def loads(data: bytes, limit: int = MAX_BYTES) -> Any:
    """Parse JSON with the checks of `parse`, but without a model.

    Raises:
        MalformedMessage: the data is too large or too deep, is not JSON, or repeats a key.
    """
    if len(data) > limit:
        raise MalformedMessage(
            f"the message has {len(data):,} bytes; the limit is {limit:,}. Send a smaller message"
        )
    try:
        value = parse_unambiguous_json(data)
    except UnicodeDecodeError:
        raise MalformedMessage(
            "the message is not UTF-8 text. Send JSON in UTF-8 (docs/reference/amqp.md)"
        ) from None
    except RecursionError:
        raise _nesting_error() from None
    except ValueError as error:
        raise MalformedMessage(
            f"the message is not JSON: {_truncate(str(error))}. Send JSON in UTF-8 "
            "(docs/reference/amqp.md)"
        ) from None
    if data.count(b"{") + data.count(b"[") > MAX_DEPTH:  # most messages have too few to be deep
        _check_depth(value)
    return value


def parse_unambiguous_json(data: bytes) -> Any:
    """Parse UTF-8 JSON, refusing anything that two parsers might read differently.

    Raises:
        ValueError: it is no JSON, repeats a key, or has NaN or a number beyond float64.
        RecursionError: it is nested too deeply.
    """
    text = data.decode("utf-8")
    return json.loads(
        text,
        object_pairs_hook=_to_dict,
        parse_constant=_reject_json_constant,
        parse_float=_to_float,
    )


def _to_dict(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    value = dict(pairs)
    if len(value) != len(pairs):
        raise ValueError("an object has the same key twice")
    return value


def _reject_json_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def _to_float(text: str) -> float:
    value = float(text)
    if not math.isfinite(value):
        raise ValueError("a number is too large")
    return value


def _check_depth(value: Any) -> None:
    """Raise if parsed JSON is nested too deeply. It goes level by level, without recursion."""
    level = [value] if isinstance(value, dict | list) else []
    for _ in range(MAX_DEPTH):
        inner = (
            container.values() if isinstance(container, dict) else container for container in level
        )
        level = [member for values in inner for member in values if isinstance(member, dict | list)]
        if not level:
            return
    raise _nesting_error()


def _nesting_error() -> MalformedMessage:
    return MalformedMessage(
        f"the message is nested more than {MAX_DEPTH} levels deep. Send it with fewer levels "
        "(docs/reference/amqp.md)"
    )


def format_error(error: ValidationError) -> str:
    """Format the first few errors of a pydantic validation as one line, without the input."""
    faults = error.errors(include_url=False, include_context=False, include_input=False)
    # pydantic does not count a tuple's faulty items, so it may also call the tuple too short. That
    # misleading error is dropped.
    parents = {fault["loc"][:depth] for fault in faults for depth in range(len(fault["loc"]))}
    faults = [
        fault for fault in faults if fault["type"] != "too_short" or fault["loc"] not in parents
    ]
    return format_error_list([(fault["loc"], fault["msg"]) for fault in faults])


def format_error_list(faults: list[tuple[tuple[int | str, ...], str]]) -> str:
    """Format the first few validation errors, each a location and a message, as one line."""
    messages = [_format_field_error(*fault) for fault in faults[:_MAX_LISTED_ERRORS]]
    omission_note = (
        f" (and {len(faults) - _MAX_LISTED_ERRORS} more)"
        if len(faults) > _MAX_LISTED_ERRORS
        else ""
    )
    return "; ".join(messages) + omission_note


def _format_field_error(location: tuple[int | str, ...], message: str) -> str:
    message = message.removeprefix("Value error, ")
    field_path = ".".join(_truncate(str(part)) for part in location[:8])
    return f"{field_path}: {_truncate(message, 200)}" if field_path else _truncate(message, 200)


def _truncate(text: str, limit: int = _MAX_SHOWN_CHARS) -> str:
    folded = one_line(text)
    return folded if len(folded) <= limit else folded[: limit - 1] + "…"
