"""A service that has only an AMQP client, JSON and the published schemas."""

from __future__ import annotations

import base64
import hashlib
import json
import secrets
import time
from collections.abc import Iterator
from typing import Any

import jsonschema
import pika
import yaml

from tests.support.project.project import ROOT
from tests.support.stub_compiler import FAST
from tests.support.waiting import until

SECONDS = 90.0
API = yaml.safe_load((ROOT / "asyncapi.yaml").read_text())
TENANT = "elsewhere"


def check(name: str, message: Any) -> None:
    schema = ROOT / API["components"]["messages"][name]["payload"]["$ref"]
    jsonschema.validate(message, json.loads(schema.read_text()))


class Service:
    """Another service, with pika for its AMQP client."""

    def __init__(self, url: str, prefix: str) -> None:
        self.prefix = prefix
        self.connection = pika.BlockingConnection(pika.URLParameters(url))
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()
        self.reply = f"reply.{secrets.token_hex(8)}"
        self.channel.queue_declare(self.reply, exclusive=True)
        self.exchange = prefix + channel("requests")["bindings"]["amqp"]["exchange"]["name"]

    def send(self, address: str, body: bytes, **properties: Any) -> None:
        self.channel.basic_publish(
            self.exchange,
            channel(address)["address"].format(tenant=TENANT),
            body,
            pika.BasicProperties(content_type=API["defaultContentType"], **properties),
            mandatory=True,
        )

    def hear(self, kind: str) -> dict[str, Any]:
        """Return the next message of the type of `kind`; each that comes fits its schema."""
        names = {m["name"]: name for name, m in API["components"]["messages"].items()}
        deadline = time.monotonic() + SECONDS
        for _, properties, body in self.channel.consume(
            self.reply, auto_ack=True, inactivity_timeout=1.0
        ):
            assert time.monotonic() < deadline, f"no {kind} came"
            if body is None:
                continue
            message = json.loads(body)
            self.correlation = properties.correlation_id
            check(names[message["type"]], message)
            if names[message["type"]] == kind:
                return dict(message)
        raise AssertionError

    def answers(self, queue: str) -> Iterator[tuple[str, dict[str, Any]]]:
        """Start to consume `queue`; yield each message with its correlation id."""
        received: list[tuple[str, dict[str, Any]]] = []

        def keep(_: Any, __: Any, properties: Any, body: bytes) -> None:
            received.append((properties.correlation_id, json.loads(body)))

        def wait() -> tuple[str, dict[str, Any]]:
            until(lambda: received or self.connection.process_data_events(), SECONDS)
            return received.pop(0)

        self.channel.basic_consume(queue, keep, auto_ack=True)
        return iter(wait, None)

    def close(self) -> None:
        self.connection.close()


def channel(name: str) -> dict[str, Any]:
    return dict(API["channels"][name])


def request(job: str, data: bytes, **changes: Any) -> dict[str, Any]:
    return {
        "specversion": "1.0",
        "type": "tinymlaas.compile.request.v1",
        "source": "/elsewhere",
        "id": job,
        "data": {
            "tenant": TENANT,
            "name": "plain",
            "board": FAST,
            "compiler": "stub",
            "model": {
                "digest": hashlib.sha256(data).hexdigest(),
                "inline": base64.b64encode(data).decode(),
            },
        }
        | changes,
    }
