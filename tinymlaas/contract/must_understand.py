"""Lets a writer name the fields that a reader may not ignore; see docs/reference/formats.md.

Readers of stored data skip unknown fields. Any object may list in `must_understand` those of its
fields without which it would be misread, as `crit` does in a JSON Web Signature (RFC 7515, 4.1.11).
"""

from __future__ import annotations

from collections.abc import Iterator

from pydantic import BaseModel, ValidationError
from pydantic_core import InitErrorDetails, PydanticCustomError

KEY = "must_understand"
_ERROR_TYPE = "needs_upgrade"

_FieldPath = tuple[str | int, ...]


def check_understood(parsed: BaseModel, value: object) -> None:
    """Check that the pydantic object `parsed` has each field that its writer marked as essential.

    `value` is the JSON that it was parsed from. Any object in it may list such fields under the key
    ``must_understand``.

    Raises:
        ValidationError: it lacks one; `needs_upgrade` recognises this error.
    """
    for field_path in _find_unknown(parsed, value, ()):
        reason = "a newer version has marked this field as required: upgrade tinymlaas"
        fault = InitErrorDetails(
            type=PydanticCustomError(_ERROR_TYPE, reason), loc=field_path, input=None
        )
        raise ValidationError.from_exception_data(type(parsed).__name__, [fault])


def needs_upgrade(error: ValidationError) -> bool:
    """Return whether `error` says that the data needs a field that only a newer tinymlaas knows."""
    return error.errors(include_url=False, include_input=False)[0]["type"] == _ERROR_TYPE


def _find_unknown(parsed: object, value: object, field_path: _FieldPath) -> Iterator[_FieldPath]:
    """Yield the path of each `must_understand` field of `value` that `parsed` does not know.

    Objects inside unknown fields are not searched.
    """
    if isinstance(parsed, BaseModel) and isinstance(value, dict):
        fields = type(parsed).model_fields
        parsed_fields = {
            field.alias or name: getattr(parsed, name) for name, field in fields.items()
        }
        required = value.get(KEY) or []
        for name in map(str, required if isinstance(required, list) else [required]):
            if name not in parsed_fields:
                yield (*field_path, name)
        parsed = parsed_fields
    if isinstance(parsed, dict) and isinstance(value, dict):
        for name, inner in value.items():
            yield from _find_unknown(parsed.get(name), inner, (*field_path, name))
    elif isinstance(parsed, tuple | list) and isinstance(value, list):
        for index, (item, inner) in enumerate(zip(parsed, value, strict=False)):
            yield from _find_unknown(item, inner, (*field_path, index))
