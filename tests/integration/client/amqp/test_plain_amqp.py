"""A service that knows nothing of tinymlaas: an AMQP client, JSON, and the published schemas.

No message here is made or read by code of ours. What README shows in another language is this.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import boto3
import pytest

from tests.integration.client.amqp.farms import Place
from tests.integration.client.amqp.plain_service import (
    API,
    TENANT,
    Service,
    channel,
    check,
    request,
)
from tests.support.stub_compiler import model

DIRECT = "amq.rabbitmq.reply-to"


@pytest.fixture
def service(place: Place) -> Iterator[Service]:
    environment = place.running.environment
    found = Service(place.running.amqp_url, environment["TINYMLAAS_QUEUE_PREFIX"])
    yield found
    found.close()


def test_plain_amqp_request_produces_a_module_in_the_bucket(service: Service, place: Place) -> None:
    events = service.channel.queue_declare("", exclusive=True).method.queue
    exchange = service.prefix + channel("results")["bindings"]["amqp"]["exchange"]["name"]
    service.channel.queue_bind(events, exchange, f"{TENANT}.plain-1.*")
    message = request("plain-1", model())
    check("compile", message)
    service.send("requests", json.dumps(message).encode(), reply_to=service.reply)
    ended = service.hear("job-ended")
    assert ended["data"]["state"] == "done", ended["data"]["reasons"]
    assert ended["data"]["job_id"] == "plain-1"
    states = [method.routing_key for method, body in drained(service, events)]
    assert states[-1] == f"{TENANT}.plain-1.done"
    environment = place.running.environment
    bucket = boto3.client("s3", endpoint_url=environment["TINYMLAAS_S3_ENDPOINT"])
    key = ended["data"]["result"]["module"]
    found = bucket.get_object(Bucket=environment["TINYMLAAS_S3_BUCKET"], Key=key)
    assert hashlib.sha256(found["Body"].read()).hexdigest() == key.split("/")[3]


def drained(service: Service, queue: str) -> Iterator[tuple[Any, dict[str, Any]]]:
    names = {m["name"]: name for name, m in API["components"]["messages"].items()}
    while True:
        method, _, body = service.channel.basic_get(queue, auto_ack=True)
        if method is None:
            return
        message = json.loads(body)
        check(names[message["type"]], message)
        yield method, message


def test_a_model_by_reference_is_uploaded_first(service: Service, place: Place) -> None:
    data = model(32)
    digest = hashlib.sha256(data).hexdigest()
    by_reference = {"digest": digest, "reference": f"tenants/{TENANT}/blobs/{digest}"}
    missing = request("plain-2", data, model=by_reference)
    check("compile", missing)
    service.send("requests", json.dumps(missing).encode(), reply_to=service.reply)
    ended = service.hear("job-ended")
    assert ended["data"]["state"] == "rejected"
    assert "upload it first" in ended["data"]["reasons"][0]
    environment = place.running.environment
    bucket = boto3.client("s3", endpoint_url=environment["TINYMLAAS_S3_ENDPOINT"])
    bucket.put_object(
        Bucket=environment["TINYMLAAS_S3_BUCKET"], Key=by_reference["reference"], Body=data
    )
    service.send(
        "requests", json.dumps(missing | {"id": "plain-3"}).encode(), reply_to=service.reply
    )
    assert service.hear("job-ended")["data"]["state"] == "done"


def test_plain_amqp_client_can_query_cancel_and_get_refusals(service: Service) -> None:
    slow = request("plain-4", model(), name="slow", options={"milliseconds": "60000"})
    service.send("requests", json.dumps(slow).encode(), reply_to=service.reply)
    question = {
        "specversion": "1.0",
        "type": "tinymlaas.job.query.v1",
        "source": "/elsewhere",
        "id": "q1",
        "data": {"tenant": TENANT, "job_id": "plain-4", "reply": service.reply},
    }
    check("status", question)
    state = None
    while state != "compiling":
        service.send("questions", json.dumps(question).encode())
        state = service.hear("job-state")["data"]["state"]
        assert state in {None, "queued", "planning", "compiling"}
        time.sleep(0.05)
    cancel = question | {"type": "tinymlaas.job.cancel.v1", "id": "c1"}
    check("cancel", cancel)
    service.send("cancels", json.dumps(cancel).encode())
    assert service.hear("job-ended")["data"]["state"] == "cancelled"
    odd = {"priority": "9"}
    for body, subject in (
        (b"{", None),
        (json.dumps(request("plain-5", model(), **odd)).encode(), "plain-5"),
        (json.dumps(request("of/another/form", model())).encode(), "of/another/form"),
        (json.dumps(request("", model()) | {"id": 17}).encode(), "17"),
    ):
        service.send("requests", body, reply_to=service.reply, correlation_id="asked-1")
        refused = service.hear("job-ended")
        assert service.correlation == "asked-1"
        assert refused.get("subject") == subject
        assert refused["data"]["state"] == "rejected"
        assert refused["data"]["reasons"]


@pytest.mark.parametrize("direct", [False, True], ids=["queue", "direct reply-to"])
def test_every_answer_has_the_correlation_id_of_its_message(service: Service, direct: bool) -> None:
    """https://www.rabbitmq.com/tutorials/tutorial-six-python, and /docs/direct-reply-to."""
    queue, job = DIRECT if direct else service.reply, f"correlated-{direct}"
    events = service.channel.queue_declare("", exclusive=True).method.queue
    service.channel.queue_bind(events, f"{service.prefix}tinymlaas.results", f"{TENANT}.{job}.done")
    answers, order = service.answers(queue), request(job, model())
    query = order | {"type": "tinymlaas.job.query.v1", "data": {"tenant": TENANT, "job_id": job}}
    for name, address, message, kind in (
        ("job", "requests", order, "job.result"),
        ("again", "requests", order, "job.result"),
        ("reused id", "requests", request(job, model(), name="other"), "job.result"),
        ("malformed", "requests", {}, "job.result"),
        ("status", "questions", query, "job.state"),
        (
            "queue",
            "questions",
            query | {"type": "tinymlaas.queue.query.v1", "data": {}},
            "queue.state",
        ),
    ):
        service.send(address, json.dumps(message).encode(), reply_to=queue, correlation_id=name)
        correlation, answer = next(answers)
        assert (correlation, answer["type"]) == (name, f"tinymlaas.{kind}.v1")
    assert next(service.answers(events))[0] == "job"


def test_a_full_queue_neither_holds_back_the_reply_nor_floods_other_listeners(
    service: Service,
) -> None:
    """https://www.rabbitmq.com/docs/maxlength#overflow-behaviour"""
    queues = []
    for arguments in ({"x-max-length": 0, "x-overflow": "reject-publish"}, {}):
        queues.append(
            service.channel.queue_declare("", exclusive=True, arguments=arguments).method.queue
        )
        service.channel.queue_bind(
            queues[-1], f"{service.prefix}tinymlaas.results", f"{TENANT}.full.done"
        )
    service.send("requests", json.dumps(request("full", model())).encode(), reply_to=service.reply)
    assert service.hear("job-ended")["data"]["state"] == "done"
    assert [len(list(drained(service, each))) for each in queues] == [0, 1]


class Milliseconds(datetime):
    """A header of the type timestamp with `Date.now()` in it, which pika cannot decode."""

    def utctimetuple(self) -> Any:
        return (1970, 1, 1, 0, 0, 1_800_000_000_000, 0, 1, 0)


def test_request_with_an_expiration_and_an_undecodable_header_is_answered(service: Service) -> None:
    service.send(
        "requests",
        json.dumps(request("plain-expiring", model())).encode(),
        reply_to=service.reply,
        correlation_id=b"\xff binary",
        expiration="600000",
        headers={"sent-at": Milliseconds(1970, 1, 1)},
    )
    assert service.hear("job-ended")["data"]["state"] == "done"
    assert service.correlation == b"\xff binary"
