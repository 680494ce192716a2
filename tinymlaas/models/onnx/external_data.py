"""Puts the weights that an ONNX file keeps in other files ("external data") into the model itself.

It does not use onnx. A client that only sends a model to a farm need not have it installed, and
onnx's own reader has followed such names out of the folder before. The field numbers are from
onnx.proto and never change.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tinymlaas.models.model_limits import DEFAULT_LIMITS

MODEL = "ModelProto"
GRAPH = "GraphProto"
FUNCTION = "FunctionProto"
NODE = "NodeProto"
ATTRIBUTE = "AttributeProto"
TENSOR = "TensorProto"
SPARSE = "SparseTensorProto"
INNER = {
    MODEL: {7: GRAPH, 25: FUNCTION},
    GRAPH: {1: NODE, 5: TENSOR, 15: SPARSE},
    FUNCTION: {7: NODE, 11: ATTRIBUTE},
    NODE: {5: ATTRIBUTE},
    ATTRIBUTE: {5: TENSOR, 6: GRAPH, 10: TENSOR, 11: GRAPH, 22: SPARSE, 23: SPARSE},
    SPARSE: {1: TENSOR, 2: TENSOR},
}
"""By message and field, the messages that may contain a tensor."""
RAW_DATA = 9
EXTERNAL_DATA = 13
DATA_LOCATION = 14
"""Fields of a ``TensorProto``. In an entry of ``external_data`` 1 is the key and 2 the value.
"""

_BYTES = 2  # the wire type of fields with a length
# The key that every external tensor has. A file without these bytes need not be parsed.
_MARK = b"location"
# A decimal offset or length of this many digits fits in 64 bits.
_MAX_DIGITS = 18


@dataclass(frozen=True)
class ExternalRange:
    """Where an ONNX tensor's external data is: a file, an offset and an optional length."""

    name: str
    offset: int = 0
    length: int | None = None


def inline_external_data(data: bytes, read: Callable[[ExternalRange], bytes]) -> bytes:
    """Return the ONNX model `data` with external tensors filled in from `read`.

    Data without such tensors, or that is no ONNX model, is returned unchanged; the inspection
    refuses the latter.
    """
    if _MARK not in data:
        return data
    try:
        parts = _DataInliner(memoryview(data), read).inline_in_message(MODEL, 0, len(data), 0)
    except _UnreadableProtobuf:
        return data
    return data if parts is None else b"".join(parts.content)


class _UnreadableProtobuf(Exception):
    """The bytes are no protobuf, or exceed the limits."""


class _ByteChunks:
    """Byte chunks of a protobuf message, joined once so that nesting does not copy them."""

    def __init__(self) -> None:
        self.content: list[memoryview | bytes] = []
        self.length = 0

    def add(self, *pieces: memoryview | bytes) -> None:
        self.content += pieces
        self.length += sum(map(len, pieces))

    def add_message_field(self, number: int, inner: _ByteChunks) -> None:
        """Append the protobuf message `inner` as the length-delimited field `number`."""
        self.add(_encode_varint(number << 3 | _BYTES), _encode_varint(inner.length))
        self.content += inner.content
        self.length += inner.length


class _DataInliner:
    """Walks the bytes of an ONNX file, and re-encodes the messages that hold external tensors.

    In its methods, `offset` is the current byte offset and `end` that of the message's end.
    """

    def __init__(self, data: memoryview, read: Callable[[ExternalRange], bytes]) -> None:
        self.data = data
        self.read = read
        self.left = DEFAULT_LIMITS.fields  # how many more fields may be read

    def inline_in_message(self, kind: str, offset: int, end: int, depth: int) -> _ByteChunks | None:
        """Return a protobuf message with external tensor data inlined; None if it has none."""
        if depth > DEFAULT_LIMITS.depth:
            raise _UnreadableProtobuf
        if kind == TENSOR:
            return self.inline_in_tensor(offset, end)
        inner = INNER[kind]
        message = _ByteChunks()
        copied_until = offset
        while offset < end:
            start = offset
            number, content, offset = self.read_field(offset, end)
            if number not in inner or content is None:
                continue
            changed = self.inline_in_message(inner[number], content, offset, depth + 1)
            if changed is not None:
                message.add(self.data[copied_until:start])
                message.add_message_field(number, changed)
                copied_until = offset
        if not message.content:
            return None
        message.add(self.data[copied_until:end])
        return message

    def inline_in_tensor(self, offset: int, end: int) -> _ByteChunks | None:
        """Return a TensorProto with its external data as ``raw_data``; None if it has none."""
        tensor = _ByteChunks()
        entries = dict[str, str]()
        external = False
        while offset < end:
            start = offset
            number, content, offset = self.read_field(offset, end)
            if number == DATA_LOCATION and content is None:
                # Skip the field's tag and read its value; 1 is ``EXTERNAL``.
                external = self.read_varint(self.read_varint(start, end)[1], end)[0] == 1
            elif number == EXTERNAL_DATA and content is not None:
                entries |= self.read_key_value(content, offset)
            else:
                tensor.add(self.data[start:offset])
        external_range = _parse_external_range(entries)
        if not external or external_range is None:
            return None
        raw = _ByteChunks()
        raw.add(self.read(external_range))
        tensor.add_message_field(RAW_DATA, raw)
        return tensor

    def read_key_value(self, offset: int, end: int) -> dict[str, str]:
        """Return one entry of ``external_data`` as a dictionary with one item."""
        pair = {1: "", 2: ""}
        while offset < end:
            number, content, offset = self.read_field(offset, end)
            if content is not None:
                pair[number] = bytes(self.data[content:offset]).decode("utf-8", "replace")
        return {pair[1]: pair[2]}

    def read_field(self, offset: int, end: int) -> tuple[int, int | None, int]:
        """Parse the protobuf field at `offset`.

        Return its number, the offset of its content if it is length-delimited, and the offset of
        the next field.
        """
        self.left -= 1
        if self.left < 0:
            raise _UnreadableProtobuf
        tag, offset = self.read_varint(offset, end)
        content = None
        match tag & 7:  # the wire type: varint, 64 bits, with a length, or 32 bits
            case 0:
                offset = self.read_varint(offset, end)[1]
            case 1:
                offset += 8
            case 2:
                length, content = self.read_varint(offset, end)
                offset = content + length
            case 5:
                offset += 4
            case _:
                raise _UnreadableProtobuf
        if offset > end:
            raise _UnreadableProtobuf
        return tag >> 3, content, offset

    def read_varint(self, offset: int, end: int) -> tuple[int, int]:
        """Return the base-128 number at `offset`, of at most 10 bytes, and the offset after it."""
        value = shift = 0
        while offset < end and shift < 70:
            byte = self.data[offset]
            offset += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value, offset
            shift += 7
        raise _UnreadableProtobuf


def _parse_external_range(entries: dict[str, str]) -> ExternalRange | None:
    """Parse an ONNX tensor's ``external_data`` entries; None if they are malformed."""
    numbers = {name: entries.get(name) for name in ("offset", "length")}
    for text in numbers.values():
        if text is not None and not (
            text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS
        ):
            return None
    if not entries.get("location"):
        return None
    length = numbers["length"]
    return ExternalRange(
        entries["location"], int(numbers["offset"] or 0), None if length is None else int(length)
    )


def _encode_varint(value: int) -> bytes:
    varint = bytearray()
    while value >= 0x80:
        varint.append(value & 0x7F | 0x80)
        value >>= 7
    varint.append(value)
    return bytes(varint)
