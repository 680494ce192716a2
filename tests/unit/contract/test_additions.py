"""Events of releases up to 0.7, with some of their fields in `additions`, are read whole."""

from __future__ import annotations

import json
from typing import Any

import pytest
from pydantic import ValidationError

from tinymlaas.contract.job.client_messages import CompileRequested, JobEnded
from tinymlaas.contract.wire import MalformedMessage, parse, parse_stored

ORDER = {"tenant": "a", "board": "host", "model": {"inline": "AAAA"}}
END = {"tenant": "a", "job_id": "1", "state": "done", "order": ORDER}


def encode_event(data: dict[str, Any], additions: object) -> bytes:
    text = additions if isinstance(additions, str) else json.dumps(additions)
    return json.dumps({"id": "1", "source": "test", "data": data, "additions": text}).encode()


def test_a_queued_request_keeps_its_labels_and_is_sent_on_without_additions() -> None:
    request = parse(encode_event(ORDER, {"labels": {"ticket": "T-1"}}), CompileRequested)
    sent = json.loads(request.to_json())
    assert sent["data"]["labels"] == {"ticket": "T-1"}
    assert "additions" not in sent


def test_the_items_of_a_list_get_their_own_additions() -> None:
    candidate = {"compiler": "native", "kernels": "portable", "status": "verified"}
    result = {"model_digest": "0" * 64, "board": "host", "candidates": [candidate, candidate]}
    result |= {"status": "done", "objective": "latency", "chosen": 1}
    additions = {"result": {"candidates": [None, {"cycles": 900, "of_a_later_release": 1}]}}
    record = parse_stored(encode_event(END | {"result": result}, additions), JobEnded)
    assert [report.cycles for report in record.data.result.candidates] == [None, 900]


def test_a_record_opens_although_todays_rules_would_refuse_its_order() -> None:
    with pytest.raises(MalformedMessage, match="needs normal samples"):
        parse(encode_event(ORDER, {"anomaly_score": True}), CompileRequested)
    record = parse_stored(encode_event(END, {"order": {"anomaly_score": True}}), JobEnded)
    assert record.data.order.anomaly_score


@pytest.mark.parametrize(
    "additions", ["{", [], {"reasons": [None]}, {"order": {"priority": -1}}, '{"a":1,"a":2}']
)
def test_damaged_additions_are_refused(additions: object) -> None:
    body = encode_event(END | {"reasons": []}, additions)
    with pytest.raises(MalformedMessage):
        parse(body, JobEnded)
    with pytest.raises(ValidationError):
        parse_stored(body, JobEnded)


def test_additions_count_towards_the_limits_of_a_request() -> None:
    with pytest.raises(MalformedMessage, match="more than 256 objects"):
        parse(encode_event(ORDER, {"classes": [{}] * 300}), CompileRequested)
