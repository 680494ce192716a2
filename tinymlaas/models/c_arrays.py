"""Reads a TFLite model from a C array, as ``xxd -i`` writes it and firmware projects keep it."""

from __future__ import annotations

import re

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.text import decode_text, extract_ascii

# A directive, comment or word, and no control character that a binary file would have.
_SOURCE_START = re.compile(rb"\s*+[#/A-Za-z_][^\x01-\x08\x0e-\x1a]{63}")
_SIGNATURE_BYTES = 4096
# Strings are matched so that "//" inside one starts no comment.
_STRING_OR_COMMENT = re.compile(rb'"[^"\n]*+"|//[^\n]*+|/\*.*?(?:\*/|\Z)', re.DOTALL)
_INITIALISER = re.compile(rb"\{([^{}]*+)(\}?)")
_ELEMENT = re.compile(rb"[^,\s]++")
# A TFLite file begins with a 4-byte offset and its 4-byte identifier.
_HEADER_BYTES = 8


def may_hold_c_array(data: bytes) -> bool:
    """Return whether `data` looks like C source with an array, without parsing it."""
    return bool(_SOURCE_START.match(extract_ascii(data[:_SIGNATURE_BYTES]))) and b"{" in data


def extract_tflite(data: bytes, name: str) -> bytes | None:
    """Return the TFLite model in the C or C++ source `data`; None if it is no such file.

    Raises:
        InvalidModel: the array is damaged, or there are several models.
    """
    if not may_hold_c_array(data):
        return None
    # PowerShell writes the output of `xxd -i model.tflite > model.h` as UTF-16. Without its mark,
    # the array's ASCII is what remains once the zeros are dropped.
    text = decode_text(data, any_bytes=True).replace("\0", "")
    source = _STRING_OR_COMMENT.sub(b" ", text.encode())
    arrays = [
        initialiser
        for initialiser in _INITIALISER.finditer(source)
        if _begins_a_model(initialiser[1])
    ]
    if not arrays:
        return None
    if len(arrays) > 1:
        raise InvalidModel(
            f"{name}: has {len(arrays)} C arrays of TFLite models: copy one into a file of its own"
        )
    elements, closed = arrays[0].groups()
    if not closed:
        raise InvalidModel(
            f"{name}: the C array of its TFLite model has no end: it is truncated. "
            "Give the whole array, or the .tflite file"
        )
    try:
        return bytes(_parse_byte(literal[0]) for literal in _ELEMENT.finditer(elements))
    except ValueError as error:
        raise InvalidModel(
            f"{name}: the C array of its TFLite model holds {error}. "
            "Give the whole array, or the .tflite file"
        ) from None


def _begins_a_model(elements: bytes) -> bool:
    from tinymlaas.models.tflite.schema import IDENTIFIER  # slow, and most models are not C

    first = zip(range(_HEADER_BYTES), _ELEMENT.finditer(elements), strict=False)
    try:
        return bytes(_parse_byte(literal[0]) for _, literal in first)[4:] == IDENTIFIER
    except ValueError:
        return False


def _parse_byte(literal: bytes) -> int:
    """Return the byte that a hexadecimal or decimal C literal stands for, also a negative one."""
    try:
        value = int(literal.rstrip(b"uU"), 0)
    except ValueError:
        value = None
    if value is None or not -128 <= value <= 255:
        raise ValueError(f"{literal[:20].decode('latin-1')!a}, which is not a byte")
    return value & 0xFF
