"""Every answer about a job tells `near` from `verified`, and released fields keep their values."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.web.status.facts import NOW, record, report
from tinymlaas.contract.job.client_messages import CandidateStanding, JobEnded, JobState
from tinymlaas.contract.job.job_status import JobStatus, finished_job_status
from tinymlaas.contract.job.queue_messages import summarise
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.contract.wire import parse_stored
from tinymlaas.farm.web.api.job_routes import Candidates
from tinymlaas.farm.web.api.routing import event
from tinymlaas.farm.webhooks.events import to_webhook_event

NEAR = {"bit_exact": False, "max_rel_error": 0.012}
OWN_ARITHMETIC = {"status": "built", "own_arithmetic": OwnArithmetic(reference="LiteRT")}
for_each_verdict = pytest.mark.parametrize(
    ("figures", "status", "verdict"),
    [
        ({}, "verified", "verified"),
        ({"bit_exact": False, "max_rel_error": 1e-6}, "verified", "verified"),
        (NEAR, "verified", "near"),
        ({"status": "built"}, "built", "built"),
        (OWN_ARITHMETIC, "built", "undecided"),
    ],
)


def end_job(figures: dict[str, Any]) -> JobEnded:
    """Return the end of a job whose second candidate has won; the first is always `near`."""
    candidates = (report("tvm", **NEAR), report("native", **figures))
    return record(result=CompileResult(status=ResultStatus.DONE, chosen=1, candidates=candidates))


def serialise(answer: JobStatus | Candidates) -> bytes:
    """Return the JSON that the HTTP API sends, in an answer or in an event."""
    return event("end", answer).partition(b"data:")[2]


@for_each_verdict
def test_the_amqp_reply_has_the_verdict_in_its_envelope(figures, status, verdict) -> None:
    body = end_job(figures).to_json()
    message = json.loads(body)
    assert message["verdict"] == verdict
    assert message["data"]["result"]["candidates"][1]["status"] == status
    assert parse_stored(body, JobEnded).verdict == verdict


@for_each_verdict
def test_a_record_of_an_earlier_release_gets_its_verdict(figures, status, verdict) -> None:
    message = json.loads(end_job(figures).to_json())
    del message["verdict"]
    stored = parse_stored(json.dumps(message).encode(), JobEnded)
    assert stored.verdict == summarise(stored, NOW).figures.verdict == verdict


@for_each_verdict
def test_http_answers_have_the_verdict(figures, status, verdict) -> None:
    job = finished_job_status(end_job(figures).data, "s3://bucket")
    body = serialise(job)
    answer = json.loads(body)
    chosen = answer["candidates"][1]
    assert (answer["verdict"], chosen["status"]) == (verdict, status)
    # Released clients refuse a candidate's verdict that only repeats its status.
    assert chosen.get("verdict") == (None if verdict == status else verdict)
    assert parse_stored(body, JobStatus) == job


def test_the_list_of_candidates_has_the_verdicts_of_those_that_have_ended() -> None:
    ended = CandidateStanding(name="tvm", status="verified", report=report("tvm", **NEAR))
    running = CandidateStanding(name="native", running=True)
    answer = json.loads(serialise(Candidates(candidates=(ended, running))))
    assert answer["candidates"][0]["report"]["verdict"] == "near"
    assert answer["candidates"][1] == {"name": "native", "status": None, "running": True}


@for_each_verdict
def test_a_webhook_has_the_verdict(figures, status, verdict) -> None:
    _, payload = to_webhook_event("acme", end_job(figures).to_json())
    data = json.loads(payload.model_dump_json())["data"]
    assert (data["state"], data["verdict"]) == ("done", verdict)


def test_a_job_without_a_module_has_no_verdict() -> None:
    ended = record(state=JobState.REJECTED, result=CompileResult(status=ResultStatus.REJECTED))
    assert "verdict" not in json.loads(ended.to_json())
    assert "verdict" not in json.loads(serialise(finished_job_status(ended.data, "")))
