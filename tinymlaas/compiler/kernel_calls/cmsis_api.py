"""int8 layers as calls of CMSIS-NN's functions, and of ours where those need buffers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.c_code import KernelCode, body_of, braces, library_call
from tinymlaas.compiler.graph import Array
from tinymlaas.compiler.strides import Shape


@dataclass(frozen=True, eq=False)
class CmsisCall:
    """A layer as a `call` of a `kernel` that may need a buffer, as Arm's own sources do.

    The buffer's size depends on `params` and `dims`, which declare structs of numbers alone.
    """

    function: str
    kernel: str
    params: str
    dims: Sequence[str]
    call: str
    quant: Sequence[str] = ()
    arrays: dict[str, Array] = field(default_factory=dict)

    def code(self, buffer: str = "scratch", size: int = 0) -> KernelCode:
        """Return the layer's C, which gives the kernel `size` bytes at the pointer `buffer`."""
        context = f"const cmsis_nn_context ctx = {braces(buffer, size)};"
        lines = [context, self.params, *self.quant, *self.dims, self.call]
        return library_call(self.function, self.kernel, lines, **self.arrays)


def conv(layer: layers.Convolution, prefix: str) -> CmsisCall:
    """Return `layer` as a call of ``arm_convolve_wrapper_s8``, or of its depthwise sibling."""
    call, kind = "arm_convolve_wrapper_s8", "conv"
    params = [-layer.quant.input_zero_point, layer.quant.output_zero_point]
    if isinstance(layer, layers.DepthwiseLayer):
        call, kind = "arm_depthwise_conv_wrapper_s8", "dw_conv"
        params.append(layer.output_shape[3] // layer.input_shape[3])
    steps = map(_tile, (layer.stride, layer.padding, layer.dilation))
    shapes = layer.input_shape, layer.weights.shape, layer.output_shape
    return _weighted(layer, prefix, call, _params(kind, layer.quant, *params, *steps), shapes)


def dense(layer: layers.DenseLayer, prefix: str) -> CmsisCall:
    """Return `layer` as a call of ``arm_fully_connected_s8``, or of its per-channel variant."""
    (channels, depth), quant = layer.weights.shape, layer.quant
    call = f"arm_fully_connected{'_per_channel' * (len(quant.multipliers) > 1)}_s8"
    params = _params("fc", quant, -quant.input_zero_point, 0, quant.output_zero_point)
    shapes = (layer.batch, 1, 1, depth), (depth, 1, 1, channels), (layer.batch, 1, 1, channels)
    return _weighted(layer, prefix, call, params, shapes)


def _weighted(
    layer: layers.Convolution | layers.DenseLayer,
    prefix: str,
    call: str,
    params: str,
    shapes: Sequence[Shape],
) -> CmsisCall:
    kind, arrays = "channel", _per_channel(layer.quant, len(layer.bias))
    factors = braces(f"(int32_t *){prefix}_m", f"(int32_t *){prefix}_s")
    if call == "arm_fully_connected_s8":
        kind, arrays, factors = "tensor", {}, braces(*layer.quant.multipliers, *layer.quant.shifts)
    return CmsisCall(
        prefix,
        call,
        params,
        _dims(input=shapes[0], filter=shapes[1], bias=(1, 1, 1, shapes[2][3]), output=shapes[2]),
        f"{call}(&ctx, &params, &quant, &input, in, &filter, {prefix}_w, &bias, {prefix}_b, "
        "&output, out);",
        # Not static: on an AVR the arrays are copies, whose addresses are not constant.
        [f"const cmsis_nn_per_{kind}_quant_params quant = {factors};"],
        {"w": layer.weights, "b": layer.bias, **arrays},
    )


def transpose_conv(layer: layers.TransposeConvLayer, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``nn_transpose_conv_s8``, which needs no buffers."""
    q, call = layer.quant, "nn_transpose_conv_s8"
    sizes = (*layer.input_shape, *layer.output_shape[1:], *layer.weights.shape[1:3])
    numbers = (*sizes, *layer.stride, *layer.padding, q.input_zero_point, q.output_zero_point)
    params = braces(*numbers, q.activation_min, q.activation_max)
    body = [
        f"static const nn_transpose_conv params = {params};",
        f"{call}(&params, {prefix}_w, {prefix}_b, {prefix}_m, {prefix}_s, in, out);",
    ]
    factors = _per_channel(q, len(layer.bias))
    return library_call(prefix, call, body, w=layer.weights, b=layer.bias, **factors)


def pool(layer: layers.PoolLayer, prefix: str) -> CmsisCall:
    """Return `layer` as a call of ``arm_avgpool_s8`` or ``arm_max_pool_s8``."""
    call = {"average": "arm_avgpool_s8", "max": "arm_max_pool_s8"}[layer.kind]
    return CmsisCall(
        prefix,
        call,
        _params("pool", layer, _tile(layer.stride), _tile(layer.padding)),
        _dims(input=layer.input_shape, filter=(1, *layer.window, 1), output=layer.output_shape),
        f"{call}(&ctx, &params, &input, in, &filter, &output, out);",
    )


def add(layer: layers.AddLayer, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``arm_elementwise_add_s8``."""
    offsets = (*(-zero for zero in layer.input_zero_points), layer.output_zero_point)
    one, two, result = map("{}, {}, {}".format, offsets, layer.multipliers, layer.shifts)
    call = (
        f"arm_elementwise_add_s8(in, in2, {one}, {two}, {layer.left_shift}, out, {result}, "
        f"{layer.activation_min}, {layer.activation_max}, {layer.size});"
    )
    source = body_of([call], inputs=2)
    return KernelCode(prefix, source, in_place=True, library=("arm_elementwise_add_s8.c",))


def softmax(layer: layers.SoftmaxLayer, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``arm_softmax_s8``."""
    numbers = f"{layer.rows}, {layer.size}, {layer.multiplier}, {layer.shift}, {layer.diff_min}"
    code = library_call(prefix, "arm_softmax_s8", [f"arm_softmax_s8(in, {numbers}, out);"])
    return replace(code, in_place=True)


def _params(kind: str, ranged: layers.Requantisation | layers.PoolLayer, *fields: object) -> str:
    clamp = braces(ranged.activation_min, ranged.activation_max)
    return f"static const cmsis_nn_{kind}_params params = {braces(*fields, clamp)};"


def _dims(**shapes: Shape) -> list[str]:
    return [f"static const cmsis_nn_dims {name} = {braces(*n)};" for name, n in shapes.items()]


def _tile(pair: Shape) -> str:
    """Return a ``cmsis_nn_tile``, which has the width first."""
    return braces(pair[1], pair[0])


def _per_channel(quant: layers.Requantisation, channels: int) -> dict[str, Array]:
    return {"m": np.resize(quant.multipliers, channels), "s": np.resize(quant.shifts, channels)}
