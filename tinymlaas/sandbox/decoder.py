"""Decodes the result of a sandbox job into the type that the caller expects.

Loading a pickle can run any code, so none ever leaves the sandbox. Python's own parser reads the
JSON. The type that the *outside* names then decides how to interpret it, so the inside cannot
choose.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import json
import math
import re
import struct
import types
import typing
from collections.abc import Mapping, Sequence
from typing import Any, Union

import numpy as np
from pydantic import BaseModel, ValidationError

from tinymlaas.contract.coded_model import CodeEntry
from tinymlaas.sandbox.encoder import LENGTH

_MAX_JSON_BYTES = 8 << 20  # parsed, it takes up to thirty times as much memory
_MAX_PARTS = 65536
_FAULTS = (
    ValueError,
    KeyError,
    TypeError,
    IndexError,
    OverflowError,
    RecursionError,
    struct.error,
)
# Bool, integers and floats of known size, never objects. numpy evaluates other names.
_DTYPE = re.compile(r"\|b1|[<>|=]?[iuf][1248]|[<>=]?f16")
_MAX_ARRAY_RANK = 32


class Malformed(Exception):
    """The result that a sandbox job sent back does not have the expected type."""


def decode(kind: Any, data: bytes | memoryview) -> Any:
    """Decode the bytes that a sandbox job sent back as a value of type `kind`.

    Raises:
        Malformed: `data` has another type.
    """
    try:
        # `data` is the JSON's length, the JSON, and then the binary parts whose sizes it lists.
        (length,) = LENGTH.unpack_from(data)
        if length > _MAX_JSON_BYTES:
            raise Malformed("its JSON is too long to decode safely")
        document = json.loads(bytes(data[LENGTH.size : LENGTH.size + length]))
        value = document["value"]
        sizes = document["sizes"]
        return _convert(kind, value, _Blobs(memoryview(data), LENGTH.size + length, sizes))
    except Malformed:
        raise
    except _FAULTS as error:
        raise Malformed(str(error)[:200] or type(error).__name__) from None


class _Blobs:
    """The binary blobs that follow the JSON in a sandbox job's result; each can be read once."""

    def __init__(self, data: memoryview, start: int, sizes: list[int]) -> None:
        if not isinstance(sizes, list) or len(sizes) > _MAX_PARTS:
            raise Malformed("the job's result has too many parts of binary data")
        self._data = data
        self._places = {}
        for index, size in enumerate(sizes):
            if type(size) is not int or size < 0:
                raise Malformed("the job's result has a binary part without a size")
            self._places[index] = (start, start + size)
            start += size
        if start != len(data):
            raise Malformed("the result's binary parts do not have the declared length")

    def take(self, index: Any) -> memoryview:
        if type(index) is not int or index not in self._places:
            raise Malformed("the job's result refers to a binary part that does not exist")
        start, end = self._places.pop(index)
        return self._data[start:end]


def _convert(kind: Any, value: Any, parts: _Blobs) -> Any:  # noqa: PLR0911, PLR0912 - a line a kind
    """Convert the JSON `value` from a sandbox job to the Python type `kind`, validating it."""
    origin = typing.get_origin(kind)
    if type(origin or kind).__name__ == "TypeAliasType":  # as NDArray is from numpy 2.5 on
        return _convert((origin or kind).__value__, value, parts)
    if origin is typing.Annotated:
        return _convert(typing.get_args(kind)[0], value, parts)
    if origin in (Union, types.UnionType):
        return _decode_optional(typing.get_args(kind), value, parts)
    if kind is np.ndarray or origin is np.ndarray:
        return _decode_array(value, parts)
    if kind is bytes:
        return bytes(parts.take(value))
    if origin is not None:
        return _decode_collection(origin, typing.get_args(kind), value, parts)
    if kind is None or kind is types.NoneType:
        return _check_type(types.NoneType, value)
    if kind is float:
        return float(_check_type((int, float), value))
    if kind is str:
        return _decode_text(value)
    if kind in (bool, int):
        return _check_type(kind, value)
    if issubclass(kind, enum.Enum):
        return kind(value)
    if issubclass(kind, BaseModel):
        return _decode_pydantic_model(kind, value)
    if dataclasses.is_dataclass(kind):
        return _decode_dataclass(kind, value, parts)
    raise TypeError(f"a result of type {kind} cannot come out of a sandbox")


def _check_type(kind: Any, value: Any) -> Any:
    kinds = kind if isinstance(kind, tuple) else (kind,)
    if type(value) not in kinds:
        raise Malformed(f"the result has a {type(value).__name__} in place of {kinds[0].__name__}")
    return value


def _decode_text(value: Any) -> str:
    """Decode a string. A message that has a code arrives as the fields of a `CodeEntry`."""
    if type(value) is dict:
        entry: CodeEntry = _decode_pydantic_model(CodeEntry, json.dumps(value))
        return entry.to_message()
    text: str = _check_type(str, value)
    text.encode()  # raises ValueError for a lone surrogate, which could not be printed
    return text


def _decode_optional(kinds: tuple[Any, ...], value: Any, parts: _Blobs) -> Any:
    """Decode a value of a union type. Only ``X | None`` is unambiguous, so only that is allowed."""
    value_kinds = [kind for kind in kinds if kind is not types.NoneType]
    if len(value_kinds) != 1:
        raise TypeError("the only union type that a sandbox job can return is X | None")
    return None if value is None else _convert(value_kinds[0], value, parts)


def _decode_collection(origin: Any, inner: tuple[Any, ...], value: Any, parts: _Blobs) -> Any:
    """Decode a mapping, list or tuple of the generic type `origin`, with the arguments `inner`."""
    if issubclass(origin, Mapping):
        _check_type(dict, value)
        return {
            _check_type(str, key): _convert(inner[1], member, parts)
            for key, member in value.items()
        }
    if not issubclass(origin, Sequence):
        raise TypeError(f"a result of type {origin} cannot come out of a sandbox")
    _check_type(list, value)
    if origin is not tuple:
        return [_convert(inner[0], member, parts) for member in value]
    if len(inner) == 2 and inner[1] is Ellipsis:
        return tuple(_convert(inner[0], member, parts) for member in value)
    if len(inner) != len(value):
        raise Malformed(f"a tuple in the result has {len(value)} values in place of {len(inner)}")
    return tuple(
        _convert(member_kind, member, parts)
        for member_kind, member in zip(inner, value, strict=True)
    )


def _decode_array(value: Any, parts: _Blobs) -> Any:
    """Decode an array from [name of its dtype, shape, index of the binary part with its data]."""
    name, shape, index = _check_type(list, value)
    if not _DTYPE.fullmatch(_check_type(str, name)):
        raise Malformed("the result has an array of something other than numbers")
    dtype = np.dtype(name)
    if len(shape) > _MAX_ARRAY_RANK or any(type(n) is not int or n < 0 for n in shape):
        raise Malformed("the result has an array with an invalid shape")
    data = parts.take(index)
    if math.prod(shape) * dtype.itemsize != len(data):
        raise Malformed("the result has an array whose length does not match its shape")
    return np.frombuffer(bytearray(data), dtype).reshape(shape)  # one copy, which is writable


def _decode_pydantic_model(kind: Any, value: Any) -> Any:
    try:
        return kind.model_validate_json(_check_type(str, value))
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        field_path = ".".join(str(part) for part in first["loc"])
        raise Malformed(f"{kind.__name__}: {field_path}: {first['msg']}"[:200]) from None


@functools.cache
def _type_hints(kind: Any) -> dict[str, Any]:
    return typing.get_type_hints(kind)


def _decode_dataclass(kind: Any, value: Any, parts: _Blobs) -> Any:
    hints = _type_hints(kind)
    names = [field.name for field in dataclasses.fields(kind) if field.init]
    if sorted(_check_type(dict, value)) != sorted(names):
        raise Malformed(f"the result's fields are not those of a {kind.__name__}")
    return kind(**{name: _convert(hints[name], value[name], parts) for name in names})
