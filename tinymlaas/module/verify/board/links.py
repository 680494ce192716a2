"""Sends bytes to and from a board, over a serial device or a TCP connection."""

from __future__ import annotations

import contextlib
import errno
import socket
import time
from collections.abc import Iterator
from typing import Any, Protocol

from tinymlaas.contract.errors import Failure, UsageError

_MAX_PORT = 65535
_DEFAULT_BAUD = 115_200
_MAX_BAUD = 12_000_000
_TCP_BAUD = 9_600  # the speed of a UART behind a TCP connection is unknown, so assume a slow one
_BITS_PER_BYTE = 10  # for each byte on the line: start bit, 8 data bits, stop bit
_TCP = ("tcp://", "socket://")
_CHUNK_BYTES = 4096
_POLL_SECONDS = 0.002
_DEVICE_FAULTS = (errno.EBUSY, errno.EIO, errno.ENXIO, errno.ENODEV)  # not the user's mistake


class LinkFailed(Failure):
    """The connection to the board cannot be opened, or has failed."""


class BoardLink(Protocol):
    """A two-way byte stream to a board, over a serial port or TCP, without any framing."""

    @property
    def name(self) -> str:
        """The serial device or TCP address of the board, as the user gave it."""

    @property
    def speed(self) -> float:
        """A lower bound on the connection's speed in bytes per second, for computing timeouts."""

    def send(self, data: bytes, seconds: float) -> None:
        """Send all of `data`; raise `LinkFailed` if nothing is accepted for `seconds`."""

    def receive(self, seconds: float) -> bytes:
        """Wait up to `seconds` for bytes from the board; return them, or b"" if none came."""


@contextlib.contextmanager
def open_link(address: str) -> Iterator[BoardLink]:
    """Open ``/dev/ttyACM0``, ``COM3``, ``COM3:57600`` (baud; default 115200) or ``tcp://host:port``.

    Raises:
        UsageError: `address` has another form, the device does not exist, may not be used or does
            not support the speed.
        LinkFailed: it cannot be opened or reached for another reason.
    """
    link = _open_tcp(address) if address.startswith(_TCP) else _open_serial_port(address)
    try:
        yield link
    finally:
        link.close()


class _SerialLink:
    """A link over a port of pyserial that was opened with a `timeout` of 0."""

    def __init__(self, name: str, port: Any, baud: int) -> None:
        self.name = name
        self.speed = baud / _BITS_PER_BYTE
        self._port = port

    def send(self, data: bytes, seconds: float) -> None:
        """Send all of `data` to the board; raise `LinkFailed` if it stalls for `seconds`."""
        with self._wrap_errors():
            # pyserial's limit is for a whole call, so each call sends only a chunk.
            self._port.write_timeout = max(0.0, seconds) + _CHUNK_BYTES / self.speed
            for start in range(0, len(data), _CHUNK_BYTES):
                self._port.write(data[start : start + _CHUNK_BYTES])

    def receive(self, seconds: float) -> bytes:
        """Wait up to `seconds` for bytes from the board; return them, or b"" if none came."""
        deadline = time.monotonic() + seconds
        # With a timeout, `read` would wait for all the bytes that it is asked for.
        with self._wrap_errors():
            while not (data := self._port.read(_CHUNK_BYTES)) and time.monotonic() < deadline:
                time.sleep(_POLL_SECONDS)
        return bytes(data)

    def close(self) -> None:
        """Close the serial device or socket that leads to the board."""
        self._port.close()

    @contextlib.contextmanager
    def _wrap_errors(self) -> Iterator[None]:
        import serial

        try:
            yield
        except serial.SerialTimeoutException:
            raise LinkFailed(
                f"{self.name} accepts no bytes: is flow control on while the board is not reading?"
            ) from None
        except OSError as error:
            raise LinkFailed(
                f"{self.name}: {error.strerror or error}. Check the connection to the board"
            ) from None


def _open_tcp(address: str) -> _SerialLink:
    """Connect to an `address` such as ``tcp://host:port``."""
    import serial

    host, _, port = address.partition("://")[2].rpartition(":")
    if host.startswith("[") and host.endswith("]"):  # an IPv6 address as in a URL
        host = host[1:-1]
    if not host or not port.isdecimal():
        raise UsageError(
            f"--serial {address}: write host and port after ://, as in tcp://bench:4000"
        )
    if int(port) > _MAX_PORT:  # glibc would take it modulo 65,536, and so reach another server
        raise UsageError(f"--serial {address}: a port is at most {_MAX_PORT}. Give a valid port")
    url = f"socket://[{host}]:{port}" if ":" in host else f"socket://{host}:{port}"
    try:
        connection = serial.serial_for_url(url, timeout=0)
    except OSError as error:
        cause = error.__context__ or error
        if not isinstance(cause, OSError):  # from the codec for host names, or the parser of URLs
            raise UsageError(
                f"--serial {address}: {host!a} is not a valid host name. "
                "Give HOST:PORT, or a serial device"
            ) from None
        raise LinkFailed(
            f"{address} cannot be reached: {cause.strerror or cause}. "
            "Check the address, and that its server is running"
        ) from None
    # pyserial leaves Nagle's algorithm on, which holds a short request back for up to 40 ms.
    borrowed_socket = socket.socket(fileno=connection.fileno())
    borrowed_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    borrowed_socket.detach()
    return _SerialLink(address, connection, _TCP_BAUD)


def _open_serial_port(address: str) -> _SerialLink:
    """Open `address`, which is a serial device with an optional ``:baud`` after it."""
    import serial

    path, _, speed = address.rpartition(":")
    if not path or not speed.isdecimal():
        path = address
        speed = str(_DEFAULT_BAUD)
    baud = int(speed)
    if not 0 < baud <= _MAX_BAUD:
        raise UsageError(
            f"--serial {address}: {speed} is not a supported baud rate. "
            "Give a standard one, such as 115200"
        )
    try:
        return _SerialLink(address, serial.Serial(path, baud, timeout=0), baud)
    except (OSError, ValueError) as error:
        reason = getattr(error.__context__, "strerror", None) or error
        if getattr(error, "errno", None) in _DEVICE_FAULTS:
            raise LinkFailed(
                f"{path} cannot be opened: {reason}. Check the port's name and permissions"
            ) from None
        raise UsageError(
            f"--serial {address}: {path} cannot be opened as a serial device: {reason}. Check that "
            "the board is plugged in, that the port is free, and that you have permission to use it"
        ) from None
