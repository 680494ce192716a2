"""Compares the time of cached jobs over HTTP with that of the Python client over AMQP."""

from __future__ import annotations

import base64
import json
import os
import statistics
import time
from collections.abc import Callable
from http.client import HTTPConnection
from unittest.mock import patch

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client

TOKEN = "a-token-for-this-benchmark"
_WARM = 30
_JOBS = 400


def sender(farm: RunningFarm) -> Callable[[], str]:
    """Return what sends the same order by HTTP, and returns how its job has ended."""
    content = model()
    connection = HTTPConnection(farm.schedulers[0].url.removeprefix("http://"))
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}

    def http() -> str:
        file = {"content": base64.b64encode(content).decode()}
        order = json.dumps({"model": file, "board": FAST, "compiler": "stub"})
        connection.request("POST", "/v1/jobs?wait=60", order, headers)
        return str(json.load(connection.getresponse())["status"])

    return http


def over_http(farm: RunningFarm) -> list[Figure]:
    """Return the ratio of the medians, from sending a job to having its result."""
    content = model()
    http = sender(farm)

    def amqp() -> str:
        return client.submit(content, FAST, compiler="stub").result(60).status

    times: tuple[list[float], list[float]] = [], []
    with patch.dict(os.environ, farm.environment), Client() as client:
        for _ in range(_WARM + _JOBS):
            for send, taken in zip((amqp, http), times, strict=True):
                began = time.perf_counter()
                if (status := send()) != "done":
                    raise AssertionError(f"a job ended {status}")
                taken.append(1000 * (time.perf_counter() - began))
    by_amqp, by_http = (statistics.median(taken[_WARM:]) for taken in times)
    beside = f"HTTP {by_http:.1f} ms, AMQP {by_amqp:.1f} ms"
    return [
        Figure("http", "cached job, p50 over AMQP's", by_http / by_amqp, "x", 1.5, None, beside)
    ]
