"""Edits TFLite files: unpacks them into objects, and packs these again."""

from __future__ import annotations

from typing import Any

from tinymlaas.models.tflite.model import open_root, read_appended, read_buffer, read_tflite
from tinymlaas.models.tflite.schema import IDENTIFIER, LAST_INT8_CODE

_ALIGNMENT = 16
"""``force_align`` of a buffer's data in schema.fbs: kernels read numbers in place."""


def unpack(data: bytes) -> Any:
    """Return the ``ModelT`` of a file that `read_tflite` has verified, in its portable form.

    LiteRT also reads data that follows the flatbuffer, and operators whose code is only in the
    newer of its two fields. ai-edge-quantizer writes both, but TFLM and other compilers' readers
    misread them. So the result holds all its data, and each code is in both fields.
    """
    import numpy as np
    from ai_edge_litert import schema_py_generated as schema

    root = open_root(data)
    tree = schema.ModelT.InitFromObj(root)
    for index, buffer in enumerate(tree.buffers or ()):
        if buffer.offset > 1:
            content = read_buffer(data, root.Buffers(index))
            buffer.data = np.frombuffer(content, np.uint8) if content else None
            buffer.offset = buffer.size = 0
    for operator in (op for graph in tree.subgraphs or () for op in graph.operators or ()):
        offset, size = operator.largeCustomOptionsOffset, operator.largeCustomOptionsSize
        if content := read_appended(data, offset, size):
            if operator.customOptions is None:
                operator.customOptions = np.frombuffer(content, np.uint8)
            operator.largeCustomOptionsOffset = operator.largeCustomOptionsSize = 0
    for code in tree.operatorCodes or ():
        if code.builtinCode > code.deprecatedBuiltinCode:
            code.deprecatedBuiltinCode = min(code.builtinCode, LAST_INT8_CODE)
    return tree


def make_portable(data: bytes) -> bytes:
    """Return a checked file in the form that `unpack` describes; unchanged if it has that form."""
    return data if read_tflite(data).portable else pack(unpack(data))


def pack(tree: Any) -> bytes:
    """Serialise a TFLite model object (``ModelT``) to a flatbuffer, deterministically."""
    import flatbuffers  # type: ignore[import-untyped]

    class Aligned(flatbuffers.Builder):  # type: ignore[misc]
        """Adds ``force_align``, which Python's builder lacks."""

        def StartVector(self, size: int, count: int, alignment: int) -> Any:
            aligned = _ALIGNMENT if size == 1 else alignment
            return super().StartVector(size, count, aligned)

    builder = Aligned(1024)
    builder.Finish(tree.Pack(builder), IDENTIFIER)
    return bytes(builder.Output())


def add_buffer(tree: Any, content: bytes) -> int:
    """Add a data buffer with `content` to a TFLite model object; return its index."""
    import numpy as np
    from ai_edge_litert import schema_py_generated as schema

    buffer = schema.BufferT()
    buffer.data = np.frombuffer(content, np.uint8)
    tree.buffers.append(buffer)
    return len(tree.buffers) - 1
