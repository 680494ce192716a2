"""Lists the layers that lead a GPU kernel, each with the function that writes that kernel."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import float32, indexing, matmul, normalisation
from tinymlaas.workers.compilers.gpu.kernels import (
    convolutions,
    movement,
    recurrent,
    reductions,
    rows,
)


@dataclass(frozen=True)
class Writer:
    """Writes the kernel of one type of layer.

    Attributes:
        name: What the kernel is called.
        write: Takes the kernel, the layer, its `Epilogue` and its inputs.
        row_length: Returns the length of the layer's rows, if a thread's lanes must lie in one row.
    """

    name: str
    write: Callable[..., None]
    row_length: Callable[[Any], int] | None = None


_FLOAT_CONVOLUTION = Writer(
    "convolution", convolutions.write_float_convolution, convolutions.count_group_channels
)
_MATMUL = Writer("matmul", convolutions.write_matmul, lambda layer: layer.columns)
_DEPTHWISE = Writer("depthwise", reductions.write_depthwise)
_POOL = Writer("pool", reductions.write_pool)
_SUM = Writer("sum", reductions.write_sum)

WRITERS: dict[type, Writer] = {
    float32.ConvF32Layer: _FLOAT_CONVOLUTION,
    float32.DepthwiseF32Layer: _DEPTHWISE,
    float32.GroupedConvF32Layer: _FLOAT_CONVOLUTION,
    float32.PoolF32Layer: _POOL,
    float32.QuantizeRowsLayer: Writer("quantise_rows", rows.write_row_quantisation),
    float32.RecurrentF32Layer: Writer("recurrent", recurrent.write_float_recurrence),
    float32.ReduceF32Layer: _SUM,
    float32.SoftmaxF32Layer: Writer("softmax", rows.write_float_softmax, lambda layer: layer.size),
    indexing.GatherLayer: Writer("gather", movement.write_gather),
    indexing.MinMaxLayer: Writer("extreme", reductions.write_extreme),
    layers.BilinearLayer: Writer("resize", movement.write_bilinear_resize),
    layers.ConvLayer: Writer(
        "convolution", convolutions.write_int8_convolution, convolutions.count_group_channels
    ),
    layers.DenseLayer: Writer(
        "dense", convolutions.write_int8_dense, lambda layer: len(layer.weights)
    ),
    layers.DepthwiseLayer: _DEPTHWISE,
    layers.LstmLayer: Writer("recurrent", recurrent.write_int8_lstm),
    layers.MoveLayer: Writer("copy", movement.write_move),
    layers.PoolLayer: _POOL,
    layers.ReduceLayer: _SUM,
    layers.ResizeNearestLayer: Writer("resize", movement.write_nearest_resize),
    layers.SoftmaxLayer: Writer("softmax", rows.write_int8_softmax, lambda layer: layer.size),
    layers.TransposeConvLayer: Writer(
        "transposed", convolutions.write_int8_transposed, lambda layer: len(layer.weights)
    ),
    matmul.MatMulF32Layer: _MATMUL,
    matmul.MatMulLayer: _MATMUL,
    normalisation.L2NormalisationLayer: Writer(
        "normalisation", rows.write_int8_unit_length, lambda layer: layer.size
    ),
    normalisation.LayerNormF32Layer: Writer(
        "normalisation", rows.write_layer_norm, lambda layer: layer.size
    ),
}
