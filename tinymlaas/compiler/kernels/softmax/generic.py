"""SOFTMAX of int8 and int16 as calls of the kernel library."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.code import KernelCode, library_call
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import INT16_IN_AND_OUT
from tinymlaas.compiler.layers.lookup_tables_s16 import exponential, reciprocal


def softmax_s8(layer: layers.SoftmaxLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return `layer` as a call of ``arm_softmax_s8``."""
    numbers = f"{layer.rows}, {layer.size}, {layer.multiplier}, {layer.shift}, {layer.diff_min}"
    code = library_call(prefix, "arm_softmax_s8", [f"arm_softmax_s8(in, {numbers}, out);"])
    return replace(code, in_place=True)


def softmax_s16(layer: layers.SoftmaxS16Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return `layer` as a call of ``nn_softmax_s16``."""
    numbers = f"{layer.rows}, {layer.size}, {layer.multiplier}, {layer.shift}"
    body = [f"nn_softmax_s16({numbers}, {prefix}_e, {prefix}_r, {INT16_IN_AND_OUT});"]
    code = library_call(prefix, "nn_softmax_s16", body, e=exponential(), r=reciprocal())
    return replace(code, in_place=True)
