"""Sends bytes to and from a board, over a serial device or a TCP connection."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

from tinymlaas.contract.errors import Failure, UsageError

_MAX_PORT = 65535
_DEFAULT_BAUD = 115_200
_TCP_BAUD = 9_600  # the speed of a UART behind a TCP connection is unknown, so assume a slow one
_BITS_PER_BYTE = 10  # for each byte on the line: start bit, 8 data bits, stop bit
_TCP = ("tcp://", "socket://")
_CHUNK_BYTES = 4096
_POLL_SECONDS = 0.002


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


class _DescriptorLink:
    """A link over any file descriptor that `select` can wait for."""

    def __init__(self, name: str, descriptor: int, speed: float) -> None:
        self.name = name
        self.speed = speed
        self._descriptor = descriptor
        self._read: Callable[[int], bytes] = partial(os.read, descriptor)
        self._write: Callable[[bytes], int] = partial(os.write, descriptor)
        self._close: Callable[[], None] = partial(os.close, descriptor)
        os.set_blocking(descriptor, False)

    def send(self, data: bytes, seconds: float) -> None:
        """Send all of `data` to the board; raise `LinkFailed` if it stalls for `seconds`."""
        while data:
            self._wait_to_write(seconds)
            with _wrap_os_errors(self.name), contextlib.suppress(BlockingIOError):
                data = data[self._write(data[:_CHUNK_BYTES]) :]

    def receive(self, seconds: float) -> bytes:
        """Wait up to `seconds` for bytes from the board; return them, or b"" if none came."""
        ready, _, _ = select.select([self._descriptor], [], [], max(0.0, seconds))
        if not ready:
            return b""
        try:
            with _wrap_os_errors(self.name):
                data = self._read(_CHUNK_BYTES)
        except BlockingIOError:  # another process has the device open and was faster
            return b""
        if not data:
            raise LinkFailed(f"{self.name} was closed at the other end")
        return data

    def close(self) -> None:
        """Close the serial device or socket that leads to the board."""
        self._close()

    def _wait_to_write(self, seconds: float) -> None:
        _, ready, _ = select.select([], [self._descriptor], [], max(0.0, seconds))
        if not ready:
            raise LinkFailed(
                f"{self.name} accepts no bytes: is flow control on while the board is not reading?"
            )


class _SocketLink(_DescriptorLink):
    """A link over TCP. On Windows a socket is no file descriptor."""

    def __init__(self, name: str, connection: socket.socket) -> None:
        self.name = name
        self.speed = _TCP_BAUD / _BITS_PER_BYTE
        self._descriptor = connection.fileno()
        self._read = connection.recv
        self._write = connection.send
        self._close = connection.close
        connection.setblocking(False)


class _ComPortLink:
    """A link over a serial port of Windows, which `select` cannot wait for."""

    def __init__(self, name: str, path: str, baud: int) -> None:
        import serial

        self.name = name
        self.speed = baud / _BITS_PER_BYTE
        try:
            self._port = serial.Serial(path, baud)
        except (OSError, ValueError) as error:
            raise UsageError(
                f"--serial {name}: {path} cannot be opened: {error}; is the board plugged in, and "
                "is the port free?"
            ) from None

    def send(self, data: bytes, seconds: float) -> None:
        """Write all of `data` to the Windows serial port; raise `LinkFailed` if it stalls."""
        with _wrap_os_errors(self.name):
            self._port.write_timeout = seconds + len(data) / self.speed
            self._port.write(data)

    def receive(self, seconds: float) -> bytes:
        """Poll the Windows serial port for up to `seconds`; return its bytes, or b"" if none."""
        deadline = time.monotonic() + seconds
        with _wrap_os_errors(self.name):
            while not (waiting := self._port.in_waiting):
                if time.monotonic() >= deadline:
                    return b""
                time.sleep(_POLL_SECONDS)
            return bytes(self._port.read(waiting))

    def close(self) -> None:
        """Close the Windows serial port."""
        self._port.close()


@contextlib.contextmanager
def _wrap_os_errors(name: str) -> Iterator[None]:
    try:
        yield
    except BlockingIOError:
        raise
    except OSError as error:
        raise LinkFailed(f"{name}: {error.strerror or error}") from None


def _open_tcp(address: str) -> _DescriptorLink:
    """Connect to an `address` such as ``tcp://host:port``."""
    host, _, port = address.partition("://")[2].rpartition(":")
    if host.startswith("[") and host.endswith("]"):  # an IPv6 address as in a URL
        host = host[1:-1]
    if not host or not port.isdecimal():
        raise UsageError(
            f"--serial {address}: write host and port after ://, as in tcp://bench:4000"
        )
    if int(port) > _MAX_PORT:  # glibc would take it modulo 65,536, and so reach another server
        raise UsageError(f"--serial {address}: a port is at most {_MAX_PORT}")
    try:
        connection = socket.create_connection((host, int(port)), timeout=10.0)
    except UnicodeError:  # raised by the codec for host names
        raise UsageError(f"--serial {address}: {host!a} is not a valid host name") from None
    except (OSError, OverflowError) as error:
        reason = getattr(error, "strerror", None) or error
        raise LinkFailed(f"{address} cannot be reached: {reason}") from None
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return _SocketLink(address, connection)


def _open_serial_port(address: str) -> _DescriptorLink | _ComPortLink:
    """Open `address`, which is a serial device with an optional ``:baud`` after it."""
    path, _, speed = address.rpartition(":")
    if not path or not speed.isdecimal():
        path = address
        speed = str(_DEFAULT_BAUD)
    if sys.platform == "win32":
        return _ComPortLink(address, path, int(speed) or _DEFAULT_BAUD)
    import termios

    baud = getattr(termios, f"B{speed}", None)
    if baud is None or speed == "0":
        raise UsageError(f"--serial {address}: {speed} is not a supported baud rate")
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK)
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, PermissionError) as error:
        raise UsageError(
            f"--serial {address}: {path} cannot be opened: {error.strerror}; is the board plugged "
            "in, and do you have permission to use the port?"
        ) from None
    except OSError as error:
        raise LinkFailed(f"{path} cannot be opened: {error.strerror}") from None
    try:
        _make_raw(descriptor, baud)
    except termios.error:
        os.close(descriptor)
        raise UsageError(f"--serial {address}: {path} is not a serial device") from None
    return _DescriptorLink(address, descriptor, int(speed) / _BITS_PER_BYTE)


def _make_raw(descriptor: int, baud: int) -> None:
    """Put a serial port in raw mode: 8 data bits, no parity, 1 stop bit, no flow control."""
    import termios

    characters = termios.tcgetattr(descriptor)[6]
    # With VMIN = 0, a read without data would return b"", which looks like a closed connection.
    characters[termios.VMIN] = 1
    characters[termios.VTIME] = 0
    control = termios.CS8 | termios.CREAD | termios.CLOCAL
    # termios lists the input, output, control and local flags, both speeds, and the characters.
    raw = [0, 0, control, 0, baud, baud, characters]
    termios.tcsetattr(descriptor, termios.TCSANOW, raw)
    termios.tcflush(descriptor, termios.TCIOFLUSH)
