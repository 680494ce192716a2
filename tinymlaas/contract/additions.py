"""Moves newer fields out of a message's data before sending, and back in after receiving.

This is for backward compatibility: older versions refuse unknown fields in the data.

The moved fields are called *additions*. `envelope.ExtendedEvent` sends them beside the data.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any

from pydantic import TypeAdapter

from tinymlaas.contract.base import Model

Fields = Mapping[str, Any]
"""Nested names of fields as pydantic's `exclude` takes them: True at a leaf, `EACH` for a tuple."""
EACH = "__all__"


def extract(value: Any, fields: Fields) -> Any:
    """Extract the given nested `fields` of a message that are set; return None if none is.

    Where `value` may be of several types, not all of them need to have the field.
    """
    if value is None:
        return None
    if EACH in fields:
        items = [extract(item, fields[EACH]) for item in value]
        return items if any(items) else None
    extracted = {
        name: _if_set(value, name) if inner is True else extract(getattr(value, name, None), inner)
        for name, inner in fields.items()
    }
    return {
        name: field_value for name, field_value in extracted.items() if field_value is not None
    } or None


def _if_set(value: Any, name: str) -> Any:
    """Return a field of a message, treating one that has its default as not set."""
    field_value = getattr(value, name, None)
    return (
        None
        if field_value is None or field_value == type(value).model_fields[name].default
        else field_value
    )


def merge_into(value: Any, fields: Fields, additions: object) -> Any:
    """Put the fields that `extract` extracted back into a message; ignore unknown ones.

    Raises:
        ValueError: an addition is not valid, or does not have the shape of `value`.
    """
    if value is None or additions is None:
        return value
    if EACH in fields and isinstance(additions, list) and len(additions) == len(value):
        return tuple(
            merge_into(item, fields[EACH], addition)
            for item, addition in zip(value, additions, strict=True)
        )
    if EACH in fields or not isinstance(additions, dict):
        raise ValueError("the message's additions do not have the shape of data, its payload")
    update = {
        name: _field_adapter(value.__class__, name).validate_python(additions[name], extra="ignore")
        if inner is True
        else merge_into(getattr(value, name), inner, additions[name])
        for name, inner in fields.items()
        if name in additions and name in value.__class__.model_fields
    }
    return value.model_copy(update=update)


@cache
def _field_adapter(kind: type[Model], name: str) -> TypeAdapter[Any]:
    annotation: Any = kind.model_fields[name].annotation
    return TypeAdapter(annotation)
