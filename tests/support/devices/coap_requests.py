"""Sends a CoAP request as another maker's client would."""

from __future__ import annotations

import itertools

from aiocoap import Code, Message, Type

from tests.support.devices.lines import Line

_numbers = itertools.count(1)


def request(path: str, *query: str, code: Code = Code.POST, links: bytes = b"") -> bytes:
    message = Message(code=code, uri_path=path.split("/"), uri_query=query, payload=links)
    message.mtype, message.mid = Type.NON, next(_numbers)
    message.token = message.mid.to_bytes(2)
    return message.encode()


def ask(line: Line, path: str, *query: str, **more: object) -> Message:
    line.send(request(path, *query, **more))
    while not (answer := Message.decode(line.receive(60))).code.is_response():
        pass
    return answer
