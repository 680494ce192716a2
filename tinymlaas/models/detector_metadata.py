"""Reads the metadata that Ultralytics's exporters write into the file of a YOLO model.

An ONNX file has it in ``metadata_props``. A TFLite file has a ZIP archive at its end, with a
dictionary in Python's or JSON's syntax. Both have the class ``names``. Since YOLOv8, they also
have the ``task``.
"""

from __future__ import annotations

import ast
import io
import json
import zipfile
from contextlib import suppress
from typing import Any, NamedTuple

from tinymlaas.contract.models.classes import MAX_BYTES
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.onnx.graph import parse_onnx

_MAX_MEMBERS = 8  # of the archive, that are read
_TASKS = ("detect", "segment", "pose", "obb")


class YoloMetadata(NamedTuple):
    """The number of a model's class names, or 0, and whether it is known to have no objectness."""

    class_count: int = 0
    lacks_objectness: bool = False


def read_yolo_metadata(data: bytes, model_format: ModelFormat) -> YoloMetadata:
    """Return what the model file `data` says. Metadata in any other form says nothing."""
    is_onnx = model_format is ModelFormat.ONNX
    with suppress(Exception):  # the parsers of ZIP and of Python raise many kinds of error
        entries = _read_properties(data) if is_onnx else _read_appended_archive(data)
        names = entries["names"]
        names = _parse(names) if isinstance(names, str) else names
        if isinstance(names, dict | list):
            return YoloMetadata(len(names), entries.get("task") in _TASKS)
    return YoloMetadata()


def _read_properties(data: bytes) -> dict[str, Any]:
    return {entry.key: entry.value for entry in parse_onnx(data).metadata_props}


def _read_appended_archive(data: bytes) -> dict[str, Any]:
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        for member in archive.infolist()[:_MAX_MEMBERS]:
            with archive.open(member) as file:
                text = file.read(MAX_BYTES).decode(errors="replace")
            if text.startswith("{") and "names" in (entries := _parse(text)):
                return dict(entries)
    return {}


def _parse(text: str) -> Any:
    text = text[:MAX_BYTES]
    try:
        return json.loads(text)
    except ValueError:
        return ast.literal_eval(text)
