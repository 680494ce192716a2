"""Lowers int8 and int16 BATCH_MATMUL, and generates its CMSIS-NN calls."""

from __future__ import annotations

from dataclasses import replace
from math import prod

from tinymlaas.compiler.kernels.common.cmsis_call import dims_structs
from tinymlaas.compiler.kernels.common.code import braces
from tinymlaas.compiler.layers import MoveLayer, Region
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.matmul import integer_matmul_layer
from tinymlaas.compiler.strides import contiguous, merge, permute_axes
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Tensor
from tinymlaas.workers.compilers.cmsis_nn.calls.call import (
    IN_S16,
    OUT_S16,
    Call,
    CallSite,
    in_loops,
    pointer_at,
)

OPERATOR = "BATCH_MATMUL"


def lower_matmul(context: Context) -> None:
    """Lower BATCH_MATMUL. Operands are transposed first, so that both have the depth last.

    The depth is the axis that is summed over. An operand is `turned` if it has that axis first.
    """
    layer = integer_matmul_layer(context)
    operands = [
        _operand(context, position, turned=turned) for position, turned in enumerate(layer.turned)
    ]
    context.add(replace(layer, turned=(False, False)), operands)


def _operand(context: Context, position: int, *, turned: bool) -> Tensor:
    """Return an input, with its last two axes swapped if `turned`."""
    tensor = context.input(position)
    if not turned:
        return tensor
    rank = len(tensor.shape)
    order = (*range(rank - 2), rank - 1, rank - 2)
    shape = permute_axes(tensor.shape, order)
    data = None if tensor.data is None else tensor.data.transpose(order).copy()
    transposed_tensor = context.new_tensor(f"{tensor.name} transposed", shape, context.dtype, data)
    if data is not None:
        return transposed_tensor
    # A computed operand is transposed at run time, by a strided copy from the step's input 0.
    region = Region(0, shape, permute_axes(contiguous(tensor.shape), order), contiguous(shape))
    context.add(
        MoveLayer(prod(shape), context.dtype.itemsize, (region,)), [tensor], [transposed_tensor]
    )
    # Relabel the step just added, so that it is not taken for the multiplication itself.
    step = context.steps.pop()
    context.steps.append(replace(step, origin=f"TRANSPOSE for {step.origin}"))
    return transposed_tensor


def matmul(layer: MatMulLayer, site: CallSite) -> Call:
    """Generate a loop that calls CMSIS-NN's batch matmul kernel for each pair of matrices."""
    # Loop over the batch axes (`outer`), merged where possible. The strides count whole matrices.
    counts, strides = merge(layer.outer, *layer.strides, contiguous(layer.outer))
    shapes = (layer.rows, layer.depth), (layer.columns, layer.depth), (layer.rows, layer.columns)
    is_int16 = layer.dtype is DType.INT16
    pointers = (IN_S16, f"{IN_S16}2", OUT_S16) if is_int16 else ("in", "in2", "out")
    lhs, rhs, out = (
        pointer_at(pointer, tuple(step * prod(shape) for step in steps))
        for pointer, steps, shape in zip(pointers, strides, shapes, strict=True)
    )
    left_zero, right_zero, output_zero = layer.zero_points
    # The two zeros say that neither operand is to be transposed: `lower_matmul` has done that.
    params = braces(
        0, 0, braces(-left_zero, -right_zero, output_zero, braces(*RANGES[layer.dtype]))
    )
    structs = [
        f"static const cmsis_nn_bmm_params params = {params};",
        f"static const cmsis_nn_per_tensor_quant_params quant = {braces(*layer.factor)};",
        *dims_structs(left=(1, 1, *shapes[0]), right=(1, 1, *shapes[1]), output=(1, 1, *shapes[2])),
    ]
    kernel = site.require(f"arm_batch_matmul_s{8 * layer.dtype.itemsize}")
    statement = f"{kernel}(&ctx, &params, &quant, &left, {lhs}, &right, {rhs}, &output, {out});"
    # `site.vectors` says that the target has Helium, Arm's vector extension.
    # With Helium, the int8 kernel needs scratch memory for one int32 sum per column.
    sums_bytes = 4 * layer.columns if site.vectors and not is_int16 else 0
    return Call(in_loops(counts, statement), structs, {"ctx": str(sums_bytes)}, inputs=2)
