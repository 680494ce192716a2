"""A client of GDB's remote serial protocol, as far as running code on a halted core needs it.

The protocol is described in appendix E of GDB's manual, the XML documents in appendices G and F.
"""

from __future__ import annotations

import contextlib
import re
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

_PACKET = re.compile(rb"\$([^#]*)#..", re.DOTALL)
_STOP = re.compile(rb"[ST][0-9a-fA-F]{2}")
_ERROR = re.compile(rb"E[0-9a-fA-F]{2}|E\..*", re.DOTALL)
_CONSOLE = re.compile(rb"O((?:[0-9a-fA-F]{2})*)")
_MAX_PACKET_BYTES = 4096
_MAX_REPLY_BYTES = 1 << 20
_MAX_INCLUDE_DEPTH = 4
_POLL_SECONDS = 0.1
_ANSWER_SECONDS = 30.0
_CLOSE_SECONDS = 5.0
_FLASH_SECONDS = 300.0


class Disconnected(Exception):
    """The GDB server has closed the connection, is silent, or breaks the protocol."""


class GdbError(Exception):
    """The GDB server has answered with an error, or does not support the request."""


@dataclass(frozen=True)
class Register:
    """A register's number and size in bytes. Each server numbers the registers in its own way."""

    number: int
    size: int


class GdbClient:
    """A connection to a GDB server. The core is halted, except between `resume` and its stop.

    `checkpoint` is called wherever a long operation can be abandoned with the core halted.
    """

    def __init__(
        self, host: str, port: int, seconds: float, checkpoint: Callable[[], None] = lambda: None
    ) -> None:
        """Connect, which halts the core, and wait at most `seconds` for the first answer.

        Raises:
            OSError: there is no server.
            Disconnected, GdbError: what answers is not a usable GDB server.
        """
        self._socket = socket.create_connection((host, port), seconds)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._seconds = seconds  # how long to wait for an answer
        self._checkpoint = checkpoint
        self._buffer = b""  # received bytes that are not parsed yet
        self._console = b""  # the text that the server has printed
        self._lost = ""  # why the connection is dead; empty while it is alive
        self._acknowledge = True  # whether each packet must be answered with "+"
        self._reads_one_register = True  # whether the server knows the request "p"
        try:
            self._transmit(b"+")
            features = self._request(b"qSupported:swbreak+;hwbreak+")
            self._seconds = max(seconds, _ANSWER_SECONDS)
            size = re.search(rb"PacketSize=([0-9a-fA-F]+)", features)
            self._packet_bytes = min(max(int(size[1], 16) if size else 0, 256), _MAX_PACKET_BYTES)
            if b"QStartNoAckMode+" in features:
                self._acknowledge = self._request(b"QStartNoAckMode") != b"OK"
            self.registers = _parse_registers(self.fetch_xml("features", "target.xml"))
            # This asks why the core has stopped.
            self._send(b"?")
            self._wait_for_reply(self._seconds)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the socket to the GDB server without detaching."""
        self._socket.close()

    @contextlib.contextmanager
    def suspend_cancellation(self) -> Iterator[None]:
        """Suspend cancellation checks, such as for Ctrl-C, during GDB requests in this context."""
        checkpoint = self._checkpoint
        self._checkpoint = lambda: None
        try:
            yield
        finally:
            self._checkpoint = checkpoint

    def request(self, packet: str | bytes, seconds: float | None = None) -> bytes:
        """Send a GDB `packet` and return the reply; raise `GdbError` if it is an error or empty."""
        body = packet.encode() if isinstance(packet, str) else packet
        reply = self._request(body, seconds)
        if not reply or _ERROR.fullmatch(reply):
            name = body.partition(b":")[0][:24].decode(errors="replace")
            answer = reply.decode(errors="replace") or "not supported"
            raise GdbError(f"the request {name} was answered with '{answer}'")
        return reply

    def fetch_xml(self, kind: str, name: str = "", depth: int = 0) -> str:
        """Fetch an XML document, such as the memory map, from the GDB server; "" if absent."""
        text = b""
        # A reply begins with "m" if more follows, and with "l" if it is the last part.
        part = b"m"
        while part.startswith(b"m") and len(text) < _MAX_REPLY_BYTES:
            size = self._packet_bytes // 2
            part = self._request(f"qXfer:{kind}:read:{name}:{len(text):x},{size:x}".encode())
            if part[:1] not in (b"m", b"l") or len(part) == 1:
                break
            # "}" escapes the next byte, which is sent XOR 0x20.
            text += re.sub(rb"}(.)", lambda m: bytes([m[1][0] ^ 0x20]), part[1:], flags=re.DOTALL)
        if depth == _MAX_INCLUDE_DEPTH:
            return ""
        return re.sub(
            r'<xi:include\s+href="([\w.-]+)"\s*/>',
            lambda match: self.fetch_xml(kind, match[1], depth + 1),
            text.decode(errors="replace"),
        )

    def read(self, address: int, size: int) -> bytes:
        """Read `size` bytes of the board's memory at `address` through the GDB server."""
        data = bytearray()
        while len(data) < size:
            self._checkpoint()
            count = min(size - len(data), self._chunk_bytes)
            data += _unhex(self.request(f"m{address + len(data):x},{count:x}"))
        return bytes(data)

    def write(self, address: int, data: bytes) -> None:
        """Write `data` to the board's RAM or memory-mapped registers through the GDB server."""
        for start in range(0, len(data), self._chunk_bytes):
            self._checkpoint()
            part = data[start : start + self._chunk_bytes]
            self.request(f"M{address + start:x},{len(part):x}:{part.hex()}")

    def read_word(self, address: int) -> int:
        """Return the 32-bit word at `address`."""
        return int.from_bytes(self.read(address, 4), "little")

    def write_word(self, address: int, value: int) -> None:
        """Write a little-endian 32-bit word to the board's memory at `address`."""
        self.write(address, value.to_bytes(4, "little"))

    def get(self, name: str) -> int:
        """Read the CPU register `name` through the GDB server."""
        register = self._look_up_register(name)
        digits = self._request(b"p%x" % register.number) if self._reads_one_register else b""
        if not digits:  # pyOCD gives only all registers at once
            self._reads_one_register = False
            before = {other for other in self.registers.values() if other.number < register.number}
            start = 2 * sum(other.size for other in before)
            digits = self.request("g")[start : start + 2 * register.size]
        if not digits or _ERROR.fullmatch(digits):
            raise GdbError(f"the register {name} cannot be read")
        return int.from_bytes(_unhex(digits), "little")

    def write_register(self, name: str, value: int) -> None:
        """Write the CPU register `name` through the GDB server."""
        register = self._look_up_register(name)
        self.request(f"P{register.number:x}={value.to_bytes(register.size, 'little').hex()}")

    def monitor(self, command: str) -> str:
        """Run a GDB ``monitor`` command on the debug server, and return what it printed."""
        self._console = b""
        reply = self._request(b"qRcmd," + command.encode().hex().encode(), _FLASH_SECONDS)
        with contextlib.suppress(GdbError):  # the reply is either more text, or OK or an error
            self._console += _unhex(reply)
        return self._console.decode(errors="replace")

    def step(self) -> None:
        """Single-step the board's CPU by one instruction."""
        self._send(b"s")
        self._wait_for_reply(self._seconds)

    def resume(self) -> None:
        """Let the core run; `wait_for_stop` or `halt` must follow."""
        self._send(b"c")

    def wait_for_stop(self, seconds: float) -> bytes | None:
        """Return the server's stop reply, if the core stops within `seconds`."""
        reply = self._receive(seconds)
        if reply is not None and not _STOP.match(reply):
            raise self._mark_disconnected("the GDB server has lost control of the core")
        return reply

    def halt(self) -> bytes:
        """Stop the running core, and return the stop reply."""
        self._transmit(b"\x03")
        return self._wait_for_reply(self._seconds)

    def run(self, seconds: float) -> bool:
        """Let the core run for at most `seconds`; return whether it has stopped by itself."""
        deadline = time.monotonic() + seconds
        self.resume()
        while (left := deadline - time.monotonic()) > 0:
            if self.wait_for_stop(min(left, _POLL_SECONDS)) is not None:
                return True
            try:
                self._checkpoint()
            except BaseException:
                self.halt()
                raise
        self.halt()
        return False

    def erase_flash(self, address: int, size: int) -> None:
        """Ask for whole sectors to be erased. A server may put that off until `finish_flash`."""
        self.request(f"vFlashErase:{address:x},{size:x}", _FLASH_SECONDS)

    def write_flash(self, address: int, data: bytes) -> None:
        """Ask for erased flash to be programmed; `finish_flash` must follow."""
        for start in range(0, len(data), self._chunk_bytes):
            part = data[start : start + self._chunk_bytes]
            escaped = re.sub(rb"[#$}*]", lambda m: b"}" + bytes([m[0][0] ^ 0x20]), part)
            self.request(b"vFlashWrite:%x:%s" % (address + start, escaped), _FLASH_SECONDS)

    def finish_flash(self) -> None:
        """Wait until the GDB server has completed all pending flash erases and writes."""
        self.request("vFlashDone", _FLASH_SECONDS)

    def detach(self) -> None:
        """Detach from the GDB server. Most servers then let the board's core run."""
        with contextlib.suppress(Disconnected):  # pyOCD may close the connection without a reply
            self._request(b"D")
            # OpenOCD refuses the next client until it has closed its end of this connection.
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_WR)
            deadline = time.monotonic() + _CLOSE_SECONDS
            while self._fill_buffer(deadline):
                pass

    @property
    def _chunk_bytes(self) -> int:
        """The bytes of data per packet: a multiple of 4, allowing two characters for each byte."""
        return (self._packet_bytes - 64) // 8 * 4

    def _look_up_register(self, name: str) -> Register:
        if name not in self.registers:
            raise GdbError(f"the GDB server does not offer the register {name}")
        return self.registers[name]

    def _request(self, body: bytes, seconds: float | None = None) -> bytes:
        self._send(body)
        deadline = time.monotonic() + (seconds or self._seconds)
        # QEMU reports a stop when a client connects, and Renode reports each stop twice.
        while _STOP.match(reply := self._wait_for_reply(seconds or self._seconds)):
            if time.monotonic() > deadline:
                raise self._mark_disconnected("the GDB server reports stops instead of answering")
        return reply

    def _send(self, body: bytes) -> None:
        """Send `body` as a packet: "$", the body, "#", and the sum of its bytes modulo 256."""
        self._transmit(b"$%s#%02x" % (body, sum(body) & 0xFF))

    def _mark_disconnected(self, cause: str) -> Disconnected:
        """Mark the GDB connection as dead, since a late reply would be mistaken for the next."""
        self._lost = cause
        return Disconnected(cause)

    def _transmit(self, data: bytes) -> None:
        if self._lost:
            raise Disconnected(self._lost)
        try:
            self._socket.settimeout(self._seconds)
            self._socket.sendall(data)
        except OSError as error:
            raise self._mark_disconnected(error.strerror or str(error)) from None

    def _wait_for_reply(self, seconds: float) -> bytes:
        reply = self._receive(seconds)
        if reply is None:
            raise self._mark_disconnected(f"no answer for {seconds:g} s")
        return reply

    def _receive(self, seconds: float) -> bytes | None:
        """Return the next packet that is not console output; None if `seconds` pass first."""
        deadline = time.monotonic() + seconds
        while True:
            while (packet := _PACKET.search(self._buffer)) is None:
                if not self._fill_buffer(deadline):
                    return None
            self._buffer = self._buffer[packet.end() :]
            if self._acknowledge:
                self._transmit(b"+")
            # Run-length encoding: "x*n" is x and another ord(n) - 29 of it.
            body = re.sub(rb"(.)\*(.)", lambda m: m[1] * (m[2][0] - 28), packet[1], flags=re.DOTALL)
            if (console := _CONSOLE.fullmatch(body)) is None:
                return body
            self._console = (self._console + _unhex(console[1]))[-_MAX_REPLY_BYTES:]
            if time.monotonic() > deadline:
                return None

    def _fill_buffer(self, deadline: float) -> bool:
        """Add received bytes to the buffer; return false if none arrive before `deadline`."""
        try:
            self._socket.settimeout(max(deadline - time.monotonic(), 1e-4))
            data = self._socket.recv(1 << 16)
        except TimeoutError:
            return False
        except OSError as error:
            raise self._mark_disconnected(error.strerror or str(error)) from None
        if not data:
            raise self._mark_disconnected("the connection was closed")
        self._buffer += data
        if len(self._buffer) > _MAX_REPLY_BYTES:
            raise self._mark_disconnected("it does not speak GDB's remote protocol")
        return True


def _unhex(digits: bytes) -> bytes:
    try:
        return bytes.fromhex(digits.decode())
    except ValueError:
        raise GdbError("the GDB server has answered with something other than data") from None


def _parse_registers(description: str) -> dict[str, Register]:
    """Return the registers of a target description, by their names in lower case."""
    registers = {}
    number = 0
    for tag in re.findall(r"<reg\s[^>]*>", description):
        attributes = dict(re.findall(r"""(\w+)=["']([^"']*)["']""", tag))
        try:
            number = int(attributes.get("regnum", number))
            size = -(-int(attributes["bitsize"]) // 8)
            registers[attributes["name"].lower()] = Register(number, size)
        except (KeyError, ValueError):
            raise GdbError("its description of the core's registers is malformed") from None
        number += 1
    return registers
