"""Slow lines, and names of places that are none."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import threading
import time
import zlib
from collections.abc import Iterator

import pytest

from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.module.verify.board import protocol
from tinymlaas.module.verify.board.links import LinkFailed, open_link
from tinymlaas.module.verify.board.protocol import BoardFailed, HarnessClient


class SlowLine:
    """A board at the end of a line of `speed` bytes a second, in a time of its own.

    The kernel takes what is sent at once, and no time; the board answers when the last byte of a
    request has come to it. The first `lost` requests get no answer.
    """

    name = "a slow line"

    def __init__(self, speed: float, lost: int = 0) -> None:
        self.now, self.idle, self.speed = 0.0, 0.0, speed
        self.asked, self._lost = "", lost
        self._answers: list[tuple[float, bytes]] = []

    def monotonic(self) -> float:
        return self.now

    def send(self, data: bytes, seconds: float) -> None:
        self.idle = max(self.now, self.idle) + len(data) / self.speed
        self.asked += chr(data[4])
        if len(self.asked) > self._lost:
            measured = bytes(16 if self.asked.endswith("x") else 0)
            body = data[4:6] + struct.pack("<HI", 0, len(measured)) + measured
            answer = b"TMLA" + body + struct.pack("<I", zlib.crc32(body))
            self._answers.append((self.idle + len(answer) / self.speed, answer))

    def receive(self, seconds: float) -> bytes:
        until = self.now + max(0.0, seconds)
        if self._answers and self._answers[0][0] <= until:
            due, answer = self._answers.pop(0)
            self.now = max(self.now, due)
            return answer
        self.now = until
        return b""


def board_on(line: SlowLine, monkeypatch: pytest.MonkeyPatch) -> HarnessClient:
    monkeypatch.setattr(protocol, "time", line)
    return HarnessClient(line, patience=10.0)


@pytest.mark.parametrize("size", [3_000, 27_648])
def test_a_long_request_on_a_slow_line_is_sent_once(
    size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = SlowLine(960.0)
    board_on(line, monkeypatch).run(0, [bytes(size)])
    assert line.asked == "wx"


def test_transmission_time_does_not_count_towards_the_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    line = SlowLine(960.0, lost=3)
    board_on(line, monkeypatch).run(0, [bytes(27_648)])
    assert line.asked == "wwwwx"


def test_silent_board_on_a_slow_link_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    line = SlowLine(960.0, lost=99)
    with pytest.raises(BoardFailed, match="no answer from the board at a slow line within 10 s"):
        board_on(line, monkeypatch).run(0, [bytes(3_000)])
    assert line.asked == "wwww"  # waited for 1, 2, 4 and 3 seconds


@contextlib.contextmanager
def terminal(pace: float) -> Iterator[tuple[str, list[int]]]:
    """A serial device from which 1 KiB at most is taken every `pace` seconds; none if 0."""
    ours, theirs = os.openpty()
    ended, taken = threading.Event(), [0]

    def take() -> None:
        while pace and not ended.wait(pace):
            taken[0] += len(os.read(ours, 1024))

    os.set_blocking(ours, True)
    thread = threading.Thread(target=take, daemon=True)
    thread.start()
    try:
        yield os.ttyname(theirs), taken
    finally:
        ended.set()
        if pace:
            os.write(theirs, b"!")  # so that a read that waits returns
        thread.join()
        os.close(theirs)
        os.close(ours)


def test_send_timeout_applies_only_when_the_link_accepts_no_bytes() -> None:
    with terminal(0.05) as (place, taken), open_link(place) as link:
        begun = time.monotonic()
        link.send(bytes(1 << 16), seconds=1.0)
        assert time.monotonic() - begun > 1.0, "this line was too fast to show anything"
        assert taken[0] > 1 << 14
    stuck = pytest.raises(LinkFailed, match="accepts no bytes")
    with terminal(0.0) as (place, _), open_link(place) as link, stuck:
        link.send(bytes(1 << 16), seconds=0.2)


def test_every_byte_passes_a_serial_device_unchanged() -> None:
    board, device = os.openpty()
    data = bytes(range(256))
    with open_link(f"{os.ttyname(device)}:57600") as link:
        assert (link.speed, link.receive(0.01)) == (5760, b"")
        os.write(board, data)
        assert link.receive(10.0) == data
        link.send(data, 10.0)
        assert os.read(board, 1024) == data
        os.close(board)
        with pytest.raises(LinkFailed):
            link.receive(10.0)
    os.close(device)


def test_tcp_link_sends_short_requests_without_delay() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    with server, open_link(f"tcp://127.0.0.1:{server.getsockname()[1]}") as link:
        with socket.socket(fileno=os.dup(link._port.fileno())) as connection:
            assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert link.receive(0.01) == b""


def test_closed_tcp_connection_fails_the_link() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    with server, open_link(f"tcp://127.0.0.1:{server.getsockname()[1]}") as link:
        with server.accept()[0] as board:
            board.sendall(b"last")
        assert link.receive(10.0) == b"last"
        with pytest.raises(LinkFailed, match="disconnected"):
            link.receive(10.0)


def test_a_file_is_no_serial_device(tmp_path) -> None:
    (tmp_path / "file").touch()
    for name in ("file", "missing"):
        refusal = pytest.raises(UsageError, match="cannot be opened as a serial device")
        with refusal, open_link(str(tmp_path / name)):
            pass


@pytest.mark.parametrize("place", ["tcp://..:5", "tcp://" + "x" * 70 + ":5", "tcp://[]:5"])
def test_invalid_tcp_host_name_is_refused(place: str) -> None:
    with pytest.raises(UsageError, match=r"--serial tcp://"), open_link(place):
        pass


def test_port_beyond_the_largest_is_refused() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        place = f"tcp://127.0.0.1:{server.getsockname()[1] + 65536}"
        with pytest.raises(UsageError, match="at most 65535"), open_link(place):
            pass


def test_ipv6_address_is_written_in_brackets() -> None:
    try:
        server = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        unreachable = pytest.raises(Failure, match=r"\[::1\]:1 cannot be reached: (?!Name)")
        with unreachable, open_link("tcp://[::1]:1"):
            pass
        return
    with server, open_link(f"tcp://[::1]:{server.getsockname()[1]}") as link:
        link.send(b"x", 1.0)
        assert server.accept()[0].recv(1) == b"x"
