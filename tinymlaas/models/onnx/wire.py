"""Checks the bytes of an ONNX file before protobuf parses them."""

from __future__ import annotations

from functools import cache
from typing import Any

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.model_limits import ModelLimits
from tinymlaas.models.onnx.protobuf_check import (
    BYTES,
    FIXED32,
    FIXED64,
    VARINT,
    Schema,
    WireField,
    WireLimits,
    WireSummary,
    check_wire_format,
)

ROOT = "ModelProto"
_LOCATION = "TensorProto.data_location"
_EXTERNAL = "TensorProto.external_data"
_WATCHED_FIELDS = frozenset((_LOCATION, _EXTERNAL))
# FieldDescriptor.type (descriptor.proto) by encoding; all others are varints.
_FIXED64_TYPES = (1, 6, 16)
_FIXED32_TYPES = (2, 7, 15)
_KINDS = {9: "text", 11: "message", 12: "bytes", 14: "enum"}
# FieldDescriptor.label of a repeated field.
_REPEATED = 3


def check_onnx_wire(data: bytes, limits: ModelLimits) -> WireSummary:
    """Check the bytes of an ONNX model; return the number of messages of each type.

    Refuses: data that is no ``ModelProto`` or exceeds `limits`; tensors with data in another file
    or in segments, wherever they are; training instructions. onnx below 1.21 sets the entries of
    ``external_data`` as attributes of its own objects, whatever their names, so none may get that
    far.

    Raises:
        InvalidModel: says what is wrong.
    """
    wire = WireLimits(limits.fields, limits.packed, limits.depth)
    walked = check_wire_format(data, onnx_schema(), ROOT, wire)
    watched = walked.watched
    counts = walked.messages
    # The location 0 is DEFAULT, which means that the data are in the file.
    if _EXTERNAL in watched or watched.get(_LOCATION, set()) - {0}:
        raise InvalidModel(
            "a tensor keeps its data in another file (external data). Keep both files in one "
            "folder, and give the model's path. To upload them, put both into a ZIP file"
        )
    if counts["Segment"]:
        raise InvalidModel("a tensor is stored in segments: save the model with whole tensors")
    if counts["TrainingInfoProto"]:
        raise InvalidModel("the model holds instructions for training: export it for inference")
    for message, limit, noun in (
        ("NodeProto", limits.nodes, "nodes"),
        ("TensorProto", limits.tensors, "tensors"),
        ("FunctionProto", limits.functions, "functions"),
    ):
        if counts[message] > limit:
            raise InvalidModel(f"the model has more than {limit} {noun}. Use a smaller model")
    return walked


@cache
def onnx_schema() -> Schema:
    """Return the schema of the installed onnx: exactly the fields that it would parse."""
    import onnx

    schema: dict[str, dict[int, WireField]] = {}
    pending = [onnx.ModelProto.DESCRIPTOR]
    while pending:
        message = pending.pop()
        if message.name in schema:
            continue
        schema[message.name] = _fields_by_tag(message)
        pending += [
            descriptor.message_type for descriptor in message.fields if descriptor.message_type
        ]
    return schema


def _fields_by_tag(message: Any) -> dict[int, WireField]:
    """Return the fields of a message's descriptor, by tag."""
    by_tag: dict[int, WireField] = {}
    once: dict[str, int] = {}
    for descriptor in message.fields:
        group = descriptor.containing_oneof.name if descriptor.containing_oneof else descriptor.name
        repeated = _is_repeated(descriptor)
        kind = _KINDS.get(descriptor.type, "scalar")
        wire = _wire_type(descriptor.type, kind)
        by_tag[descriptor.number << 3 | wire] = WireField(
            name=descriptor.name,
            wire=wire,
            kind=kind,
            once=0 if repeated else once.setdefault(group, 1 << len(once)),
            values=frozenset(v.number for v in descriptor.enum_type.values)
            if kind == "enum"
            else frozenset(),
            message=descriptor.message_type.name if kind == "message" else "",
            watched=f"{message.name}.{descriptor.name}" in _WATCHED_FIELDS,
        )
        if repeated and kind == "scalar":  # parsers accept both forms, whichever is declared
            by_tag[descriptor.number << 3 | BYTES] = WireField(descriptor.name, wire, "packed")
    return by_tag


def _is_repeated(field: Any) -> bool:
    """Return whether `field` is a list: protobuf 4 has only ``label``, 7 only ``is_repeated``."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == _REPEATED)


def _wire_type(type_: int, kind: str) -> int:
    if kind in ("text", "message", "bytes"):
        return BYTES
    if type_ in _FIXED64_TYPES:
        return FIXED64
    return FIXED32 if type_ in _FIXED32_TYPES else VARINT
