"""The OpenAPI document allows all that the server takes, and states the types of fields."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import Mock

import jsonschema
import pytest
from pydantic import ValidationError

from tests.support.cli.option_forms import NATIVE, TYPED
from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, MODEL, served
from tinymlaas.client.orders.compile_order import deadline_seconds, make_farm_order
from tinymlaas.contract.client_errors import NoScheduler
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import MAX_STATES
from tinymlaas.contract.requests.options import OPTIONS, Options
from tinymlaas.farm.web.api import application
from tinymlaas.farm.web.api.bodies import MAX_FORM_FIELDS, File
from tinymlaas.farm.web.api.job_routes import NewJob
from tinymlaas.targets import catalog

DOCUMENT = json.loads(application._openapi_json())
NEW_JOB = {"$ref": "#/components/schemas/NewJob"}
FILE = {"content": "eA=="}
ORDER = {"model": FILE, "board": "host", "calibration": FILE, "data": FILE}
TEXTS = (
    "|x|--|größe|auto|tvm/alone|TVM|RAM|ram=2,flash=1|ram=0|int8|Int8|yes|OFF|0|7|10|1.5|-1|1e6|64k|"
    "1.5 MiB|64x|30s|0s|2 h|1M|95%|101 %|0,5%|a=1,49|a=0|a=b|a=|A=b|2100-01-01|2100-01-01T10:00|"
    "2100-01-01T10:00:00+01:00"
)
VALUES: list[Any] = [
    *(
        None,
        True,
        False,
        0,
        1,
        9,
        10,
        -1,
        0.5,
        1.5,
        2**70,
        "X" * 40,
        "X" * 41,
        "x" * 48,
        "x" * 300,
        *TEXTS.split("|"),
    ),
    *([], ["a=1"], ["a=1", "a=1"], ["a"], [1], {}, {"ram": 2}, {"ram": 0}, {"a": [1, 2]}),
    *({"a": [0]}, {"a": "b"}, {"a": ""}, {"a": True}, {"a": None}, {"a b": "c"}, FILE),
    *({"content": "no base64!"}, {"limits": {"ram_bytes": 1}}),
]


def allowed(value: Any, schema: dict[str, Any]) -> bool:
    whole = schema | {"components": DOCUMENT["components"]}
    return jsonschema.Draft202012Validator(whole).is_valid(value)


def is_taken_against_the_document(body: dict[str, Any]) -> bool:
    try:
        order = NewJob.model_validate(body)
        options = Options(order.board, order.device, **order.to_job_options(File.to_user_file))
        make_farm_order("acme", order.model.to_user_file(), options)
        deadline_seconds(options)
    except (ValidationError, UsageError):
        return False
    return not allowed(body, NEW_JOB)


@pytest.mark.parametrize("name", [*OPTIONS, "job_id", "max-ram", "int8", "unknown"])
def test_schema_and_server_accept_the_same_option_values(name: str) -> None:
    order = ORDER | {"board": "rpi-pico"} if name.endswith("_size") else ORDER  # it has memory
    assert [each for each in VALUES if is_taken_against_the_document(order | {name: each})] == []


def test_the_document_allows_whole_orders_and_refuses_wrong_names_and_types() -> None:
    device = catalog.get("host").model_dump(mode="json")
    for body in (ORDER | TYPED, ORDER | NATIVE, {"model": FILE, "device": device}):
        assert allowed(body, NEW_JOB), body
    for wrong in ({"unknown": 1}, {"max-ram": []}, {"first": 2}, {"name": 1}, {"data": "x"}):
        assert not allowed(ORDER | wrong, NEW_JOB), wrong


def test_multipart_form_accepts_repeated_fields() -> None:
    submit = Mock(side_effect=NoScheduler("nobody"))
    fields = {"label": ["a=1", "b=2"], "options": '{"fma": true}'}
    Http(served(Mock(submit=submit)), ACME)("POST", "/v1/jobs", 503, files=MODEL, data=fields)
    given = submit.call_args.kwargs
    assert (given["labels"], given["options"]) == ({"a": "1", "b": "2"}, {"fma": "on"})


@pytest.mark.parametrize(
    ("sent", "pairs"), [("auto", {}), ("{}", {}), (["h=hn", "c=cn"], {"h": "hn", "c": "cn"})]
)
def test_multipart_form_accepts_named_or_detected_model_state(
    sent: object, pairs: dict[str, str]
) -> None:
    submit = Mock(side_effect=NoScheduler("nobody"))
    send = Http(served(Mock(submit=submit)), ACME)
    send("POST", "/v1/jobs", 503, files=MODEL, data={"state": sent})
    assert submit.call_args.kwargs["state"] == pairs


def test_multipart_form_has_room_for_every_option_beside_the_most_states() -> None:
    submit = Mock(side_effect=NoScheduler("nobody"))
    send = Http(served(Mock(submit=submit)), ACME)
    states = [f"in{number}=out{number}" for number in range(MAX_STATES)]
    send("POST", "/v1/jobs", 503, files=MODEL, data={"state": states})
    assert len(submit.call_args.kwargs["state"]) == MAX_STATES
    assert len(NewJob.model_fields) + MAX_STATES <= MAX_FORM_FIELDS
    too_many = {"state": ["h=hn"] * (MAX_FORM_FIELDS + 1)}
    assert "Too many fields" in send("POST", "/v1/jobs", 400, files=MODEL, data=too_many).text


@pytest.mark.parametrize("path", ["/v1/jobs", "/v1/rollouts"])
def test_multipart_schema_has_no_conditional_keywords(path: str) -> None:
    """schemathesis 4.32 stops with an error at one, however deep, beside a binary part."""
    content = DOCUMENT["paths"][path]["post"]["requestBody"]["content"]
    form = json.dumps(content["multipart/form-data"])
    assert '"binary"' in form
    assert not [word for word in ("not", "if", "dependentSchemas") if f'"{word}":' in form]


def test_every_answer_has_a_schema_and_downloads_are_binary() -> None:
    schemas = {
        (path, kind): content.get("schema")
        for path, methods in DOCUMENT["paths"].items()
        for operation in methods.values()
        for response in operation["responses"].values()
        for kind, content in response["content"].items()
    }
    assert [place for place, schema in schemas.items() if not schema] == []
    module = schemas["/v1/jobs/{id}/module", "application/zip"]
    assert (module["type"], module["format"]) == ("string", "binary")
    assert schemas["/v1/jobs/{id}/log", "text/plain"] == {"type": "string"}


@pytest.mark.parametrize(("name", "minimal"), [("NewJob", {"model", "board"}), ("File", {*FILE})])
def test_a_typescript_client_needs_only_a_minimal_job(name: str, minimal: set[str]) -> None:
    """openapi-typescript 7 requires each field with a default (src/transform/schema-object.ts)."""
    schema = DOCUMENT["components"]["schemas"][name]
    with_default = {field for field, about in schema["properties"].items() if "default" in about}
    assert with_default.union(schema.get("required", ())) <= minimal
