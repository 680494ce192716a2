"""Files of any size arrive in JSON, however its writer escapes them and the network splits them."""

from __future__ import annotations

import base64
import contextlib
import json
import random
import tracemalloc
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, served, typed
from tinymlaas.contract.client_errors import NoScheduler
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.web.api import bodies
from tinymlaas.farm.web.api.json_files import JsonFiles

ESCAPES = {"plain": {}, "PHP": {"/": r"\/"}, "Gson": {"=": r"\u003d"}, ".NET": {"+": r"\u002B"}}


def split(text: bytes, draw: random.Random) -> JsonFiles:
    body, start = JsonFiles(contextlib.AsyncExitStack(), 0), 0
    while start < len(text):
        size = draw.choice([1, 1, 2, 3, 5, 7, 1000, 20_000])
        body.add(text[start : start + size])
        start += size
    return body


@pytest.mark.parametrize("writer", ESCAPES)
@pytest.mark.parametrize("seed", range(6))
def test_files_are_those_that_a_json_parser_finds(writer: str, seed: int) -> None:
    draw = random.Random(seed)
    files = [draw.randbytes(size + seed) for size in (100_000, 10, 49_150, 200_000)]
    encode = base64.encodebytes if seed % 2 else base64.b64encode
    sent = [{"filename": '"content": "', "content": encode(each).decode()} for each in files]
    text = json.dumps(sent, indent=seed % 3 or None).translate(str.maketrans(ESCAPES[writer]))
    body, found = split(text.encode(), draw), []
    assert len(body.files) >= 2
    for each in json.loads(body.text):
        assert each["filename"] == '"content": "'
        if (file := body.files.get(each["content"])) is None:
            found.append(base64.b64decode(each["content"]))
        else:
            with file:
                file.seek(0)
                found.append(file.read())
    assert found == files


@pytest.mark.parametrize("fault", ["*AAA", "AA==", "A", "\\xAA", "é", "\\\\", '\\"'])
def test_a_large_file_that_is_not_base64_is_refused(fault: str) -> None:
    text = '{"content": "' + "AAAA" * 20_000 + fault + "AAAA" * 20_000 + '"}'
    with pytest.raises(UsageError, match="base64"):
        split(text.encode(), random.Random(0))


@pytest.mark.slow
def test_a_model_of_60_mb_arrives_as_json_without_being_in_memory() -> None:
    seen = []

    def submit(model: Any, **_: object) -> None:
        seen.append((model.name, model.size, model.digest))
        raise NoScheduler("nobody")

    block = random.Random(0).randbytes(60_000)
    pieces = [b'{"board": "host", "model": {"content": "', *[base64.b64encode(block)] * 1000]
    pieces.append(b'", "filename": "large.onnx"}}')
    http = Http(served(Mock(submit=submit)), ACME)
    http("POST", "/v1/jobs", 503, json={"board": "host", "model": {"content": "eA=="}})
    tracemalloc.start()
    try:
        http("POST", "/v1/jobs", 503, **typed("application/json", iter(pieces)))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert seen[-1] == ("large.onnx", 60_000_000, sha256(block * 1000))
    assert peak < 8 * bodies.MAX_JSON_BYTES < 80_000_000


def test_only_files_may_make_a_json_body_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bodies, "MAX_JSON_BYTES", 100_000)
    http, large = Http(served(Mock()), ACME), {"content": "AAAA" * 50_000}
    for order in ({"labels": large}, {"name": large["content"]}):
        assert "besides its" in http.reason("POST", "/v1/jobs", 413, json={"model": large} | order)
    wrong = {"board": "host", "model": large | {"size": 1}}
    assert "size" in http.reason("POST", "/v1/jobs", 400, json=wrong)
