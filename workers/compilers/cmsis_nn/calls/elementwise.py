"""Generates CMSIS-NN calls for element-wise add, multiply, minimum, maximum and activations."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import dims_structs
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.strides import contiguous, merge
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.cmsis_nn.calls.call import (
    IN_S16,
    OUT_S16,
    Call,
    CallSite,
    NoKernel,
    in_loops,
    pointer_at,
)

_ONE = (1 << 30, 1)  # the factor 1.0 as a multiplier and a shift: 2^30 / 2^31 × 2^1
_MAX_RELU_ELEMENTS = 65_535  # Arm's ReLU kernels take their size as a 16-bit number


def add(layer: layers.AddLayer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call that adds two int8 tensors of the same shape."""
    # An AddLayer is an ElementwiseLayer with one axis, along which both inputs have the stride 1.
    fields = {name: value for name, value in vars(layer).items() if name != "size"}
    return binary(layers.ElementwiseLayer("add", (layer.size,), ((1,), (1,)), **fields), site)


def binary(layer: layers.ElementwiseLayer, site: CallSite) -> Call:
    """Generate CMSIS-NN calls for a binary element-wise operator, one per contiguous run."""
    is_int16 = layer.dtypes[0] is DType.INT16
    counts, strides = merge(layer.shape, *layer.strides, contiguous(layer.shape))
    # One call handles the `run` elements of the last axis, and C loops handle the other axes.
    # `steps` has that axis's stride in both inputs and in the output; 0 means broadcast.
    run, steps = (
        (counts[-1], [tensor_strides[-1] for tensor_strides in strides])
        if counts
        else (1, [1, 1, 1])
    )
    pointers = (IN_S16, f"{IN_S16}2", OUT_S16) if is_int16 else ("in", "in2", "out")
    operand, other, out = (
        pointer_at(p, tensor_strides[:-1])
        for p, tensor_strides in zip(pointers, strides, strict=True)
    )
    structs = []
    # Minimum and maximum can broadcast: an operand with the step 0 is described as one element.
    if layer.kind in ("minimum", "maximum") and not is_int16 and max(steps[:2]) == 1:
        first, second, output_dims = ((1, 1, 1, run if step else 1) for step in steps)
        structs = dims_structs(first=first, second=second, output=output_dims)
        kernel = site.require(f"arm_{layer.kind}_s8")
        arguments = f"0, {operand}, &first, {other}, &second, {out}, &output"
    elif layer.kind in ("add", "mul"):
        kernel = site.require(f"arm_elementwise_{layer.kind}_s{16 if is_int16 else 8}")
        if steps != [1, 1, 1]:
            raise NoKernel(f"{kernel} does not broadcast along the last axis")
        arguments = f"{operand}, {other}, {_quantisation_arguments(layer, out)}, {run}"
    else:
        raise NoKernel
    return Call(in_loops(counts[:-1], f"{kernel}({arguments});"), structs, inputs=2, in_place=True)


def _quantisation_arguments(layer: layers.ElementwiseLayer, out: str) -> str:
    """Return the quantisation and output arguments of a CMSIS-NN add or multiply call."""
    # Each factor is the text "multiplier, shift". An input's offset is its negated zero point.
    *input_factors, output_factor = map("{}, {}".format, layer.multipliers, layer.shifts)
    inputs = [str(-zero) for zero in layer.input_zero_points]
    if layer.kind == "add":
        inputs = [*map("{}, {}".format, inputs, input_factors), str(layer.left_shift)]
    bounds = f"{layer.activation_min}, {layer.activation_max}"
    return f"{', '.join(inputs)}, {out}, {layer.output_zero_point}, {output_factor}, {bounds}"


def relu_from_table(layer: layers.LutLayer, site: CallSite) -> Call:
    """Generate a CMSIS-NN call for an int8 lookup table that equals a plain ReLU or ReLU6.

    These two kernels know no scale or zero point. Any other table raises NoKernel.
    """
    for kernel, upper_bound in (("arm_relu_q7", 127), ("arm_relu6_s8", 6)):
        if np.array_equal(layer.table, np.clip(EVERY_INT8, 0, upper_bound)):
            return _relu_call(site.require(kernel), "out", layer.size, layer.size)
    raise NoKernel


def relu_s16(layer: layers.ReluS16Layer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int16 ReLU whose output has the input's scale."""
    # `positive` and `negative` are the (multiplier, shift) for inputs of that sign. It is a plain
    # ReLU if positive inputs pass unchanged, and the clamp turns all others into 0.
    if (layer.positive, layer.low, layer.high) != (_ONE, 0, 32767) or layer.negative[0] < 0:
        raise NoKernel
    return _relu_call(site.require("arm_relu_q15"), OUT_S16, layer.size, 2 * layer.size)


def _relu_call(kernel: str, out: str, size: int, nbytes: int) -> Call:
    """Copy the input to `out` and apply `kernel` there, since Arm's ReLUs work only in place."""
    calls = [
        f"{kernel}({pointer_at(out, (), start)}, {min(size - start, _MAX_RELU_ELEMENTS)});"
        for start in range(0, size, _MAX_RELU_ELEMENTS)
    ]
    return Call([f"if (in != out) memmove(out, in, {nbytes}u);", *calls], in_place=True)


def sigmoid(layer: layers.SigmoidS16Layer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int16 LOGISTIC or TANH layer."""
    kernel = site.require("arm_nn_activation_s16")
    # The layer's multiplier includes the factor 3 of TFLite's table. Arm's kernel takes only a
    # shift, so what is left of the multiplier must be a power of 2.
    power, rest = divmod(layer.multiplier, 3)
    if rest or power.bit_count() != 1:
        raise NoKernel(f"{kernel} needs an input scale that is a power of 2")
    if site.tree.has_parameter(kernel, "uint16_t"):
        raise NoKernel(f"{kernel} of {site.tree.release} does not round as TFLite does")
    shift = power.bit_length() - 1 - layer.shift
    kind = "ARM_TANH" if layer.kind == "tanh" else "ARM_SIGMOID"
    return Call([f"{kernel}({IN_S16}, {OUT_S16}, {layer.size}, {shift}, {kind});"], in_place=True)
