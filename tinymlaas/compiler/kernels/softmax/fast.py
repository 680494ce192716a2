"""SOFTMAX of int8 by a table: a difference from a row's maximum has only 256 values."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode, library_call
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers import SoftmaxLayer
from tinymlaas.compiler.packers.int8_elements import pack_softmax_table

_MIN_VECTOR_ROW = 4  # elements


def softmax(layer: SoftmaxLayer, function: str, context: KernelContext) -> KernelCode:
    """Return `layer` as a call of ``nn_softmax_by_table``, or of its form for Helium or Xtensa."""
    table = packed_constants(function, pack_softmax_table, layer, context)
    vectors = context.isa.family is Family.MVE and layer.size >= _MIN_VECTOR_ROW
    form = "mve" if vectors else "by_tops" if context.isa.mac16 else "by_table"
    call = f"nn_softmax_{form}(in, {layer.rows}, {layer.size}, {function}_e, out);"
    code = library_call(function, f"nn_softmax_{form}", [call])
    return replace(code, constants=table, in_place=True)
