"""A long ``?wait=`` has its true HTTP status, unless an early answer is asked for."""

from __future__ import annotations

import json
import time
from unittest.mock import Mock

import pytest

from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, MODEL, served
from tinymlaas.contract.client_errors import NoScheduler, NotFinished, Refused
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.farm.web.api import job_routes, waiting

COMPILING, DONE = (JobStatus(job_id="a", tenant="acme", status=s) for s in ("compiling", "done"))
PROXY = {"X-Forwarded-For": "192.0.2.1"}
RUNS = NotFinished("it runs")


@pytest.fixture(autouse=True)
def _short_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_routes, "MAX_SILENT_SECONDS", 0.05)
    monkeypatch.setattr(waiting, "_AGAIN_SECONDS", 0)


def api(results: object, answers_early: bool = True) -> tuple[Http, Mock]:
    result = Mock(side_effect=results)
    client = Mock(tenant="acme", status=lambda _: COMPILING, result=result)
    client.submit.return_value = Mock(id="a", result=result)
    return Http(served(client, answers_early=answers_early), ACME), result


@pytest.mark.parametrize(
    ("method", "path", "code"), [("GET", "/v1/jobs/a", 200), ("POST", "/v1/jobs", 202)]
)
@pytest.mark.parametrize("asked", ["", "&early=true"], ids=["operator", "client"])
def test_white_space_comes_until_the_job_ends(
    method: str, path: str, code: int, asked: str
) -> None:
    http, result = api([RUNS, RUNS, NoScheduler("away"), DONE], answers_early=not asked)
    files = MODEL if method == "POST" else None
    answer = http(method, f"{path}?wait=600{asked}", code, headers=PROXY, files=files)
    assert answer.content.startswith(b"   {")
    assert answer.json()["status"] == "done"
    assert answer.headers.get("Location") == (files and "/v1/jobs/a")
    assert max(each.args[-1] for each in result.call_args_list) <= 15


def test_a_wait_that_runs_out_gives_the_present_status() -> None:
    def result(*arguments: float) -> JobStatus:
        time.sleep(arguments[-1])
        raise RUNS

    answer = api(result)[0]("POST", "/v1/jobs?wait=0.3", 202, headers=PROXY, files=MODEL)
    assert answer.json()["status"] == "compiling"


def test_without_a_proxy_a_new_job_that_ends_in_time_gets_200() -> None:
    http, result = api([DONE])
    assert http("POST", "/v1/jobs?wait=600", 200, files=MODEL).content.startswith(b"{")
    result.assert_called_once_with(600)


def test_a_late_refusal_reaches_only_the_sender_of_the_job() -> None:
    results = [RUNS, Refused("the id is taken"), DONE]
    assert api(results)[0]("GET", "/v1/jobs/a?wait=600", 200).json()["status"] == "done"
    http = api(results)[0]
    sent = http.session.post(f"{http.url}/v1/jobs?wait=600", headers=PROXY, files=MODEL)
    body = json.loads(sent.content)
    assert (body["status"], body["reasons"]) == ("rejected", ["the id is taken"])


@pytest.mark.parametrize(
    ("method", "path", "end", "code"),
    [("POST", "/v1/jobs", DONE, 200), ("GET", "/v1/jobs/a", NoScheduler("away"), 503)],
)
def test_by_default_the_status_tells_how_the_wait_ended(
    method: str, path: str, end: JobStatus | Exception, code: int
) -> None:
    http, result = api([end], answers_early=False)
    http(method, f"{path}?wait=600", code, headers=PROXY, files=MODEL if method == "POST" else None)
    assert result.call_args.args[-1] == 600
