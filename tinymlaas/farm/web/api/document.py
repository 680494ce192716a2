"""Completes FastAPI's OpenAPI document: tokens, and bodies that may also come as a form."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any

from fastapi.openapi.utils import get_openapi

from tinymlaas import __version__
from tinymlaas.farm.web.api.bodies import FORM, file_fields
from tinymlaas.farm.web.api.routing import ScopedRoute

_CONDITIONS = ("not", "if", "then", "else", "dependentSchemas")
_BINARY = {"type": "string", "format": "binary", "contentMediaType": "application/octet-stream"}


def document(operations: Sequence[ScopedRoute]) -> dict[str, Any]:
    """Return the OpenAPI document that describes the HTTP API's `operations`."""
    api = get_openapi(
        title="tinymlaas",
        version=__version__,
        license_info={"name": "Apache-2.0", "identifier": "Apache-2.0"},
        routes=operations,
        separate_input_output_schemas=False,
    )
    api["components"]["securitySchemes"] = {"token": {"type": "http", "scheme": "bearer"}}
    _describe_defaults_in_words(api)
    for route in operations:
        if (kind := route.body_model) is not None:
            (method,) = route.methods or set()
            content = api["paths"][route.path_format][method.lower()]["requestBody"]["content"]
            schema = api["components"]["schemas"][kind.__name__]
            content[FORM] = {"schema": _to_form_schema(schema, file_fields(kind))}
    return api


def _describe_defaults_in_words(api: dict[str, Any]) -> None:
    """Move the defaults of the fields that only requests have into their descriptions.

    openapi-typescript takes a field with a default for one that is always present (its option
    ``defaultNonNullable``). That is true of responses, but would make every option required.
    """
    schemas = api["components"]["schemas"]
    operations = [operation for methods in api["paths"].values() for operation in methods.values()]
    sent = _find_schemas([operation.get("requestBody") for operation in operations], schemas)
    received = _find_schemas([operation["responses"] for operation in operations], schemas)
    for name in sent - received:
        for field in schemas[name].get("properties", {}).values():
            if (default := field.pop("default", None)) is not None:
                words = f"{field.get('description', '')}\n\nDefault: `{json.dumps(default)}`."
                field["description"] = words.lstrip()


def _find_schemas(part: object, schemas: dict[str, Any]) -> set[str]:
    """Return the names of the `schemas` that `part` refers to, directly or not."""
    schema_names: set[str] = set()
    while (
        new := set(re.findall(r'"#/components/schemas/([^"/]+)"', json.dumps(part))) - schema_names
    ):
        schema_names |= new
        part = [schemas[name] for name in new]
    return schema_names


def _to_form_schema(schema: dict[str, Any], files: frozenset[str]) -> dict[str, Any]:
    """Return the schema of a JSON body as that of a form, in which `files` are binary parts."""
    parts = {
        name: field | {"items": _BINARY} if "items" in field else _BINARY
        for name, field in schema["properties"].items()
        if name in files
    }
    # Tools cannot check conditions on binary parts, so they are left out. They still apply.
    plain: dict[str, Any] = _without_conditions(schema)
    return plain | {"title": f"{schema['title']}Form", "properties": plain["properties"] | parts}


def _without_conditions(part: Any) -> Any:
    if isinstance(part, dict):
        return {key: _without_conditions(v) for key, v in part.items() if key not in _CONDITIONS}
    return [*map(_without_conditions, part)] if isinstance(part, list) else part
