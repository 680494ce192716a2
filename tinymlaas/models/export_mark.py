"""Records in a converted model's file that it was compared with its framework.

The mark is text, like that of class names, so it passes a farm of any version, and quantising and
compressing copy it. It leaves out the user's samples, so that they do not change the model's
digest.
"""

from __future__ import annotations

import re

from tinymlaas.contract.module.export_check import NOT_CHECKED, ExportCheck
from tinymlaas.models.tflite.schema import IDENTIFIER

_KEY = b"tinymlaas.export"
_MARKED = re.compile(rb"export compared by tinymlaas with <([ -;=?-~]{1,80})> on (\d{1,9}) inputs;")
_METADATA_FIELD = b"\x72"  # ModelProto.metadata_props; its key is field 1 and its value field 2


def add_mark(model: bytes, framework: str, inputs: int) -> bytes:
    """Mark an ONNX or TFLite `model` as agreeing with `framework` on so many generated `inputs`.

    `framework` is a name and a version, such as ``XGBoost 3.2.0``. Both formats let data follow.
    """
    name = re.sub(r"[^ -;=?-~]", "?", framework)[:48]  # so that each length below takes one byte
    mark = f"export compared by tinymlaas with <{name}> on {inputs} inputs;".encode()
    if model[4:8] == IDENTIFIER:
        return model + mark
    # Protobuf merges an appended field into the message. Each field is a tag, a length, and bytes.
    # The tags 0x0a and 0x12 are those of the key and of the value.
    entry = b"\x0a%c%b\x12%c%b" % (len(_KEY), _KEY, len(mark), mark)
    return b"%b%b%c%b" % (model, _METADATA_FIELD, len(entry), entry)


def find_mark(*models: bytes) -> str:
    """Return the first mark in `models`, for a model that is made from them; empty if none."""
    mark = next(filter(None, map(_MARKED.search, models)), None)
    return mark[0].decode() if mark else ""


def read_check(*models: bytes) -> ExportCheck:
    """Return what the first mark in `models` records, or else that the export was not checked."""
    mark = _MARKED.match(find_mark(*models).encode())
    if mark is None:
        return NOT_CHECKED
    return ExportCheck(checked=True, framework=mark[1].decode(), inputs=int(mark[2]))
