"""Reads untrusted JSON strictly; every fault is a `VerificationError` with its reason."""

from __future__ import annotations

from typing import Any, TypeVar

from pydantic import BaseModel, ValidationError

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.must_understand import check_understood, needs_upgrade
from tinymlaas.contract.wire import parse_unambiguous_json

M = TypeVar("M", bound=BaseModel)


def loads(data: bytes, document_name: str) -> Any:
    """Return the value of UTF-8 JSON text; `document_name` names it in the reason.

    Raises:
        VerificationError: `data` is no JSON, or is ambiguous; see `parse_unambiguous_json`.
    """
    try:
        return parse_unambiguous_json(data)
    except UnicodeDecodeError:
        raise VerificationError(
            f"{document_name} is malformed: it is not UTF-8 text. Get the file again from its "
            "source"
        ) from None
    except RecursionError:
        raise VerificationError(
            f"{document_name} is malformed: it is nested too deeply. Get the file again from its "
            "source"
        ) from None
    except ValueError as error:
        raise VerificationError(
            f"{document_name} is malformed: {error}. Get the file again from its source"
        ) from None


def parse(data: bytes, kind: type[M], document_name: str) -> M:
    """Parse a signed document, such as a member of a module's archive; see `validate`."""
    return validate(loads(data, document_name), kind, document_name)


def validate(value: object, kind: type[M], document_name: str) -> M:
    """Return a document that `loads` has read as the model `kind`.

    Unknown fields are ignored, unless the writer has listed them in `must_understand`.

    Raises:
        VerificationError: it is malformed, or requires a field that this version does not know.
    """
    try:
        parsed = kind.model_validate(value, extra="ignore")
        check_understood(parsed, value)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        dotted_path = ".".join(str(part) for part in first["loc"])
        field_path = (
            ascii(dotted_path[:100])[1:-1] or "the whole"
        )  # a field's name may hold anything
        verdict = "cannot be read" if needs_upgrade(error) else "is malformed"
        raise VerificationError(
            f"{document_name} {verdict}: {field_path}: {first['msg']}"
        ) from None
    return parsed
