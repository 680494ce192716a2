"""Decodes the properties of a message whose headers pika cannot decode as a whole.

The formats are in the AMQP 0-9-1 specification, 4.2.5.5 and 4.2.6.1, with the types of fields from
https://www.rabbitmq.com/amqp-0-9-1-errata#section_3.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Iterator
from typing import Any

_FLAGS_BYTES = 2
_LENGTH = struct.Struct(">I")
# The size of each fixed-size value, by the letter that stands for its type.
_VALUE_BYTES = {
    kind: size
    for kinds, size in {b"V": 0, b"tbB": 1, b"sUu": 2, b"Iif": 4, b"D": 5, b"lLdT": 8}.items()
    for kind in kinds
}
# A long string, a byte array, an array and a table begin with their length.
_TYPES_WITH_LENGTH = b"SxAF"
_log = logging.getLogger(__name__)


def decode_properties(encoded: bytes) -> Any:
    """Decode a message's AMQP properties, leaving out the headers that pika cannot decode."""
    from pika.spec import BasicProperties

    flags = int.from_bytes(encoded[:_FLAGS_BYTES])
    start = _FLAGS_BYTES
    if not flags & BasicProperties.FLAG_HEADERS:
        return BasicProperties().decode(encoded)
    # Skip the two properties that may precede the headers: each is a length byte and a text.
    for earlier in (BasicProperties.FLAG_CONTENT_TYPE, BasicProperties.FLAG_CONTENT_ENCODING):
        start += 1 + encoded[start] if flags & earlier else 0
    end = start + _LENGTH.size + _LENGTH.unpack_from(encoded, start)[0]
    # Let pika decode the other properties, with an empty table in place of the headers.
    properties = BasicProperties().decode(encoded[:start] + _LENGTH.pack(0) + encoded[end:])
    properties.headers = _decode_headers(encoded[start + _LENGTH.size : end])
    return properties


def _decode_headers(table: bytes) -> dict[Any, Any]:
    """Decode each field as a table of its own, and log the names of the first eight that fail."""
    from pika.data import decode_table

    headers = {}
    ignored = []
    for field in _split_fields(table):
        try:
            headers.update(decode_table(_LENGTH.pack(len(field)) + field, 0)[0])
        except Exception:  # from struct, Unicode, datetime or pika itself
            ignored.append(field[1 : 1 + field[0]].decode(errors="replace"))
    _log.warning("headers that cannot be decoded are ignored", extra={"headers": ignored[:8]})
    return headers


def _split_fields(table: bytes) -> Iterator[bytes]:
    """Split an AMQP field table into its entries, each a name with its value.

    The length of an unknown type is unknown, so such an entry takes the rest of the table.
    """
    start = 0
    while start < len(table):
        # An entry is a length byte, the name, a type letter, and the value.
        value_start = start + table[start] + 2
        kind = table[value_start - 1] if value_start <= len(table) else 0
        if kind in _TYPES_WITH_LENGTH:
            end = (
                value_start
                + _LENGTH.size
                + int.from_bytes(table[value_start : value_start + _LENGTH.size])
            )
        else:
            end = value_start + _VALUE_BYTES.get(kind, len(table))
        yield table[start:end]
        start = end
