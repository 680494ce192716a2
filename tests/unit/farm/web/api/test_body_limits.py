"""The fields of a body are limited before they are parsed, and what people bring is within."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, MODEL, served, typed
from tinymlaas.client.jobs.http.requests import multipart
from tinymlaas.contract.client_errors import NoScheduler
from tinymlaas.contract.fleets.devices import ImportedKeys
from tinymlaas.contract.models.classes import MAX_CLASSES

ORDER = {"model": {"content": "eA=="}, "board": "host"}
NAMES = tuple(f"Tür {number}" for number in range(MAX_CLASSES - 1000))


@pytest.fixture(scope="module")
def client() -> Mock:
    return Mock(submit=Mock(side_effect=NoScheduler("nobody")))


@pytest.fixture(scope="module")
def http(client: Mock) -> Http:
    return Http(served(client), ACME)


@pytest.mark.parametrize(
    ("path", "how", "status", "reason"),
    [
        ("jobs", typed("application/json", b"[" + b"[]," * 600_000), 413, "1,000,000 values"),
        ("jobs", {"json": ORDER | {"device": {"memory": [1] * 20_000}}}, 413, "16,384 values"),
        ("jobs", {"json": ORDER | {"device": {"memory": [{}] * 300}}}, 413, "256 objects"),
        ("jobs", {"json": ORDER | {"names": [1] * 20_000}}, 413, "16,384 values"),
        ("jobs", {"json": dict.fromkeys(range(20_000))}, 413, "16,384 values"),
        ("jobs", {"json": ORDER | {"objective": "a" * (3 << 20)}}, 413, "more than 2 MiB"),
        ("jobs", {"files": MODEL | {"classes": ("f", "a" * (3 << 20))}}, 413, "more than 2 MiB"),
        (
            "jobs",
            {"files": MODEL, "data": {"device": json.dumps({"memory": [1] * 20_000})}},
            413,
            "16,384 values",
        ),
        ("jobs", typed('multipart/form-data; a="' + ";" * 20_000, b"x"), 400, "Content-Type has"),
        ("devices", {"json": {"names": [1] * 100_001}}, 400, "at most 100,000 devices"),
    ],
)
def test_body_that_is_expensive_to_parse_is_refused(
    http: Http, path: str, how: dict[str, Any], status: int, reason: str
) -> None:
    assert reason in http.reason("POST", f"/v1/{path}", status, **how)


@pytest.mark.parametrize(
    "file",
    [
        json.dumps({"id2label": dict(enumerate(NAMES))}, indent=8).encode(),
        repr(dict(enumerate(NAMES))).encode(),
        "\r\n".join(NAMES).encode("utf-16"),
        "".join(f"{name:40}\n" for name in NAMES).encode(),
    ],
    ids=["config.json", "python", "utf-16", "padded"],
)
def test_a_file_of_class_names_arrives_whole(http: Http, client: Mock, file: bytes) -> None:
    http("POST", "/v1/jobs", 503, files=MODEL | {"classes": ("f", file)}, data={"board": "host"})
    assert client.submit.call_args.kwargs["classes"] == NAMES


def test_the_code_page_of_class_names_must_be_stated(http: Http, client: Mock) -> None:
    file, data = "кот\nпёс".encode("cp1251"), {"board": "host"}
    for filename in ("labels.txt", None):  # curl's -F classes=@FILE and -F 'classes=<FILE'
        http("POST", "/v1/jobs", 400, files=MODEL | {"classes": (filename, file)}, data=data)
    stated = data | {"classes_encoding": "cp1251"}
    http("POST", "/v1/jobs", 503, files=MODEL | {"classes": ("f", file)}, data=stated)
    assert client.submit.call_args.kwargs["classes"] == ("кот", "пёс")


def test_the_client_sends_many_class_names_as_a_file(http: Http, client: Mock) -> None:
    names = tuple(f"{number} {'ж' * 20}" for number in range(MAX_CLASSES))
    body = multipart({"board": "host", "classes": json.dumps(names)}, [("model", "m.onnx", b"m")])
    headers = {"content-type": body.media_type}
    http("POST", "/v1/jobs", 503, data=b"".join(body.pieces), headers=headers)
    assert client.submit.call_args.kwargs["classes"] == names


def test_files_and_lists_of_devices_may_be_larger(http: Http, client: Mock) -> None:
    http("POST", "/v1/jobs", 503, json=ORDER | {"model": {"content": "eHh4\n" * (1 << 20)}})
    client.fleet.import_keys.return_value = ImportedKeys()
    devices = {f"d{n}": {"key": f"{n:032x}", "labels": {"site": "a"}} for n in range(10_000)}
    http("PATCH", "/v1/devices", 200, json={"devices": devices})
    assert len(client.fleet.import_keys.call_args.args[0]) == len(devices)
    many = {"devices": {"d": dict.fromkeys(range(101))}}
    assert "a device has more than 100" in http.reason("PATCH", "/v1/devices", 413, json=many)


@pytest.mark.parametrize(
    ("method", "body"),
    [("POST", {"names": [1] * 50_000}), ("PATCH", {"devices": dict.fromkeys(range(50_000))})],
)
def test_a_list_of_devices_is_validated_up_to_its_first_fault(
    http: Http, method: str, body: object
) -> None:
    reason = http.reason(method, "/v1/devices", 400, json=body)
    assert reason.count("Input should be") == 1
