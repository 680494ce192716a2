"""Which function writes the C of which layer."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tinymlaas.workers.compilers.program import float_layers as f32
from tinymlaas.workers.compilers.program.c_code import KernelCode
from tinymlaas.workers.compilers.program.kernel_calls import (
    convolution_and_dense,
    data_movement,
    elementwise,
    float_loops,
    float_products,
    int16,
    pooling,
    recurrent,
    reductions,
    resizing,
    supplied,
)
from tinymlaas.workers.compilers.program.kernel_calls.float_products import Machine
from tinymlaas.workers.compilers.program.layers import (
    AddLayer,
    BilinearLayer,
    ConvLayer,
    ConvS16Layer,
    DenseLayer,
    DepthwiseLayer,
    DepthwiseS16Layer,
    DequantizeLayer,
    ElementwiseLayer,
    Layer,
    LstmLayer,
    LutLayer,
    MoveLayer,
    NearestLayer,
    PoolLayer,
    PoolS16Layer,
    QuantizeLayer,
    ReduceLayer,
    RequantizeLayer,
    ReshapeLayer,
    SigmoidS16Layer,
    SlopeS16Layer,
    SoftmaxLayer,
    SoftmaxS16Layer,
    SuppliedLayer,
    SvdfLayer,
    TransposeConvLayer,
    TransposeConvS16Layer,
)

_WRITERS: dict[type, Callable[[Any, str], KernelCode]] = {
    AddLayer: elementwise.add,
    BilinearLayer: resizing.bilinear,
    ConvLayer: convolution_and_dense.conv,
    DenseLayer: convolution_and_dense.dense,
    DepthwiseLayer: convolution_and_dense.depthwise,
    DequantizeLayer: elementwise.dequantize,
    ElementwiseLayer: elementwise.elementwise,
    LstmLayer: recurrent.lstm,
    LutLayer: elementwise.lut,
    MoveLayer: data_movement.move,
    NearestLayer: resizing.nearest,
    PoolLayer: pooling.pool,
    QuantizeLayer: elementwise.quantize,
    ReduceLayer: reductions.reduce,
    RequantizeLayer: elementwise.requantize,
    ReshapeLayer: data_movement.reshape,
    SoftmaxLayer: pooling.softmax,
    SvdfLayer: recurrent.svdf,
    TransposeConvLayer: convolution_and_dense.transpose_conv,
    ConvS16Layer: int16.conv,
    DepthwiseS16Layer: int16.depthwise,
    TransposeConvS16Layer: int16.transpose_conv,
    PoolS16Layer: int16.pool,
    SlopeS16Layer: int16.slope,
    SigmoidS16Layer: int16.sigmoid,
    SoftmaxS16Layer: int16.softmax,
    f32.ActivationF32Layer: float_loops.activation,
    f32.BinaryF32Layer: float_loops.binary,
    f32.PoolF32Layer: float_loops.pool,
    f32.QuantizeRowsLayer: float_loops.quantize_rows,
    f32.ReduceF32Layer: float_loops.reduce,
    f32.SoftmaxF32Layer: float_loops.softmax,
    SuppliedLayer: supplied.call,
}
_TILED: dict[type, Callable[[Any, str, Machine], KernelCode]] = {
    f32.ConvF32Layer: float_products.conv,
    f32.DepthwiseF32Layer: float_products.depthwise,
    f32.RecurrentF32Layer: float_products.recurrent,
}


def kernel_call(layer: Layer, prefix: str, machine: Machine) -> KernelCode:
    """Return C that computes `layer` with the kernel library. All names begin with `prefix`."""
    if type(layer) in _TILED:
        return _TILED[type(layer)](layer, prefix, machine)
    return _WRITERS[type(layer)](layer, prefix)
