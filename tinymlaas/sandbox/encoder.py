"""Encodes a job's result as JSON and raw bytes, which `decoder` reads outside the sandbox.

    u32 length of the JSON | JSON {"value": …, "sizes": [n, …]} | the bytes, one after another

It imports neither numpy nor pydantic: a zygote without them starts and forks several times faster.
"""

from __future__ import annotations

import dataclasses
import enum
import json
import struct
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from tinymlaas.contract.codes import Message

LENGTH = struct.Struct("<I")


def encode(value: Any) -> bytes:
    """Encode `value`: None, numbers, text, bytes, enums, sequences, mappings with text keys, numpy
    arrays, dataclasses and pydantic models of these.
    """
    return b"".join(encode_in_pieces(value))


def encode_in_pieces(value: Any) -> list[bytes]:
    """Return what `encode` joins; the bytes in `value`, which may be large, are not copied."""
    parts: list[bytes] = []
    json_value = _to_json_value(value, parts)
    text = json.dumps({"value": json_value, "sizes": [len(part) for part in parts]}).encode()
    return [LENGTH.pack(len(text)), text, *parts]


def _to_json_value(value: Any, parts: list[bytes]) -> Any:  # noqa: PLR0911 - one line a kind
    if isinstance(value, enum.Enum):
        return _to_json_value(value.value, parts)
    if isinstance(value, Message):
        return {"code": value.code, "text": value, "fields": value.fields}
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if isinstance(value, bytes | bytearray):
        parts.append(bytes(value))
        return len(parts) - 1
    np = sys.modules.get("numpy")
    pydantic = sys.modules.get("pydantic")
    if np and isinstance(value, np.generic | np.ndarray):
        array = np.asarray(value)
        parts.append(array.tobytes())
        return [array.dtype.str, list(array.shape), len(parts) - 1]
    if pydantic and isinstance(value, pydantic.BaseModel):
        return value.model_dump_json()  # pydantic can write numbers that JSON has no form for
    if dataclasses.is_dataclass(value):
        fields = dataclasses.fields(value)
        return {field.name: _to_json_value(getattr(value, field.name), parts) for field in fields}
    if isinstance(value, Mapping):
        return {str(key): _to_json_value(member, parts) for key, member in value.items()}
    if isinstance(value, Sequence):
        return [_to_json_value(member, parts) for member in value]
    raise TypeError(f"a {type(value).__name__} cannot come out of a sandbox")
