"""Another maker's LwM2M client, without our object, which keeps strictly to the definitions.

Sources: objects 5 and 9 in OMA's registry (5.xml, 9.xml), and RFC 7959. As in Anjay 3.14
(anjay_sw_mgmt.c), a package is taken only in the first state, and checking and installing it
end some time after their requests were answered.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from aiocoap import Code, Message, Type

from tests.support.devices.lines import Line, pumping

_numbers = itertools.count(30_000)


def confirmable(code: Code, path: str, **more: object) -> bytes:
    message = Message(code=code, uri_path=path.strip("/").split("/"), **more)
    message.mtype, message.mid = Type.CON, next(_numbers)
    message.token = message.mid.to_bytes(2)
    return message.encode()


def reply(line: Line, asked: Message, code: Code, **more: object) -> None:
    answer = Message(code=code, **more)
    answer.mtype, answer.mid, answer.token = Type.ACK, asked.mid, asked.token
    line.send(answer.encode())


@dataclass
class Other:
    """Above `block` bytes it answers as `too_large` says: "hint", "bare" or "silence".

    `own` are the resources of our object, if it has that. `ran` lists the packages that it has
    activated, and `refused` its error answers.
    """

    name: str
    block: int = 1024
    too_large: str = "hint"
    pushes: bool = True
    installs: bool = True
    root: str = ""
    own: dict[int, int | str] | None = None
    state: int = 0
    result: int = 0
    active: bool = False
    package: bytes = b""
    uri: str = ""
    ran: list[bytes] = field(default_factory=list)
    refused: list[Code] = field(default_factory=list)
    _coming: list[tuple[int, int]] = field(default_factory=list)  # states and results, one a read

    @contextlib.contextmanager
    def running(self, port: int) -> Iterator[Other]:
        self.line = Line(port)
        links = ",".join(f"<{self.root}/{each}/0>" for each in (3, 5, 9, *[26241] * bool(self.own)))
        links = f'<{self.root or "/"}>;rt="oma.lwm2m",{links}'
        query = [f"ep={self.name}", "lwm2m=1.1"]
        self.line.send(confirmable(Code.POST, "rd", uri_query=query, payload=links.encode()))
        with self.line.socket, pumping({self.line.socket: self._receive}):
            yield self

    def _receive(self) -> None:
        message = Message.decode(self.line.receive(0))
        if message.code.is_request():
            path = "/".join(("", *message.opt.uri_path))
            assert path.startswith(f"{self.root}/")
            if len(message.payload) > self.block and self.too_large == "silence":
                return
            code, more = self._answer(path.removeprefix(self.root), message)
            self.refused += [code] * (not code.is_successful())
            reply(self.line, message, code, **more)
        elif message.opt.block2 is not None:
            self.package += message.payload
            self._fetch() if message.opt.block2.more else self._downloaded()

    def _fetch(self) -> None:
        block = (len(self.package) // 256, False, 4)
        self.line.send(confirmable(Code.GET, urlsplit(self.uri).path, block2=block))

    def _downloaded(self) -> None:
        self.state, self.result = 2, 0
        self._coming = [] if self._firmware else [(2, 0), (3, 3)]

    def _read(self, path: str) -> bytes:
        if self._coming and path == "/9/0":
            self.state, self.result = self._coming.pop(0)
        values = {
            "/3/0": {0: "maker", 1: self.name, 3: str(len(self.ran))},
            "/5/0": {3: self.state, 5: self.result, 9: 2 * self.pushes},
            "/9/0": {0: "model", 1: "1.0", 7: self.state, 9: self.result, 12: self.active},
            "/26241/0": self.own,
        }.get(path) or {}
        raw = {n: v.encode() if isinstance(v, str) else v.to_bytes(4) for n, v in values.items()}
        return b"".join(bytes([0xC8, number, len(value)]) + value for number, value in raw.items())

    def _answer(self, path: str, asked: Message) -> tuple[Code, dict[str, object]]:
        if asked.code == Code.GET:
            return Code.CONTENT, {"payload": self._read(path), "content_format": 11542}
        if asked.code == Code.POST:
            done = self._execute(path, asked.payload)
            return Code.CHANGED if done else Code.METHOD_NOT_ALLOWED, {}
        if path.startswith("/26241"):
            return Code.NOT_FOUND, {}
        self._firmware = path.startswith("/5")
        if path == "/5/0/1" and not asked.payload:
            self.state = self.result = 0
        elif self.state > 1:
            return Code.METHOD_NOT_ALLOWED, {}
        elif path in ("/9/0/3", "/5/0/1"):
            self.uri, self.package, self.state = asked.payload.decode(), b"", 1
            self._fetch()
        else:
            return self._push(asked)
        return Code.CHANGED, {}

    def _push(self, asked: Message) -> tuple[Code, dict[str, object]]:
        block = asked.opt.block1
        if not self.pushes:
            return Code.NOT_FOUND, {}
        if asked.opt.content_format != 42:
            return Code.UNSUPPORTED_CONTENT_FORMAT, {}
        if len(asked.payload) > self.block:
            hint = {"block1": (0, True, self.block.bit_length() - 5)}
            return Code.REQUEST_ENTITY_TOO_LARGE, hint if self.too_large == "hint" else {}
        self.package, self.state = self.package[: block.start] + asked.payload, 1
        if not block.more:
            self._downloaded()
        return Code.CONTINUE if block.more else Code.CHANGED, {"block1": block}

    def _execute(self, path: str, argument: bytes) -> bool:
        match path, self.state:
            case "/9/0/4", 3:
                self._coming = [(3, 3), (4, 2) if self.installs else (3, 58)]
            case "/9/0/6", 3 | 4:
                self.state, self.result, self.active = 0, 0, False
                self.ran += [b""] * (argument != b"1")
            case "/9/0/10", 4:
                self.active = True
                self.ran.append(self.package)
                if self.own:
                    self.own[9] = self.own[11] = len(self.ran)
            case "/5/0/2", 2:
                self.state, self.result = 0, 1
                self.ran.append(self.package)
            case _:
                return False
        return True
