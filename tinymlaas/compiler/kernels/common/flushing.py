"""Writes the C that flushes tiny floats to zero; ``passes/tiny_values.py`` says where it may."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import float_literal
from tinymlaas.compiler.layers.float32 import TINY

FLUSH_LIBRARY = "nn_flush.h"


def write_flush(address: str, count: int) -> str:
    """Return the C statement that flushes the `count` floats at `address`."""
    return f"nn_flush({address}, {count}u, {float_literal(TINY)});"
