"""No bad request gets a status from 500. ``REQUEST_SEEDS="1 2 3"`` tries other requests."""

from __future__ import annotations

import os

import pytest

from tests.integration.farm.web.bad_requests import find_server_errors, list_routes
from tests.integration.farm.web.conftest import API_TOKENS, Place
from tests.support.http_api import Http
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client


@pytest.mark.parametrize("seed", os.environ.get("REQUEST_SEEDS", "0").split())
def test_no_bad_request_is_a_server_error(place: Place, client: Client, seed: str) -> None:
    job = client.submit(model(), board=FAST)
    job.result()
    http = Http(place.active, API_TOKENS["acme"])
    sound = {"id": job.id, "model": ("m.onnx", model()), "board": FAST, "system": "cmake"}
    errors = []
    for route in list_routes(http.document):
        values = sound | ({"data": ("d.csv", b"1\n")} if route.path.endswith("/test") else {})
        errors += find_server_errors(http, route, values, int(seed), 2 * len(route.places))
    assert not errors
