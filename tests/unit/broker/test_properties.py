"""What a client writes into a message's properties does not break the connection that gets it."""

from __future__ import annotations

import struct
from types import SimpleNamespace
from typing import Any

import pika
import pytest

from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.inspection import DeadLetters
from tinymlaas.broker.pika_connection import connection_class

_CONTENT_TYPE, _HEADERS, _REPLY_TO = 1 << 15, 1 << 13, 1 << 9


def header_frame(flags: int, properties: bytes) -> bytes:
    """Return the frame that comes before a message's body."""
    content = struct.pack(">HHQH", 60, 0, 5, flags) + properties
    return struct.pack(">BHI", 2, 1, len(content)) + content + b"\xce"


def read(data: bytes) -> Any:
    """Return what our connection makes of what RabbitMQ sends."""
    connection = object.__new__(connection_class())
    connection._frame_buffer = data
    return connection._read_frame()


@pytest.mark.parametrize(("body", "pieces"), [([b"small"], 1), ([b"lar", b"ge"], 4)])
def test_a_small_message_is_sent_in_one_piece(body: list[bytes], pieces: int) -> None:
    sent: list[bytes] = []
    connection = object.__new__(connection_class())
    connection.bytes_sent = connection.frames_sent = 0
    connection._adapter_emit_data = sent.append
    frames = [b"method", b"header", *body]
    connection._output_marshaled_frames(frames)
    assert (b"".join(sent), len(sent)) == (b"".join(frames), pieces)


def table(value: bytes) -> bytes:
    return struct.pack(">I", 2 + len(value)) + b"\x01x" + value


@pytest.mark.parametrize(
    "value",
    [
        b"T" + struct.pack(">Q", 1 << 62),
        b"T" + struct.pack(">Q", 1_800_000_000_000),  # milliseconds, taken for seconds
        b"d" + struct.pack(">d", float("inf")),
        b"f" + struct.pack(">f", float("nan")),
        b"?",
    ],
)
def test_an_undecodable_header_costs_only_itself(
    value: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    fields = b"\x01at\1" + table(value)[4:] + b"\x01zS\0\0\0\2ok"
    headers = struct.pack(">I", len(fields)) + fields
    flags = _CONTENT_TYPE | _HEADERS | _REPLY_TO
    data = header_frame(flags, b"\x04text" + headers + b"\x08reply.me")
    consumed, frame = read(data + b"what follows")
    assert consumed == len(data)
    assert frame.body_size == 5
    assert (frame.properties.content_type, frame.properties.reply_to) == ("text", "reply.me")
    after = {} if value == b"?" else {"z": "ok"}  # the length of an unknown type is not known
    assert frame.properties.headers == {"a": True} | after
    assert [record.headers for record in caplog.records] == [["x"]]


def test_a_second_x_death_header_is_not_believed() -> None:
    twice = b"\x07x-deathA\0\0\0\0" * 2
    _, frame = read(header_frame(_HEADERS, struct.pack(">I", len(twice)) + twice))
    assert frame.properties.headers == {"x-death": None}


def test_non_text_routing_key_is_decoded_as_text() -> None:
    link = Consumer("amqp://localhost", "test", [Subscription("q", 1)])
    method = SimpleNamespace(delivery_tag=1, routing_key=b"compile.\xff", redelivered=False)
    link._on_message("q", None, method, pika.BasicProperties(), b"x")
    delivery = link._inbox.get(timeout=60)
    assert delivery is not None
    assert delivery.sender == "\ufffd", "nobody is called so"


@pytest.mark.parametrize("forged", [5, "x", [], [7], {"queue": "x"}, None])
def test_forged_x_death_header_is_ignored(forged: object) -> None:
    channel = SimpleNamespace(
        basic_get=lambda queue: (
            SimpleNamespace(routing_key="q", delivery_tag=1),
            SimpleNamespace(headers={"x-death": forged}),
            b"body",
        )
    )
    letter = next(iter(DeadLetters(channel, "dead")))
    assert (letter.queue, letter.reason) == ("q", "unknown")


def test_headers_that_can_be_decoded_are_read() -> None:
    data = header_frame(_HEADERS | _REPLY_TO, table(b"I\0\0\0\7") + b"\x08reply.me")
    _, frame = read(data)
    assert frame.properties.headers == {"x": 7}
    assert frame.properties.reply_to == "reply.me"


def test_a_header_that_cannot_be_decoded_does_not_hide_that_a_message_was_dead_lettered() -> None:
    _, frame = read(header_frame(_HEADERS, table(b"?" + b"\x07x-deathA\0\0\0\0")))
    assert "x-death" in frame.properties.headers
