"""Exchanges requests and answers with the harness on a board (`harness/harness_uart.c` has the
format).
"""

from __future__ import annotations

import struct
import time
import zlib
from collections.abc import Sequence
from dataclasses import dataclass

from tinymlaas.contract.errors import Failure
from tinymlaas.module.verify.board.links import BoardLink

_REQUEST = b"TMLQ"
_ANSWER = b"TMLA"
# A head has the request's kind, a sequence number, an index (in an answer, a status) and the
# payload's length. The kinds are h (hello), i (init), w (write an input), x (invoke), r (read an
# output) and n (time a batch of inferences).
_REQUEST_HEAD = struct.Struct("<BBHI")
_ANSWER_HEAD = struct.Struct("<BBHI")
_CHECKSUM = struct.Struct("<I")
# The answer to hello: the protocol's version, then the fields of `HarnessInfo`.
_HELLO = struct.Struct("<IIII64s")
# The answer to init and invoke: a status, the low and the high half of a count, and the stack use.
_MEASUREMENT = struct.Struct("<iIII")
_BATCH_TIMING = struct.Struct("<III")  # the fields of `BatchTiming`
_INDEX_MODULUS = 1 << 16  # the index in a request's head has 16 bits
# Statuses of an answer: the request had a wrong checksum, or all inputs must be written again.
_DAMAGED = 1
_INPUTS_DAMAGED = 3
_PROTOCOL_VERSION = 2
_FIRST_RETRY_SECONDS = 1.0
_TRIES = 8  # for a request that arrives damaged
_MIN_BYTES_PER_SECOND = 100  # the slowest answer that is waited for


class BoardFailed(Failure):
    """The board did not answer, or answered that it failed."""


class _InputsDamaged(Exception):
    """An input arrived damaged, and may have overwritten another one."""


@dataclass(frozen=True)
class HarnessInfo:
    """The harness's description of itself; `module` is the SHA-256 of its archive."""

    inputs: int
    outputs: int
    counts_instructions: bool
    module: str


@dataclass(frozen=True)
class CallMeasurement:
    """The status and the elapsed 64-bit counter value of one module call on a board."""

    status: int
    count: int


@dataclass(frozen=True)
class BatchTiming:
    """The board's answer after a batch of inferences.

    `ticks` is the duration of the whole batch on the board's timer, which counts at `timer_hz`.
    `clock_hz` is the frequency of the core. Each field is 0 if the board does not know it.
    """

    ticks: int = 0
    timer_hz: int = 0
    clock_hz: int = 0


@dataclass(frozen=True)
class _Answer:
    sequence: int
    kind: int
    status: int
    payload: bytes


class HarnessClient:
    """A client of the test harness on a board. It only accepts replies with a valid CRC."""

    def __init__(self, link: BoardLink, patience: float) -> None:
        """Talk to the board over `link`, and give up after `patience` seconds of silence."""
        self._link = link
        self._patience = patience
        self._sequence = 0  # the number of the latest request, which its answer repeats
        self._received = b""  # bytes from the board that are not parsed yet

    def read_harness_info(self) -> HarnessInfo:
        """Ask the harness for its description.

        Raises:
            BoardFailed: no answer, or one from another version of the harness.
        """
        version, inputs, outputs, counts, module = _HELLO.unpack(self._ask("h", _HELLO.size))
        if version != _PROTOCOL_VERSION:
            raise BoardFailed(
                f"the harness on {self._link.name} has a different version ({version}): export it "
                "again with 'tinymlaas harness'"
            )
        return HarnessInfo(inputs, outputs, bool(counts), module.decode(errors="replace"))

    def init(self) -> CallMeasurement:
        """Initialise the module; return the cost of an empty measurement.

        Raises:
            BoardFailed: the module refuses.
        """
        measurement = self._request_measurement("i", 0)
        if measurement.status != 0:
            raise BoardFailed(
                f"on {self._link.name} the module's init returned {measurement.status}. Check that "
                "the module was compiled for this board"
            )
        return measurement

    def run(self, number: int, inputs: Sequence[bytes]) -> CallMeasurement:
        """Run one inference on `inputs`, the `number`-th since init.

        Raises:
            BoardFailed: no answer, or the module's invoke returned an error.
        """
        for _ in range(_TRIES):
            self.write_inputs(inputs)
            measurement = self._invoke(number % _INDEX_MODULUS)
            if measurement is not None:
                return measurement
        raise self._damaged_requests_error()

    def write_inputs(self, inputs: Sequence[bytes]) -> None:
        """Send the bytes of every input tensor to the module on the board."""
        for index, data in enumerate(inputs):
            self._ask("w", 0, index, data)

    def time_batch(self, times: int) -> BatchTiming | None:
        """Run `times` inferences in a row, and return their duration on the board's timer.

        The result is None if the board refuses, as an older harness does, or does not answer. The
        request is never sent again, since that would run the inferences a second time.
        """
        sent = self._send(self._encode_request("n", times, b""))
        answer = self._await_answer(ord("n"), _BATCH_TIMING.size, sent, self._patience)
        if answer is None or answer.status != 0:
            return None
        if len(answer.payload) != _BATCH_TIMING.size:  # a harness from before boards had timers
            return BatchTiming()
        return BatchTiming(*_BATCH_TIMING.unpack(answer.payload))

    def read_output(self, index: int, size: int) -> bytes:
        """Fetch the `size` bytes of the output tensor `index` from the board."""
        return self._ask("r", size, index)

    def _invoke(self, run: int) -> CallMeasurement | None:
        """Run the module once, even if the request is repeated; None if an input was damaged."""
        try:
            measurement = self._request_measurement("x", run)
        except _InputsDamaged:
            return None
        if measurement.status != 0:
            raise BoardFailed(
                f"on {self._link.name} the module's invoke returned {measurement.status}. Check "
                "that the module was compiled for this board"
            )
        return measurement

    def _request_measurement(self, kind: str, index: int) -> CallMeasurement:
        status, low_word, high_word, _ = _MEASUREMENT.unpack(
            self._ask(kind, _MEASUREMENT.size, index)
        )
        return CallMeasurement(status, high_word << 32 | low_word)

    def _ask(self, kind: str, size: int, index: int = 0, payload: bytes = b"") -> bytes:
        """Send a request to the board, retrying if it is lost; return the reply's `size` bytes."""
        request = self._encode_request(kind, index, payload)
        damaged_count = 0
        silent_seconds = 0.0
        wait = _FIRST_RETRY_SECONDS
        while damaged_count < _TRIES:
            sent_time = self._send(request)
            answer = self._await_answer(
                ord(kind), size, sent_time, min(wait, self._patience - silent_seconds)
            )
            wait *= 2
            if answer is None:
                silent_seconds += time.monotonic() - sent_time
                if silent_seconds >= self._patience:
                    raise self._no_answer_error(kind)
            elif answer.status == _DAMAGED:
                damaged_count = damaged_count + 1
                silent_seconds = 0.0
            elif answer.status == _INPUTS_DAMAGED:
                raise _InputsDamaged
            elif len(answer.payload) == size:
                return answer.payload
            else:
                raise BoardFailed(
                    f"the harness on {self._link.name} refuses the request '{kind}'. Write the "
                    "harness again with 'tinymlaas harness', and flash it"
                )
        raise self._damaged_requests_error()

    def _encode_request(self, kind: str, index: int, payload: bytes) -> bytes:
        self._sequence = (self._sequence + 1) % 256
        body = _REQUEST_HEAD.pack(ord(kind), self._sequence, index, len(payload)) + payload
        return _REQUEST + body + _CHECKSUM.pack(zlib.crc32(body))

    def _send(self, request: bytes) -> float:
        """Send `request`; return the latest time at which its last byte has left."""
        start_time = time.monotonic()
        self._link.send(request, self._patience)
        return max(time.monotonic(), start_time + len(request) / self._link.speed)

    def _await_answer(self, kind: int, size: int, sent: float, wait: float) -> _Answer | None:
        """Wait for the board's reply, or its report of a damaged request; None on a timeout.

        Wait at most `wait` seconds after the last byte, or after `sent`.
        """
        deadline = sent + wait
        # Arriving bytes extend the deadline, but only this far, since they may be other data.
        final_deadline = deadline + self._patience + size / _MIN_BYTES_PER_SECOND
        while True:
            answer = self._parse_next_answer(size)
            if answer is not None:
                if (answer.kind, answer.sequence) == (kind, self._sequence):
                    return answer
                if answer.status == _DAMAGED:  # the head of a request was damaged
                    return answer
                continue
            data = self._link.receive(deadline - time.monotonic())
            self._received += data
            if data:
                deadline = min(final_deadline, max(deadline, time.monotonic() + wait))
            if time.monotonic() >= deadline:
                return None

    def _parse_next_answer(self, size: int) -> _Answer | None:
        """Return the next complete answer in the received data, and skip everything else."""
        while True:
            start = self._received.find(_ANSWER)
            if start < 0:
                # Keep the last bytes, which may be the beginning of the next "TMLA".
                self._received = self._received[-len(_ANSWER) + 1 :]
                return None
            self._received = self._received[start:]
            body_start = len(_ANSWER)
            if len(self._received) < body_start + _ANSWER_HEAD.size:
                return None
            kind, sequence, status, length = _ANSWER_HEAD.unpack_from(self._received, body_start)
            body_end = body_start + _ANSWER_HEAD.size + length
            if length > max(size, _MEASUREMENT.size):  # too long for this answer
                self._received = self._received[1:]
                continue
            if len(self._received) < body_end + _CHECKSUM.size:
                return None
            (checksum,) = _CHECKSUM.unpack_from(self._received, body_end)
            if checksum != zlib.crc32(self._received[body_start:body_end]):
                self._received = self._received[1:]
                continue
            payload = self._received[body_start + _ANSWER_HEAD.size : body_end]
            self._received = self._received[body_end + _CHECKSUM.size :]
            return _Answer(sequence, kind, status, payload)

    def _no_answer_error(self, kind: str) -> BoardFailed:
        if kind == "h":
            advice = "is the harness flashed and running, and are the port and baud rate correct?"
        elif kind == "x":
            advice = (
                "if an inference takes longer, raise --timeout. Otherwise the module has crashed "
                "there, so check that the board has its core and enough stack, and reset it"
            )
        else:
            advice = "it answered before, so check its cable and power, and reset it"
        return BoardFailed(
            f"no answer from the board at {self._link.name} within {self._patience:g} s: {advice}"
        )

    def _damaged_requests_error(self) -> BoardFailed:
        return BoardFailed(
            f"{_TRIES} requests arrived damaged at {self._link.name}. Are baud rate, parity and "
            "stop bits (8N1) the same at both ends, and does the board lose bytes?"
        )
