"""Parses the links of a registration, and reads and writes LwM2M's TLV.

Sources: LwM2M 1.1 core specification, sections 6.2.1 (registration) and 7.4.3 (TLV); RFC 6690.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

Value = bytes | str
"""An LwM2M resource's undecoded value: bytes from a TLV, or plain text."""
Settings = Mapping[int, bool | int | str | bytes]
"""Resources to write, by their numbers."""

_INSTANCE_LINK = re.compile(r"/([0-9]{1,5})/([0-9]{1,5})/?>")
_ROOT_LINK = re.compile(r'</([^<>]{0,120})>[^<]{0,200};\s*rt="?oma\.lwm2m(?![.\w])')
_MAX_OBJECTS = 256
_MAX_TEXT_CHARS = 120
# The types of a TLV item: a resource, a resource with several instances, and an object instance.
_RESOURCE = 3
_MULTIPLE = 2
_OBJECT = 0


class MalformedPayload(ValueError):
    """A client has sent data that violates the specification."""


def parse_object_ids(links: str) -> tuple[int, ...]:
    """Return the objects that have an instance in a registration's links: ``</3/0>`` gives 3."""
    return tuple(
        sorted({int(object_id) for object_id, _ in _INSTANCE_LINK.findall(links)})[:_MAX_OBJECTS]
    )


def parse_instance_ids(links: str, object_id: int) -> set[int]:
    """Return the instances of one object in `links`."""
    return {
        int(instance)
        for link_object, instance in _INSTANCE_LINK.findall(links)
        if int(link_object) == object_id
    }


def parse_alternate_path(links: str) -> str:
    """Return the alternate path under which an LwM2M client serves its objects; usually empty."""
    root_match = _ROOT_LINK.search(links)
    return root_match[1].strip("/") if root_match else ""


def tlv(settings: Settings) -> bytes:
    """Return resources with numbers below 256 as TLV."""
    encoding = b""
    for resource, value in settings.items():
        if isinstance(value, int):
            content = value.to_bytes(1 if value < 1 << 7 else 4, signed=True)
        else:
            content = value.encode() if isinstance(value, str) else value
        # The number of bytes in the length field; `_iter_tlv_items` describes the first byte.
        lengths = 1 if len(content) < 256 else 2
        encoding += bytes([_RESOURCE << 6 | lengths << 3, resource])
        encoding += len(content).to_bytes(lengths) + content
    return encoding


def decode_tlv(data: bytes) -> dict[int, bytes]:
    """Return the resources of one object instance by their numbers, from its TLV.

    If a resource has several instances, the first is returned.

    Raises:
        MalformedPayload: it is no TLV.
    """
    resource_values: dict[int, bytes] = {}
    items = list(_iter_tlv_items(data))
    if items and items[0][0] == _OBJECT:  # some clients wrap the instance
        items = list(_iter_tlv_items(items[0][2]))
    for kind, number, content in items:
        if kind == _MULTIPLE:
            resource_values[number] = next((value for _, _, value in _iter_tlv_items(content)), b"")
        elif kind == _RESOURCE:
            resource_values[number] = content
    return resource_values


def _iter_tlv_items(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield each item's type, id and content.

    In an item's first byte, bits 7 and 6 are the type, and bit 5 marks an id of two bytes. Bits 4
    and 3 count the bytes of the length; if there are none, bits 2 to 0 are the length.
    """
    offset = 0
    while offset < len(data):
        head = data[offset]
        id_bytes = 2 if head & 0x20 else 1
        length_bytes = head >> 3 & 3
        begin = offset + 1 + id_bytes + length_bytes
        if begin > len(data):
            raise MalformedPayload("a TLV is truncated")
        number = int.from_bytes(data[offset + 1 : offset + 1 + id_bytes])
        size = int.from_bytes(data[begin - length_bytes : begin]) if length_bytes else head & 7
        if begin + size > len(data):
            raise MalformedPayload("a TLV is truncated")
        yield head >> 6, number, data[begin : begin + size]
        offset = begin + size


def to_text(value: Value | None) -> str:
    """Decode an LwM2M string resource, truncating it and replacing unprintable characters."""
    text = value.decode(errors="replace") if isinstance(value, bytes) else value or ""
    text = text.rstrip("\0")[:_MAX_TEXT_CHARS]
    return "".join(
        character if character.isprintable() else "\N{REPLACEMENT CHARACTER}" for character in text
    )


def to_int(value: Value | None) -> int:
    """Decode an LwM2M integer resource; return 0 if it is missing or malformed."""
    if isinstance(value, bytes):
        return int.from_bytes(value, signed=True) if len(value) <= 8 else 0
    return int(value) if value and re.fullmatch(r"\s*-?[0-9]{1,18}\s*", value, re.ASCII) else 0
