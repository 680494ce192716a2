"""Adapts pika's connection. It overrides private methods, which pika 1.3 and 1.4 have."""

from __future__ import annotations

import contextlib
import functools
import struct
from collections.abc import Iterator, Sequence
from typing import Any

from tinymlaas.broker.properties import decode_properties

DEATH_HEADER = "x-death"  # RabbitMQ adds it to each message that it dead-letters
# That name as AMQP encodes it in a table: a length byte, then the text.
_DEATH_FIELD = bytes([len(DEATH_HEADER)]) + DEATH_HEADER.encode()
_CONTENT_HEADER = struct.Struct(">4xQ")  # class, weight, and the size of the body
_SMALL_FRAMES = 3  # method, header, and a body of at most 128 KiB


class LoginFailed(Exception):
    """A connection ended before the login was complete.

    Attributes:
        reason: The exception that ended it.
        greeted: Whether the server had already answered in AMQP.
    """

    def __init__(self, reason: BaseException, *, greeted: bool = False) -> None:
        super().__init__(reason)
        self.reason = reason
        self.greeted = greeted


@functools.cache
def connection_class() -> Any:
    """Return pika's connection, changed to drop each header that it cannot decode.

    Senders can set values that RabbitMQ accepts but pika cannot decode, such as a time in the year
    60,000. Pika would close the connection at each delivery of such a message. Whether a message
    has `DEATH_HEADER` is read from its bytes, so that no such value can hide it.

    It also sends a small message in one piece. Pika sends each of its three frames by itself, and
    each wakes the broker and another thread.

    A login that fails ends with `LoginFailed`, where pika would guess a cause.
    """
    import pika
    from pika import frame, spec

    class Connection(pika.SelectConnection):  # type: ignore[misc]
        channel_frames = 0  # received; heartbeats are on no channel
        _socket_error: BaseException | None = None
        # The frames that are held back during `write_together`; None at other times.
        _collected: list[bytes] | None = None

        @contextlib.contextmanager
        def write_together(self) -> Iterator[None]:
            """Send all frames of a ``with`` block in one piece."""
            frames: list[bytes] = []
            self._collected = frames
            try:
                yield
            finally:
                self._collected = None
                if frames:
                    super()._output_marshaled_frames([b"".join(frames)])

        def abort(self, reason: str) -> None:
            """End an open connection without waiting for the node."""
            self._terminate_stream(pika.exceptions.AMQPConnectionError(reason))

        def finish_closing(self) -> None:
            """End a connection that is closing, as if the node had agreed."""
            self._terminate_stream(None)

        def _proto_connection_lost(self, error: BaseException | None) -> None:
            self._socket_error = error
            super()._proto_connection_lost(error)

        def _on_stream_terminated(self, error: BaseException | None) -> None:
            if not self._opened:
                greeted = self.server_properties is not None
                error = LoginFailed(self._socket_error or error or self._error, greeted=greeted)
            super()._on_stream_terminated(error)

        def _output_marshaled_frames(self, frames: Sequence[bytes]) -> None:
            if self._collected is not None:
                self._collected += frames
                return
            small = len(frames) <= _SMALL_FRAMES
            super()._output_marshaled_frames([b"".join(frames)] if small else frames)

        def _read_frame(self) -> Any:
            """Return the next frame's length and the frame, with `DEATH_HEADER` made reliable."""
            end, decoded_frame = self._decode_frame()
            if getattr(decoded_frame, "channel_number", 0) > 0:
                self.channel_frames += 1
            is_header = isinstance(decoded_frame, frame.Header)
            if is_header and (count := self._frame_buffer.count(_DEATH_FIELD, 0, end)):
                headers = decoded_frame.properties.headers or {}
                # Of two fields with one name pika takes the last, which the sender has written.
                record = headers.get(DEATH_HEADER) if count == 1 else None
                decoded_frame.properties.headers = headers | {DEATH_HEADER: record}
            return end, decoded_frame

        def _decode_frame(self) -> Any:
            """Decode the next frame with pika, or by `decode_properties` if its headers fail."""
            try:
                return super()._read_frame()
            except Exception:  # from struct, Unicode, datetime or pika itself
                # Every frame begins with its type, its channel and the size of its payload.
                kind, channel, size = struct.unpack_from(">BHL", self._frame_buffer)
                if kind != spec.FRAME_HEADER:
                    raise
                start, end = spec.FRAME_HEADER_SIZE, spec.FRAME_HEADER_SIZE + size
                (body_size,) = _CONTENT_HEADER.unpack_from(self._frame_buffer, start)
                encoded = bytes(self._frame_buffer[start + _CONTENT_HEADER.size : end])
                header = frame.Header(channel, body_size, decode_properties(encoded))
                return end + spec.FRAME_END_SIZE, header

    return Connection
