"""A stand-in for Zephyr's LwM2M client with its default settings, and objects 3 and 5.

Each behaviour was read in Zephyr 4.1.99. The comments name the function, in subsys/net/lib/lwm2m
unless they say otherwise.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from aiocoap import Code, Message, Type

from tests.integration.devices.others import confirmable, reply
from tests.support.devices.lines import Line, pumping

Answer = tuple[Code, dict[str, object]]
IDLE, DOWNLOADING, DOWNLOADED = range(3)


@contextlib.contextmanager
def small_records(port: int, name: str, key: str, limit: int) -> Iterator[Line]:
    """Yield a line over DTLS with RFC 6066's max_fragment_length, by OpenSSL's own client.

    Zephyr asks for it in `tls_set_max_frag_len` of subsys/net/lib/sockets/sockets_tls.c.
    """
    line = Line(port)
    line.socket.close()
    line.socket, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
    command = f"openssl s_client -quiet -dtls1_2 -connect 127.0.0.1:{port} -maxfraglen {limit}"
    command += f" -psk {key} -psk_identity {name} -cipher PSK-AES128-CCM8:@SECLEVEL=0"
    with theirs, subprocess.Popen(command.split(), stdin=theirs, stdout=theirs) as client:
        try:
            yield line
        finally:
            client.kill()


@dataclass
class Zephyr:
    """`taken` has the offset of each block that it has stored, and `applied` what it has started.

    `after_block` is called with the bytes that it has so far. `own` are resources of our object.
    """

    name: str
    pulls: bool = False
    fetched_block: int = 5
    boots: bool = True
    own: dict[int, int | str | bytes] = field(default_factory=dict)
    after_block: Callable[[int], None] = lambda _: None
    firmware: str = "1.0.0"
    state: int = IDLE
    result: int = 0
    location: tuple[str, ...] = ()
    package: bytes = b""
    applied: bytes = b""
    taken: list[int] = field(default_factory=list)
    _expected: int | None = None  # the next block of a push
    _room: int = 0
    _uri: str = ""
    _request: bytes = b""  # for a block, until that has come
    _asked: float = 0.0

    @contextlib.contextmanager
    def running(self, line: Line) -> Iterator[Zephyr]:
        self.line = line
        self.restart()
        with line.socket, pumping({line.socket: self._receive}):
            yield self

    def restart(self) -> None:
        self.state, self.result, self._expected, self._request = IDLE, 0, None, b""
        links = b"</3/0>,</5/0>" + (b",</26241/0>" if self.own else b"")
        query = [f"ep={self.name}", "lwm2m=1.1"]
        self.line.send(confirmable(Code.POST, "rd", uri_query=query, payload=links))

    def repeat(self) -> None:
        """Send the request for a block again if it has had no answer for a second."""
        if (request := self._request) and time.monotonic() - self._asked > 1:
            self._asked = time.monotonic()
            self.line.send(request)

    def _receive(self) -> None:
        if not (data := self.line.receive(0)):
            return
        message = Message.decode(data)
        if message.code.is_request():
            before = len(self.taken)
            code, more = self._answer("/".join(message.opt.uri_path), message)
            reply(self.line, message, code, **more)
            if len(self.taken) > before:
                self.after_block(len(self.package))
            return
        if message.mtype == Type.CON:
            acknowledgement = Message(code=Code.EMPTY)
            acknowledgement.mtype, acknowledgement.mid = Type.ACK, message.mid
            self.line.send(acknowledgement.encode())
        # `parse_option` in subsys/net/lib/coap/coap.c, without CONFIG_COAP_EXTENDED_OPTIONS_LEN
        if message.opt.location_path and max(map(len, message.opt.location_path)) <= 12:
            self.location = message.opt.location_path
        elif self._request and message.token == Message.decode(self._request).token:
            self._fetched(message)

    def _answer(self, path: str, asked: Message) -> Answer:
        if asked.code == Code.GET:
            return self._read(path, asked.opt.accept)
        if path == "5/0/0":
            return self._push(asked)
        if path == "5/0/1":  # `package_uri_write_cb` ignores it while it is downloading
            if self.state == IDLE and asked.payload:
                self.state, self.result, self.package = DOWNLOADING, 0, b""
                self._uri = asked.payload.decode()
                self._fetch(self.fetched_block)
            elif self.state == DOWNLOADED and not asked.payload:
                self.state, self.result = IDLE, 0
        elif path == "5/0/2" and self.state == DOWNLOADED:
            self.state, self.result, self.applied = IDLE, 1, self.package
            if self.boots:
                self.firmware = "{}.{}.{}".format(*struct.unpack_from("<BBH", self.package, 20))
        else:
            return Code.METHOD_NOT_ALLOWED, {}
        return Code.CHANGED, {}

    def _read(self, path: str, accept: int) -> Answer:
        values = {"3/0/1": self.name, "3/0/3": self.firmware, "5/0/3": self.state}
        values |= {"5/0/5": self.result, "5/0/9": 0 if self.pulls else 2}
        values |= {f"26241/0/{number}": value for number, value in self.own.items()}
        if accept not in (0, 42):  # `select_writer`: TLV is not built for LwM2M 1.1
            return Code.UNSUPPORTED_CONTENT_FORMAT, {}
        if (value := values.get(path)) is None:
            return Code.NOT_FOUND, {}
        if isinstance(value, bytes) != (accept == 42):
            return Code.NOT_ACCEPTABLE, {}
        payload = value if isinstance(value, bytes) else str(value).encode()
        return Code.CONTENT, {"payload": payload, "content_format": accept}

    def _push(self, asked: Message) -> Answer:
        """`parse_write_op` in lwm2m_message_handling.c."""
        block = asked.opt.block1
        if block.block_number == 0:  # `get_opaque` in lwm2m_rw_opaque.c needs Size1
            self._expected, self._room = 0, asked.opt.size1 or len(asked.payload)
            self.state, self.result, self.package = DOWNLOADING, 0, b""
        if self._expected is None:
            return Code.NOT_FOUND, {}
        if block.block_number > self._expected:
            return Code.REQUEST_ENTITY_INCOMPLETE, {}
        if block.block_number == self._expected:
            self._expected += 1
            self.taken.append(block.start)
            self.package = (self.package + asked.payload)[: self._room]
            if not block.more and block.start < self._room:
                self.state, self._expected = DOWNLOADED, None
        return Code.CONTINUE if block.more else Code.CHANGED, {"block1": block}

    def _fetch(self, size: int) -> None:
        block = (len(self.package) >> size + 4, False, size)
        self._asked = time.monotonic()
        self._request = confirmable(Code.GET, urlsplit(self._uri).path, block2=block)
        self.line.send(self._request)

    def _fetched(self, answer: Message) -> None:
        """`do_firmware_transfer_reply_cb` in lwm2m_pull_context.c: any error ends the download."""
        self._request = b""
        if answer.code != Code.CONTENT:
            self.state, self.result = IDLE, 4
            return
        self.taken.append(answer.opt.block2.start)
        self.package += answer.payload
        self.after_block(len(self.package))
        if self.state == DOWNLOADING and answer.opt.block2.more:
            self._fetch(answer.opt.block2.size_exponent)
        elif self.state == DOWNLOADING:
            self.state = DOWNLOADED
