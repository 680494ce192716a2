"""Checks data in protobuf's wire format against a schema, before any protobuf library parses it.

Written from https://protobuf.dev/programming-guides/encoding/. A library makes an object for every
field, follows any depth of nesting, merges repeated fields and keeps unknown ones. This check makes
no objects. It refuses data that is too deep or too large, or has unknown, ambiguous or overlong
fields. So all later parsers read the same thing in bounded memory.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from tinymlaas.contract.errors import InvalidModel

# Protobuf's wire types.
VARINT = 0
FIXED64 = 1
BYTES = 2
FIXED32 = 5
_WIDTHS = {FIXED64: 8, FIXED32: 4}
_MAX_VARINT_BYTES = 10
_TAG_BITS = 32
_VALUE_BITS = 64
_CONTINUATION_BYTES = bytes(range(0x80, 0x100))  # all bytes of a varint but its last
_TOO_LONG = re.compile(rb"[\x80-\xff]{10}")


class MalformedProtobuf(InvalidModel):
    """The data is no message of the schema. It may be damaged, or a file of another kind."""


@dataclass(frozen=True)
class WireField:
    """The schema of one protobuf field.

    `wire` is its wire type. `kind` is ``scalar``, ``enum``, ``bytes``, ``text``, ``message`` or
    ``packed`` (many scalars of `wire` in one field).

    `once` is a bit for fields that may occur once in a message; members of a oneof share a bit, and
    it is 0 if the field may repeat. `values` are those of an enum, and `message` is the type of a
    submessage. The values of `watched` fields are returned to the caller, None for a message.
    """

    name: str
    wire: int
    kind: str
    once: int = 0
    values: frozenset[int] = frozenset()
    message: str = ""
    watched: bool = False


Schema = Mapping[str, Mapping[int, WireField]]
"""Protobuf fields by message name and tag (field number × 8 + wire type, as encoded)."""


@dataclass(frozen=True)
class WireLimits:
    """Limits on a protobuf file: total `fields`, `packed` varints, and nesting `depth`."""

    fields: int
    packed: int
    depth: int


@dataclass
class WireSummary:
    """What a protobuf check found: message counts by type, and watched fields' values."""

    messages: Counter[str] = field(default_factory=Counter)
    watched: dict[str, set[object]] = field(default_factory=dict)


def check_wire_format(data: bytes, schema: Schema, root: str, limits: WireLimits) -> WireSummary:
    """Validate `data` as a protobuf message of type `root`, without parsing it to objects.

    Raises:
        InvalidModel: it is no such message; it has fields that `schema` lacks, or a single field
            twice; text that is not UTF-8 or contains NUL; or it exceeds `limits`.
    """
    return _WireChecker(data, schema, limits).walk(root)


class _WireChecker:
    """Walks the bytes of one file.

    In its methods, `name` is the type of the current message, and `offset` a byte offset. `end` is
    the offset at which the message ends, and `after` that at which the field ends.
    """

    def __init__(self, data: bytes, schema: Schema, limits: WireLimits) -> None:
        self.data = data
        self.schema = schema
        self.limits = limits
        # How many more packed varints the file may have.
        self.packed = limits.packed
        self.walked = WireSummary()

    def walk(self, root: str) -> WireSummary:
        """Check every field, with a stack in place of recursion.

        `seen_once` has the `WireField.once` bits of the fields seen in the current message. `outer`
        saves the name, fields, end and those bits of each enclosing message.
        """
        counts = self.walked.messages
        name = root
        fields = self.schema[root]
        end = len(self.data)
        seen_once = 0
        offset = 0
        outer: list[tuple[str, Mapping[int, WireField], int, int]] = []
        counts[root] += 1
        fields_left = self.limits.fields
        while True:
            if offset == end:
                if not outer:
                    return self.walked
                name, fields, end, seen_once = outer.pop()
                continue
            fields_left -= 1
            if fields_left < 0:
                raise InvalidModel(
                    f"the file has more than {self.limits.fields} fields, the limit for a model. "
                    "Use a smaller model"
                )
            start = offset
            tag, offset = self.read_varint(offset, end, _TAG_BITS)
            wire_field = fields.get(tag)
            if wire_field is None:
                raise self.unknown_field_error(name, tag, start)
            if seen_once & wire_field.once:
                raise _error(f"field {wire_field.name} of {name} appears twice", start)
            seen_once |= wire_field.once
            if wire_field.kind == "message":
                content_end, offset = self.read_content_bounds(offset, end)
                if len(outer) >= self.limits.depth:
                    raise InvalidModel(
                        f"the file's protobuf messages are nested more than {self.limits.depth} "
                        "deep, which is the limit. Export the model with fewer loops or branches "
                        "inside each other"
                    )
                outer.append((name, fields, end, seen_once))
                if wire_field.watched:
                    self.record_watched_value(name, wire_field, None)
                name = wire_field.message
                fields = self.schema[wire_field.message]
                end = content_end
                seen_once = 0
                counts[name] += 1
            else:
                offset = self.check_leaf_field(wire_field, name, offset, end)

    def check_leaf_field(self, wire_field: WireField, name: str, offset: int, end: int) -> int:
        """Validate one protobuf field that is no submessage; return the next field's offset."""
        value: object
        if wire_field.kind in ("scalar", "enum"):
            if wire_field.wire == VARINT:
                value, after = self.read_varint(offset, end, _VALUE_BITS)
            else:
                value = None
                after = offset + _WIDTHS[wire_field.wire]
            if after > end:
                raise _error(f"field {wire_field.name} of {name} is truncated", offset)
            if wire_field.kind == "enum" and value not in wire_field.values:
                raise _error(
                    f"field {wire_field.name} of {name} is {value}, which is unknown", offset
                )
        else:
            after, offset = self.read_content_bounds(offset, end)
            value = self.check_field_content(wire_field, name, offset, after)
        if wire_field.watched:
            self.record_watched_value(name, wire_field, value)
        return after

    def record_watched_value(self, name: str, wire_field: WireField, value: object) -> None:
        self.walked.watched.setdefault(f"{name}.{wire_field.name}", set()).add(value)

    def check_field_content(
        self, wire_field: WireField, name: str, offset: int, after: int
    ) -> object:
        """Check a length-delimited field that is no message; return its text, if it is text."""
        field_label = f"field {wire_field.name} of {name}"
        if wire_field.kind == "packed":
            self.check_packed_elements(wire_field, field_label, offset, after)
        if wire_field.kind != "text":
            return None
        try:
            text = self.data[offset:after].decode("utf-8")
        except UnicodeDecodeError:
            raise _error(f"{field_label} is not UTF-8 text", offset) from None
        if "\0" in text:
            raise _error(f"{field_label} holds a NUL", offset)
        return text

    def check_packed_elements(
        self, wire_field: WireField, field_label: str, offset: int, after: int
    ) -> None:
        """Check that a packed field holds only whole numbers, and count its varints."""
        if wire_field.wire != VARINT:
            if (after - offset) % _WIDTHS[wire_field.wire]:
                raise _error(f"{field_label} is truncated", offset)
            return
        content = self.data[offset:after]
        if content and content[-1] >= 0x80:
            raise _error(f"{field_label} is truncated", offset)
        if _TOO_LONG.search(content):
            raise _error(f"{field_label} holds an unterminated number", offset)
        # Each varint has one byte that is no continuation byte, so this counts them.
        self.packed -= len(content.translate(None, _CONTINUATION_BYTES))
        if self.packed < 0:
            raise InvalidModel(
                f"the file has more than {self.limits.packed} integers in lists such as "
                "int64_data, which is the limit: save its tensors as raw data, as "
                "onnx.numpy_helper.from_array does"
            )

    def read_content_bounds(self, offset: int, end: int) -> tuple[int, int]:
        """Return the end and the start of the content of the length-delimited field at `offset`."""
        length, start = self.read_varint(offset, end, _TAG_BITS)
        if start + length > end:
            raise _error("a field reaches beyond its message", offset)
        return start + length, start

    def read_varint(self, offset: int, end: int, bits: int) -> tuple[int, int]:
        """Return the varint at `offset`, which must fit in `bits`, and the offset after it."""
        data = self.data
        value = 0
        shift = 0
        while offset < end and shift < 7 * _MAX_VARINT_BYTES:
            byte = data[offset]
            offset += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                if value >> bits:
                    raise _error("a number is too large", offset)
                return value, offset
            shift += 7
        raise _error("a number is truncated or unterminated", offset)

    def unknown_field_error(self, name: str, tag: int, offset: int) -> InvalidModel:
        number = tag >> 3
        wire = tag & 7
        if any(schema_tag >> 3 == number for schema_tag in self.schema[name]):
            return _error(f"field {number} of {name} has wire type {wire}", offset)
        return MalformedProtobuf(
            f"field {number} of {name} at byte {offset} is unknown: the file is damaged, or uses a "
            "newer version of its format. Export it for an older version"
        )


def _error(problem: str, offset: int) -> InvalidModel:
    return MalformedProtobuf(
        f"damaged or truncated protobuf: {problem} at byte {offset}; copy or export the model again"
    )
