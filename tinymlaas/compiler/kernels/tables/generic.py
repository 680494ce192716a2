"""Maps each type of layer to the template or function that writes its C."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.activation.float32 import activation_f32
from tinymlaas.compiler.kernels.common.cmsis_call import CmsisCall
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet, body_of
from tinymlaas.compiler.kernels.common.templates import templated
from tinymlaas.compiler.kernels.convolution.float32 import conv_f32
from tinymlaas.compiler.kernels.convolution.generic import (
    conv_s8,
    conv_s16,
    transpose_conv_s8,
    transpose_conv_s16,
)
from tinymlaas.compiler.kernels.dense.generic import dense_s8
from tinymlaas.compiler.kernels.depthwise.float32 import depthwise_f32
from tinymlaas.compiler.kernels.depthwise.generic import depthwise_s8, depthwise_s16
from tinymlaas.compiler.kernels.elementwise.generic import add_s8
from tinymlaas.compiler.kernels.matmul.generic import matmul
from tinymlaas.compiler.kernels.pooling.float32 import pool_f32
from tinymlaas.compiler.kernels.pooling.generic import pool_s8, pool_s16
from tinymlaas.compiler.kernels.product.float32 import Machine
from tinymlaas.compiler.kernels.recurrent.float32 import recurrent_f32
from tinymlaas.compiler.kernels.softmax.generic import softmax_s8, softmax_s16
from tinymlaas.compiler.kernels.unsigned.wide_weights import wide_weights
from tinymlaas.compiler.layers import classical, indexing, normalisation, selection
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.features import BandsLayer, FourierLayer, FrontEndLayer, ImageLayer
from tinymlaas.compiler.layers.history import HistoryLayer
from tinymlaas.compiler.layers.matmul import MatMulF32Layer, MatMulLayer
from tinymlaas.compiler.layers.unsigned import UnsignedAverageLayer, WideWeightsLayer


def _copy(layer: layers.ReshapeLayer, prefix: str) -> KernelCode:
    return KernelCode(prefix, body_of([f"memmove(out, in, {layer.nbytes}u);"]), in_place=True)


def _requantize(layer: layers.RequantizeLayer, prefix: str) -> KernelCode:
    same = layer.source.itemsize == layer.target.itemsize
    return templated("quantisation/requantize", layer, prefix, in_place=same)


def _scatter(layer: layers.ScatterLayer, prefix: str) -> KernelCode:
    return replace(templated("movement/scatter", layer, prefix, in_place=True), preserved=(1,))


def _scatter_nd(layer: indexing.ScatterNdLayer, prefix: str) -> KernelCode:
    return replace(templated("indexing/scatter_nd", layer, prefix, in_place=True), preserved=(1, 2))


def _with_scratch(template: str, layer: Any, prefix: str) -> KernelCode:
    return replace(templated(template, layer, prefix), scratch_bytes=layer.scratch_bytes)


def _of_signal(layer: FourierLayer | FrontEndLayer, prefix: str) -> KernelCode:
    from tinymlaas.compiler.kernels.features.generic import fourier_f32, front_end  # few need them

    if isinstance(layer, FourierLayer):
        return fourier_f32(layer, prefix)
    return front_end(layer, prefix)


def _of_camera(layer: ImageLayer, prefix: str) -> KernelCode:
    from tinymlaas.compiler.kernels.features.image import image  # few need it

    return image(layer, prefix)


def _of_trees(layer: classical.TreesLayer, prefix: str, machine: Machine) -> KernelCode:
    from tinymlaas.compiler.kernels.classical.trees import trees  # few need it

    return trees(layer, prefix, machine)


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
    layers.AddLayer: add_s8,
    layers.BilinearLayer: partial(templated, "resize/bilinear_s8"),
    layers.DequantizeLayer: partial(templated, "quantisation/dequantize_f32"),
    layers.ElementwiseLayer: partial(templated, "elementwise/binary", in_place=True),
    HistoryLayer: partial(templated, "movement/history"),
    layers.LstmLayer: partial(templated, "recurrent/lstm_call"),
    layers.LutLayer: partial(templated, "activation/table_s8", in_place=True),
    layers.MoveLayer: partial(templated, "movement/move"),
    layers.NearestLayer: partial(templated, "resize/nearest"),
    layers.QuantizeLayer: partial(templated, "quantisation/quantize_f32"),
    layers.ReduceLayer: partial(templated, "reduction/reduce"),
    layers.RequantizeLayer: _requantize,
    layers.ReshapeLayer: _copy,
    layers.ScatterLayer: _scatter,
    layers.SoftmaxLayer: softmax_s8,
    layers.SuppliedLayer: _supplied,
    layers.SvdfLayer: partial(templated, "recurrent/svdf_call"),
    layers.TransposeConvLayer: transpose_conv_s8,
    layers.ConvS16Layer: conv_s16,
    layers.DepthwiseS16Layer: depthwise_s16,
    layers.TransposeConvS16Layer: transpose_conv_s16,
    layers.PoolS16Layer: pool_s16,
    layers.SlopeS16Layer: partial(templated, "activation/activation_s16", in_place=True),
    layers.SigmoidS16Layer: partial(templated, "activation/activation_s16", in_place=True),
    layers.SoftmaxS16Layer: softmax_s16,
    BandsLayer: partial(templated, "features/bands_f32"),
    FourierLayer: _of_signal,
    FrontEndLayer: _of_signal,
    ImageLayer: _of_camera,
    UnsignedAverageLayer: partial(templated, "unsigned/average_u8"),
    WideWeightsLayer: wide_weights,
    classical.DistanceLayer: partial(templated, "classical/distances"),
    classical.SvmLayer: partial(_with_scratch, "classical/svm"),
    indexing.ExtremeLayer: partial(templated, "indexing/extreme"),
    indexing.GatherLayer: partial(templated, "indexing/gather"),
    indexing.ScatterNdLayer: _scatter_nd,
    indexing.PlainLayer: partial(templated, "indexing/plain"),
    normalisation.LogSoftmaxLayer: partial(templated, "normalisation/log_softmax_s8"),
    normalisation.UnitLengthLayer: partial(templated, "normalisation/unit_length_s8"),
    selection.DetectionLayer: partial(_with_scratch, "selection/detection"),
    selection.SuppressionLayer: partial(_with_scratch, "selection/suppression"),
    selection.TopLayer: partial(templated, "selection/top"),
    f32.BinaryF32Layer: partial(templated, "elementwise/binary_f32", in_place=True),
    f32.QuantizeRowsLayer: partial(templated, "quantisation/quantize_rows_f32"),
    f32.ReduceF32Layer: partial(templated, "reduction/reduce_f32"),
    f32.SoftmaxF32Layer: partial(templated, "softmax/softmax_f32", in_place=True),
}
# These may need a buffer if Arm's sources take the place of ours.
CMSIS_CALLS: dict[type, Callable[[Any, str], CmsisCall]] = {
    layers.ConvLayer: conv_s8,
    layers.DenseLayer: dense_s8,
    layers.DepthwiseLayer: depthwise_s8,
    layers.PoolLayer: pool_s8,
}
_TILED: dict[type, Callable[[Any, str, Machine], KernelCode]] = {
    classical.TreesLayer: _of_trees,
    f32.ActivationF32Layer: activation_f32,
    f32.ConvF32Layer: conv_f32,
    f32.DepthwiseF32Layer: depthwise_f32,
    f32.PoolF32Layer: pool_f32,
    f32.RecurrentF32Layer: recurrent_f32,
    MatMulF32Layer: matmul,
    MatMulLayer: matmul,
}


def kernel_call(layer: layers.Layer, prefix: str, machine: Machine) -> KernelCode:
    """Return C that computes `layer` with the kernel library. All names begin with `prefix`."""
    if type(layer) in CMSIS_CALLS:
        return CMSIS_CALLS[type(layer)](layer, prefix).code()
    if type(layer) in _TILED:
        return _TILED[type(layer)](layer, prefix, machine)
    return _WRITERS[type(layer)](layer, prefix)
