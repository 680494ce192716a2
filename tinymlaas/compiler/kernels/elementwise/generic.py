"""ADD of int8 as a call of the kernel library."""

from __future__ import annotations

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext


def add_s8(layer: layers.AddLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return `layer` as a call of ``arm_elementwise_add_s8``."""
    offsets = (*(-zero for zero in layer.input_zero_points), layer.output_zero_point)
    first, second, result = map("{}, {}, {}".format, offsets, layer.multipliers, layer.shifts)
    call = (
        f"arm_elementwise_add_s8(in, in2, {first}, {second}, {layer.left_shift}, out, {result}, "
        f"{layer.activation_min}, {layer.activation_max}, {layer.size});"
    )
    source = body_of([call], inputs=2)
    return KernelCode(prefix, source, in_place=True, library=("arm_elementwise_add_s8.c",))
