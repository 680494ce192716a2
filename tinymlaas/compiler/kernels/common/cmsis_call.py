"""Writes calls of the CMSIS-NN API, so that Arm's own sources can take the place of ours.

A layer's constants are named by suffixes: ``w`` weights, ``b`` biases, ``m`` multipliers and ``s``
shifts.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.code import KernelCode, braces, library_call
from tinymlaas.compiler.kernels.common.masked_fields import repeated
from tinymlaas.compiler.kernels.common.updatable import const_qualifiers
from tinymlaas.compiler.strides import Shape
from tinymlaas.models.arrays import Array


@dataclass(frozen=True, eq=False)
class CmsisCall:
    """The C declarations and the call with which one layer invokes a CMSIS-NN `kernel`.

    Arm's own sources may need a buffer. Its size depends on `params` and `dims`, which declare
    structs that hold only numbers.

    `function` is the name of the layer's own C function, and `call` the statement that calls the
    kernel. `quant` has the statements that declare the scales, and `arrays` the constants by
    suffix.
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


def channel_quant_params(prefix: str) -> list[str]:
    """Return the statements that declare ``quant``, with a layer's factors for each channel.

    It has no initialiser: gcc would keep the two addresses in a table, which position-independent
    code must relocate in RAM, and the module could be no image for devices.
    """
    return [
        "cmsis_nn_per_channel_quant_params quant;",
        f"quant.multiplier = (int32_t *){prefix}_m;",
        f"quant.shift = (int32_t *){prefix}_s;",
    ]


def weighted_call(
    layer: layers.Convolution | layers.DenseLayer | layers.TransposeConvLayer,
    prefix: str,
    call: str,
    params: str,
    shapes: Sequence[Shape],
    *,
    updatable: bool = False,
) -> CmsisCall:
    """Return the CMSIS-NN call of a layer with weights; `shapes` are input, filter and output."""
    quant = channel_quant_params(prefix)
    arrays = channel_constants(layer.quant, len(layer.bias))
    # This kernel has one scale for all channels: literals, or constants that an update replaces.
    if call == "arm_fully_connected_s8":
        if updatable:
            factors = f"{{*{prefix}_m, *{prefix}_s}}"
            arrays = channel_constants(layer.quant, 1)
        else:
            factors = braces(*layer.quant.multipliers, *layer.quant.shifts)
            arrays = {}
        quant = [f"const cmsis_nn_per_tensor_quant_params quant = {factors};"]
    return CmsisCall(
        function=prefix,
        kernel=call,
        params=params,
        dims=dims_structs(
            input=shapes[0], filter=shapes[1], bias=(1, 1, 1, shapes[2][3]), output=shapes[2]
        ),
        call=f"{call}(&ctx, &params, &quant, &input, in, &filter, {prefix}_w, &bias, {prefix}_b, "
        "&output, out);",
        quant=quant,
        arrays={"w": layer.weights, "b": layer.bias, **arrays},
    )


def params_struct(
    kind: str,
    ranged: layers.Requantisation | layers.ScalingS16 | layers.PoolLayer,
    *fields: object,
    updatable: bool = False,
) -> str:
    """Return the declaration of ``params``: the `fields`, then the activation's bounds."""
    clamp = braces(ranged.activation_min, ranged.activation_max)
    values = braces(*fields, clamp)
    return f"{const_qualifiers(updatable)} cmsis_nn_{kind}_params params = {values};"


def dims_structs(**shapes: Shape) -> list[str]:
    """Return the C declaration of a ``cmsis_nn_dims`` struct for each shape."""
    return [f"static const cmsis_nn_dims {name} = {braces(*n)};" for name, n in shapes.items()]


def tile_of(pair: Shape) -> str:
    """Return a ``cmsis_nn_tile``, which has the width first."""
    return braces(pair[1], pair[0])


def channel_constants(quant: layers.Requantisation, channels: int) -> dict[str, Array]:
    """Return a multiplier and a shift for each channel, as the constants ``m`` and ``s``."""
    return {"m": repeated(quant.multipliers, channels), "s": repeated(quant.shifts, channels)}


def conv_call(
    layer: layers.Convolution,
    prefix: str,
    call: str,
    kind: str,
    *extra_fields: int,
    updatable: bool = False,
) -> CmsisCall:
    """Return the CMSIS-NN call of a convolution.

    `kind` names its parameter struct, in which `extra_fields` follow the zero-point offsets.
    """
    offsets = -layer.quant.input_zero_point, layer.quant.output_zero_point
    steps = map(tile_of, (layer.stride, layer.padding, layer.dilation))
    params = params_struct(kind, layer.quant, *offsets, *extra_fields, *steps, updatable=updatable)
    shapes = layer.input_shape, layer.weights.shape, layer.output_shape
    return weighted_call(layer, prefix, call, params, shapes, updatable=updatable)
