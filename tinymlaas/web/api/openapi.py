"""Writes the OpenAPI 3.1 document of the operations."""

from __future__ import annotations

import inspect
import re
from collections.abc import Sequence
from typing import Any

from pydantic.json_schema import models_json_schema

from tinymlaas import __version__
from tinymlaas.contract.base import Model
from tinymlaas.contract.report import ErrorReport
from tinymlaas.web.api.bodies import FORM, file_fields
from tinymlaas.web.api.operation import JSON, Operation

_REFERENCE = "#/components/schemas/{model}"
_BINARY = {"type": "string", "format": "binary", "contentMediaType": "application/octet-stream"}
_ERRORS = {
    "4XX": "400 malformed, 401 no valid token, 404 unknown, 408 too slow, 409 not possible in this "
    "state, 413 too large, 415 another media type, 429 too many requests at a time.",
    "5XX": "The farm or one of its services failed. After 503, try again as Retry-After says.",
}


def document(operations: Sequence[Operation]) -> dict[str, Any]:
    """Return the document."""
    kinds = [kind for each in operations for kind in (each.body, *each.answers.values())]
    models = [kind for kind in kinds if kind is not None and not isinstance(kind, str)]
    models.append(ErrorReport)
    _, found = models_json_schema([(m, "validation") for m in models], ref_template=_REFERENCE)
    schemas = found["$defs"]
    paths: dict[str, dict[str, Any]] = {}
    for each in operations:
        paths.setdefault(each.path, {})[each.method.lower()] = _operation(each, schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "tinymlaas",
            "version": __version__,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _operation(operation: Operation, schemas: dict[str, Any]) -> dict[str, Any]:
    summary, _, description = (inspect.getdoc(operation.run) or "").partition("\n\n")
    in_path = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in re.findall(r"\{(\w+)\}", operation.path)
    ]
    in_query = [
        {"name": name, "in": "query", "schema": schema}
        for name, schema in operation.query.model_json_schema()["properties"].items()
    ]
    good = {
        str(status.value): {"description": status.phrase, "content": _content(kind)}
        for status, kind in operation.answers.items()
    }
    bad = {
        status: {"description": text, "content": _content(ErrorReport)}
        for status, text in _ERRORS.items()
    }
    found: dict[str, Any] = {
        "operationId": operation.run.__name__,
        "summary": summary,
        "description": description,
        "parameters": in_path + in_query,
        "responses": good | bad,
    }
    if operation.body is not None:
        schema = schemas[operation.body.__name__]
        files = {
            name: field | {"items": _BINARY} if "items" in field else _BINARY
            for name, field in schema["properties"].items()
            if name in file_fields(operation.body)
        }
        form = {"title": f"{schema['title']}Form", "properties": schema["properties"] | files}
        content = {FORM: {"schema": schema | form}} | _content(operation.body)
        found["requestBody"] = {"required": True, "content": content}
    return found


def _content(kind: type[Model] | str) -> dict[str, Any]:
    if isinstance(kind, str):
        return {kind: {}}
    return {JSON: {"schema": {"$ref": _REFERENCE.format(model=kind.__name__)}}}
