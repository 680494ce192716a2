"""Connects to RabbitMQ."""

from __future__ import annotations

import functools
import random
import re
import struct
from collections.abc import Iterator, Sequence
from typing import Any

from tinymlaas.broker.errors import BrokerError, wrap_errors
from tinymlaas.broker.properties import decode_properties

HEARTBEAT_SECONDS = 10  # the broker closes a connection that is silent for two intervals
DEATH_HEADER = "x-death"  # RabbitMQ adds it to each message that it dead-letters
_DEATH_FIELD = bytes([len(DEATH_HEADER)]) + DEATH_HEADER.encode()
_CONTENT_HEADER = struct.Struct(">4xQ")  # class, weight, and the size of the body
_SOCKET_SECONDS = 10.0
_SMALL_FRAMES = 3  # method, header, and a body of at most 128 KiB
_BLOCKED_SECONDS = 30.0
# In such a URL, the part before the sign would be read as the host (RFC 3986, 3.2). A slash after a
# host or a port starts the virtual host, which may contain an @.
_UNESCAPED_CREDENTIALS = re.compile(r"[a-z]+://[^@/?#]*([?#]|:(?![0-9]*/)[^@/?#]*/)[^@]*@")
# Only before a scheme, as a password may contain these signs.
_URL_SEPARATOR = re.compile(r"[\s,;]+(?=[A-Za-z]+://)")
_HOSTS = re.compile(r"[a-z]+://([^/]*@)?[^/@]*[\s,;][^/@]*(/|$)")


def split_node_urls(text: str) -> list[str]:
    """Return the URLs of a cluster's nodes, which commas, semicolons or spaces separate."""
    return _URL_SEPARATOR.split(text.strip().rstrip(",;"))


def parse_node_urls(text: str, name: str) -> list[Any]:
    """Return pika's connection parameters for each RabbitMQ node whose URL is in `text`."""
    return [parse_url_parameters(url, name) for url in split_node_urls(text)]


def parse_url_parameters(url: str, name: str) -> Any:
    """Return pika's connection parameters for an ``amqp://`` URL. RabbitMQ shows `name`.

    Raises:
        BrokerError: the URL is malformed.
    """
    import pika

    if _UNESCAPED_CREDENTIALS.match(url):
        raise BrokerError(
            "TINYMLAAS_AMQP_URL: write a #, ? or / in the user's name or password as "
            "%23, %3F or %2F"
        )
    if _HOSTS.match(url):
        raise BrokerError(
            "TINYMLAAS_AMQP_URL: write a whole URL for each host, like amqp://…@one,amqp://…@two"
        )
    try:
        if not url.startswith(("amqp://", "amqps://")):
            raise ValueError
        found = pika.URLParameters(url)
    except (ValueError, TypeError, IndexError, AttributeError) as error:
        form = "amqp://user:secret@host:port/%2F"
        raise BrokerError(f"TINYMLAAS_AMQP_URL is not an AMQP URL; write it like {form}") from error
    found.heartbeat = HEARTBEAT_SECONDS
    found.socket_timeout = found.stack_timeout = _SOCKET_SECONDS
    found.blocked_connection_timeout = _BLOCKED_SECONDS
    found.client_properties = {"connection_name": name}
    return found


@functools.cache
def connection_class() -> Any:
    """Return pika's connection, changed to drop each header that it cannot decode.

    Senders can set values that RabbitMQ accepts but pika cannot decode, such as a time in the year
    60,000. Pika would close the connection at each delivery of such a message. Whether a message
    has `DEATH_HEADER` is read from its bytes, so that no such value can hide it.

    It also sends a small message in one piece. Pika sends each of its three frames by itself, and
    each wakes the broker and another thread.
    """
    import pika
    from pika import frame, spec

    class Connection(pika.SelectConnection):  # type: ignore[misc]
        def _output_marshaled_frames(self, frames: Sequence[bytes]) -> None:
            small = len(frames) <= _SMALL_FRAMES
            super()._output_marshaled_frames([b"".join(frames)] if small else frames)

        def _read_frame(self) -> Any:
            end, found = self._decode_frame()
            is_header = isinstance(found, frame.Header)
            if is_header and (count := self._frame_buffer.count(_DEATH_FIELD, 0, end)):
                headers = found.properties.headers or {}
                # Of two fields with one name pika takes the last, which the sender has written.
                record = headers.get(DEATH_HEADER) if count == 1 else None
                found.properties.headers = headers | {DEATH_HEADER: record}
            return end, found

        def _decode_frame(self) -> Any:
            try:
                return super()._read_frame()
            except Exception:  # from struct, Unicode, datetime or pika itself
                kind, channel, size = struct.unpack_from(">BHL", self._frame_buffer)
                if kind != spec.FRAME_HEADER:
                    raise
                start, end = spec.FRAME_HEADER_SIZE, spec.FRAME_HEADER_SIZE + size
                (body,) = _CONTENT_HEADER.unpack_from(self._frame_buffer, start)
                encoded = bytes(self._frame_buffer[start + _CONTENT_HEADER.size : end])
                header = frame.Header(channel, body, decode_properties(encoded))
                return end + spec.FRAME_END_SIZE, header

    return Connection


def connect(url: str, name: str) -> Any:
    """Return a `pika.BlockingConnection` to the first node that answers, for one thread.

    Raises:
        BrokerUnavailable: the broker does not answer.
        BrokerError: it refuses the login, or the URL is malformed.
    """
    import pika

    with wrap_errors("connect"):
        return pika.BlockingConnection(parse_node_urls(url, name), _impl_class=connection_class())


def reconnect_delays(first: float = 0.1, longest: float = 5.0) -> Iterator[float]:
    """Yield the seconds to wait between attempts to reconnect.

    The pauses double up to `longest`. They are randomised, so that many clients do not reconnect at
    the same moment.
    """
    pause = first
    while True:
        yield pause * random.uniform(0.5, 1.0)  # noqa: S311 - no secret
        pause = min(pause * 2, longest)
