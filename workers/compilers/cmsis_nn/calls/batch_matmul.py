"""BATCH_MATMUL of int8 and int16, for which only Arm has kernels: its lowering and its call."""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import prod

import numpy as np

from tinymlaas.compiler.kernels.common.cmsis_call import dims_structs
from tinymlaas.compiler.kernels.common.code import braces
from tinymlaas.compiler.layers import Factor, Layer, MoveLayer, Region
from tinymlaas.compiler.layers.arithmetic import MOST_LEFT, quantize_multiplier
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.convolution_and_dense import MOST_SHIFT
from tinymlaas.compiler.read.tensor_checks import Refusal
from tinymlaas.compiler.strides import Shape, broadcast, contiguous, merge, permuted
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.cmsis_nn.calls.call import IN_S16, OUT_S16, Call, Site, at, looped

OPERATOR = "BATCH_MATMUL"


@dataclass(frozen=True)
class MatMulLayer(Layer):
    """Products of matrices [rows, depth] with transposed ones [columns, depth].

    `strides` count each input's matrices over the output's `outer` axes. `zero_points` are of both
    inputs and the output.
    """

    outer: Shape
    strides: tuple[Shape, Shape]
    rows: int
    columns: int
    depth: int
    zero_points: tuple[int, int, int]
    factor: Factor
    dtype: DType

    @property
    def macs(self) -> int:
        """The products, for a profile."""
        return prod(self.outer) * self.rows * self.columns * self.depth


def lower_matmul(context: Context) -> None:
    """Lower BATCH_MATMUL. Operands are transposed first, so that both have the depth last."""
    context.arity(2)
    options, target = context.options, context.output().shape
    left, right, result = map(context.steps_of, (*map(context.input, (0, 1)), context.output()))
    if min(len(context.input(position).shape) for position in (0, 1)) < 2:
        raise Refusal("its inputs must be matrices")
    first, (*one, rows, depth) = _operand(context, 0, turned=options.adj_x)
    second, (*other, columns, width) = _operand(context, 1, turned=not options.adj_y)
    batch = np.broadcast_shapes(tuple(one), tuple(other))
    context.check_shapes(depth == width and target == (*batch, rows, columns))
    # TFLM multiplies the two scales in float32 (GetQuantizedConvolutionMultipler).
    real = float(left.scale * right.scale) / float(result.scale)
    factor = quantize_multiplier(real, MOST_SHIFT if context.wide else MOST_LEFT)
    strides = broadcast(one, batch), broadcast(other, batch)
    zeros = left.zero_point, right.zero_point, result.zero_point
    layer = MatMulLayer(batch, strides, rows, columns, depth, zeros, factor, context.dtype)
    context.add(layer, (first, second))


def _operand(context: Context, position: int, *, turned: bool) -> tuple[int, Shape]:
    """Return the value and shape of an input, with its last two axes swapped if `turned`."""
    tensor, number = context.input(position), context.operator.inputs[position]
    if not turned:
        return number, tensor.shape
    rank = len(tensor.shape)
    order = (*range(rank - 2), rank - 1, rank - 2)
    shape, values = permuted(tensor.shape, order), context.variables.values
    made = context.temporary(f"{tensor.name} transposed", shape, context.dtype)
    if tensor.data is not None:
        values[made] = replace(values[made], data=tensor.data.transpose(order).copy())
        return made, shape
    region = Region(0, shape, permuted(contiguous(tensor.shape), order), contiguous(shape))
    context.add(MoveLayer(prod(shape), context.dtype.itemsize, (region,)), (number,), (made,))
    step = context.steps.pop()
    context.steps.append(replace(step, origin=f"TRANSPOSE for {step.origin}"))
    return made, shape


def matmul(layer: MatMulLayer, site: Site) -> Call:
    """Return a call for each pair of matrices."""
    counts, strides = merge(layer.outer, *layer.strides, contiguous(layer.outer))
    shapes = (layer.rows, layer.depth), (layer.columns, layer.depth), (layer.rows, layer.columns)
    wide = layer.dtype is DType.INT16
    pointers = (IN_S16, f"{IN_S16}2", OUT_S16) if wide else ("in", "in2", "out")
    one, other, out = (
        at(pointer, tuple(step * prod(shape) for step in steps))
        for pointer, steps, shape in zip(pointers, strides, shapes, strict=True)
    )
    left, right, result = layer.zero_points
    params = braces(0, 0, braces(-left, -right, result, braces(*RANGES[layer.dtype])))
    structs = [
        f"static const cmsis_nn_bmm_params params = {params};",
        f"static const cmsis_nn_per_tensor_quant_params quant = {braces(*layer.factor)};",
        *dims_structs(left=(1, 1, *shapes[0]), right=(1, 1, *shapes[1]), output=(1, 1, *shapes[2])),
    ]
    kernel = f"arm_batch_matmul_s{8 * layer.dtype.itemsize}"
    statement = f"{kernel}(&ctx, &params, &quant, &left, {one}, &right, {other}, &output, {out});"
    sums = 4 * layer.columns * (site.vectors and not wide)
    return Call(looped(counts, statement), structs, {"ctx": str(sums)}, inputs=2)
