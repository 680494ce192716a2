"""Detects a model file's format and checks the whole file, before any library reads it."""

from __future__ import annotations

import re

from tinymlaas.contract.codes import about_file
from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.model_limits import DEFAULT_LIMITS, ModelLimits
from tinymlaas.models.onnx.checks import check_onnx
from tinymlaas.models.onnx.protobuf_check import MalformedProtobuf
from tinymlaas.models.other_files import GIVE_MODEL, guess_file_kind
from tinymlaas.models.tflite.checks import check_tflite
from tinymlaas.models.tflite.schema import IDENTIFIER

_CONVERTER_MARKS = (b"min_runtime_version", b"MLIR Converted.", b"TOCO Converted.")
# Protobuf's libraries write fields in the order of their numbers. So an ONNX file begins with its
# small `ir_version`, and then the tag of one of the fields 2 to 8 of ModelProto.
_ONNX_START = re.compile(rb"\x08[\x01-\x3f]([\x12\x1a\x22\x28\x32\x3a\x42]|\Z)")
_REWRITTEN = (
    "one that a tool has packed or rewritten without the identifier TFL3: give the file that "
    "TensorFlow's converter wrote"
)


def check_format(data: bytes, name: str, limits: ModelLimits = DEFAULT_LIMITS) -> ModelFormat:
    """Return the format of `data` after checking the whole file; `name` is for error messages.

    TFLite files carry an identifier, ONNX files do not. So a file that is neither TFLite nor of
    another known kind is read as ONNX. The file's name does not matter.

    Raises:
        InvalidModel: empty, too large, of another kind, damaged, or using a forbidden feature.
    """
    if not data:
        raise InvalidModel(f"{name}: the file is empty: {GIVE_MODEL}")
    if reason := limits.explain_excess(file_bytes=len(data)):
        raise InvalidModel(about_file(name, reason))
    try:
        if data[4:8] == IDENTIFIER:
            check_tflite(data, limits)
            return ModelFormat.TFLITE
        if name.endswith(".tflite"):
            raise InvalidModel(_wrong_format_message(data, "a TFLite"))
        if guess_file_kind(data):
            raise InvalidModel(_wrong_format_message(data, "an ONNX or TFLite"))
        _check_presumed_onnx(data, limits)
    except InvalidModel as error:
        raise InvalidModel(*(f"{name}: {reason}" for reason in error.reasons)) from error
    return ModelFormat.ONNX


def _check_presumed_onnx(data: bytes, limits: ModelLimits) -> None:
    """Check a file of no known kind as ONNX; it is called damaged only if it begins like that."""
    try:
        check_onnx(data, limits)
    except MalformedProtobuf:
        if _ONNX_START.match(data):
            raise
        raise InvalidModel(_wrong_format_message(data, "an ONNX or TFLite")) from None


def _wrong_format_message(data: bytes, expected_format: str) -> str:
    file_kind = guess_file_kind(data)
    if file_kind is None and any(mark in data for mark in _CONVERTER_MARKS):
        file_kind = _REWRITTEN
    if file_kind is None and _ONNX_START.match(data):
        file_kind = "an ONNX model: let its name end in .onnx"
    if file_kind is None:
        file_kind = f"other binary data, such as firmware or raw weights: {GIVE_MODEL}"
    return f"not {expected_format} model: it looks like {file_kind}"
