"""Maps each type of layer to the template or function that writes its C."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from tinymlaas.compiler import float_layers as f32
from tinymlaas.compiler import layers
from tinymlaas.compiler.c_code import KernelCode, Snippet, body_of
from tinymlaas.compiler.c_templates import templated
from tinymlaas.compiler.kernel_calls import cmsis_api, float_products, int16
from tinymlaas.compiler.kernel_calls.cmsis_api import CmsisCall
from tinymlaas.compiler.kernel_calls.float_products import Machine


def _copy(layer: layers.ReshapeLayer, prefix: str) -> KernelCode:
    return KernelCode(prefix, body_of([f"memmove(out, in, {layer.nbytes}u);"]), in_place=True)


def _requantize(layer: layers.RequantizeLayer, prefix: str) -> KernelCode:
    same = layer.source.itemsize == layer.target.itemsize
    return templated("requantize", layer, prefix, in_place=same)


def _supplied(layer: layers.SuppliedLayer, prefix: str) -> KernelCode:
    """Return the call of a function that another compiler supplies."""
    arguments = ", ".join(
        f"({ctype} *){f'({pointer} + {offset}u)' if offset else pointer}"
        for ctype, pointer, offset in layer.arguments
    )
    return KernelCode(
        prefix,
        body_of([f"{layer.function}({arguments});"], layer.inputs, layer.outputs),
        scratch_bytes=layer.scratch_bytes,
        includes=("<math.h>",),
        snippets=tuple(Snippet(*each) for each in layer.definitions),
        alignment=layer.alignment,
        in_place=True,
        preserved=layer.preserved,
    )


_WRITERS: dict[type, Callable[[Any, str], KernelCode]] = {
    layers.AddLayer: cmsis_api.add,
    layers.BilinearLayer: partial(templated, "bilinear_s8"),
    layers.DequantizeLayer: partial(templated, "dequantize_f32"),
    layers.ElementwiseLayer: partial(templated, "binary", in_place=True),
    layers.LstmLayer: partial(templated, "lstm_call"),
    layers.LutLayer: partial(templated, "table_s8", in_place=True),
    layers.MoveLayer: partial(templated, "move"),
    layers.NearestLayer: partial(templated, "nearest"),
    layers.QuantizeLayer: partial(templated, "quantize_f32"),
    layers.ReduceLayer: partial(templated, "reduce"),
    layers.RequantizeLayer: _requantize,
    layers.ReshapeLayer: _copy,
    layers.SoftmaxLayer: cmsis_api.softmax,
    layers.SuppliedLayer: _supplied,
    layers.SvdfLayer: partial(templated, "svdf_call"),
    layers.TransposeConvLayer: cmsis_api.transpose_conv,
    layers.ConvS16Layer: int16.conv,
    layers.DepthwiseS16Layer: int16.depthwise,
    layers.TransposeConvS16Layer: int16.transpose_conv,
    layers.PoolS16Layer: int16.pool,
    layers.SlopeS16Layer: partial(templated, "activation_s16", in_place=True),
    layers.SigmoidS16Layer: partial(templated, "activation_s16", in_place=True),
    layers.SoftmaxS16Layer: int16.softmax,
    f32.ActivationF32Layer: partial(templated, "activation_f32", in_place=True),
    f32.BinaryF32Layer: partial(templated, "binary_f32", in_place=True),
    f32.PoolF32Layer: partial(templated, "pool_f32"),
    f32.QuantizeRowsLayer: partial(templated, "quantize_rows_f32"),
    f32.ReduceF32Layer: partial(templated, "reduce_f32"),
    f32.SoftmaxF32Layer: partial(templated, "softmax_f32", in_place=True),
}
# These may need a buffer if Arm's sources take the place of ours.
CMSIS_CALLS: dict[type, Callable[[Any, str], CmsisCall]] = {
    layers.ConvLayer: cmsis_api.conv,
    layers.DenseLayer: cmsis_api.dense,
    layers.DepthwiseLayer: cmsis_api.conv,
    layers.PoolLayer: cmsis_api.pool,
}
_TILED: dict[type, Callable[[Any, str, Machine], KernelCode]] = {
    f32.ConvF32Layer: float_products.conv,
    f32.DepthwiseF32Layer: float_products.depthwise,
    f32.RecurrentF32Layer: float_products.recurrent,
}


def kernel_call(layer: layers.Layer, prefix: str, machine: Machine) -> KernelCode:
    """Return C that computes `layer` with the kernel library. All names begin with `prefix`."""
    if type(layer) in CMSIS_CALLS:
        return CMSIS_CALLS[type(layer)](layer, prefix).code()
    if type(layer) in _TILED:
        return _TILED[type(layer)](layer, prefix, machine)
    return _WRITERS[type(layer)](layer, prefix)
