"""Says how many elements each kind of layer reads and writes, for the check of a program."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import prod
from typing import Any

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import classical, features, normalisation, selection
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.banded import BandedF32Layer, BandedLayer, BandedProduct
from tinymlaas.compiler.layers.element_chains import ElementChainLayer
from tinymlaas.compiler.layers.formulas import ActivatedF32Layer, FormulaF32Layer
from tinymlaas.compiler.layers.history import HistoryLayer
from tinymlaas.compiler.layers.indexing import (
    GatherLayer,
    MinMaxLayer,
    ScatterNdLayer,
    UnquantisedLayer,
)
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.matmul import BiasedMatMulLayer, MatMulF32Layer, MatMulLayer
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.compiler.layers.unsigned import NineBitWeightsLayer, UnsignedAverageLayer

Extents = tuple[Sequence[int], Sequence[int]]
"""The elements of a layer's first inputs, and of its first outputs."""


def access_extents(layer: layers.Layer) -> Extents:
    """Return how far `layer` reads into its inputs, and how much it writes of its outputs.

    Raises:
        LookupError: its class has neither a rule nor an exemption.
    """
    kind = type(layer)
    if kind in UNCHECKED_LAYERS:
        return (), ()
    if kind not in EXTENT_RULES:
        raise LookupError(f"{kind.__name__} has no row in the table EXTENT_RULES")
    return EXTENT_RULES[kind](layer)


def extent(counts: Sequence[int], strides: Sequence[int]) -> int:
    """Return how many elements nested loops with these `counts` and `strides` span in a tensor."""
    return 1 + sum((n - 1) * max(stride, 0) for n, stride in zip(counts, strides, strict=True))


def _reshape(layer: layers.ReshapeLayer) -> Extents:
    return [layer.nbytes], [layer.nbytes]


def _move(layer: layers.MoveLayer) -> Extents:
    source_extents = {
        r.source: r.source_offset + extent(r.counts, r.source_strides) for r in layer.regions
    }
    return [source_extents[source] for source in sorted(source_extents)], [layer.size]


def _scatter(layer: layers.ScatterLayer) -> Extents:
    return [layer.size, prod(layer.region.counts)], [layer.size]


def _scatter_nd(layer: ScatterNdLayer) -> Extents:
    size = prod(layer.sizes) * layer.block
    return [size, layer.count * layer.block, layer.count * len(layer.sizes)], [size]


def _matmul(layer: MatMulLayer) -> Extents:
    # The strides over the batch axes (`outer`) count whole matrices.
    left_elements, right_elements = (
        extent(layer.outer, operand_strides) * layer.depth for operand_strides in layer.strides
    )
    return [left_elements * layer.rows, right_elements * layer.columns], [layer.macs // layer.depth]


def _biased_matmul(layer: BiasedMatMulLayer) -> Extents:
    rows = layer.rows
    columns = layer.columns
    return [rows * layer.depth, columns * layer.depth, columns], [rows * columns]


def _loop(layer: LoopLayer) -> Extents:
    # The loop's states come first, and get negative indices. A tensor that is read or written row
    # by row holds one tensor of the body for each turn of the loop.
    body = layer.body
    return [
        prod(body.values[n].shape) * (layer.turns if 0 <= row_index < layer.rows else 1)
        for row_index, n in enumerate(body.inputs, -layer.states)
    ], [
        prod(body.values[n].shape) * (layer.turns if row_index >= 0 else 1)
        for row_index, n in enumerate(body.outputs, -layer.states)
    ]


def _row_cascade(layer: layers.RowFusedLayer) -> Extents:
    return access_extents(layer.layers[0])[0], access_extents(layer.layers[-1])[1]


def _pool_s16(layer: layers.PoolS16Layer) -> Extents:
    return access_extents(layer.pool)


def _dense(layer: layers.DenseLayer) -> Extents:
    return [layer.batch * layer.weights.shape[1]], [layer.batch * len(layer.weights)]


def _banded(layer: BandedProduct) -> Extents:
    vectors = layer.vectors
    input_extent = extent(
        (*vectors.counts, vectors.depth), (*vectors.source_strides, vectors.tap_stride)
    )
    results = prod(vectors.counts) * layer.channels
    # A second input, if there is one, is a residual of the size of the result.
    return [input_extent, results], [results]


def _broadcast(
    layer: layers.ElementwiseLayer
    | f32.BinaryF32Layer
    | UnquantisedLayer
    | ElementChainLayer
    | FormulaF32Layer,
) -> Extents:
    return [extent(layer.shape, operand_strides) for operand_strides in layer.strides], [
        prod(layer.shape)
    ]


def _activated(layer: ActivatedF32Layer) -> Extents:
    head_reads, writes = access_extents(layer.head)
    formula_reads, _ = _broadcast(layer.formula)
    return [*head_reads, *formula_reads[1:]], writes


def _gather(layer: GatherLayer) -> Extents:
    blocks = layer.batch * layer.outer * layer.block
    positions = layer.batch * layer.count
    return [blocks * prod(layer.sizes), positions * len(layer.sizes)], [blocks * layer.count]


def _reduce(layer: layers.ReduceLayer | f32.ReduceF32Layer | MinMaxLayer) -> Extents:
    axes = (*layer.kept, *layer.reduced)
    input_extent = extent([count for count, _ in axes], [stride for _, stride in axes])
    return [input_extent], [prod(count for count, _ in layer.kept)]


def _resize(layer: layers.ResizeNearestLayer | layers.BilinearLayer) -> Extents:
    batch, _, _, depth = layer.input_shape
    return [prod(layer.input_shape)], [batch * len(layer.rows) * len(layer.columns) * depth]


def _svdf(layer: layers.SvdfLayer) -> Extents:
    return [layer.batch * layer.features.shape[1]], [layer.batch * len(layer.bias)]


def _lstm(layer: layers.LstmLayer) -> Extents:
    size, depth = layer.gates[0].input_weights.shape
    return [layer.steps * layer.batch * depth], [layer.steps * layer.batch * size]


def _recurrent(layer: f32.RecurrentF32Layer) -> Extents:
    # The operands are the sequence and the two states. With `takes_products`, the sequence has
    # been multiplied by the weights already. Without `sequence`, the first output is a dummy.
    depth, state = (layer.batch * weights.shape[1] for weights in layer.weights)
    depth = layer.batch * len(layer.weights[0]) if layer.takes_products else depth
    output_extent = layer.steps * state if layer.sequence else 1
    return [layer.steps * depth, state, state], [output_extent, state, state]


def _by_shapes(layer: Any) -> Extents:
    """Return the extents of a layer that has an `input_shape` and an `output_shape`."""
    residual = [prod(layer.output_shape)] if getattr(layer, "residual", False) else []
    return [prod(layer.input_shape), *residual], [prod(layer.output_shape)]


def _by_size(layer: Any) -> Extents:
    """Return the extents of a layer that maps `size` elements, or `rows` of them, to as many."""
    count = layer.size * getattr(layer, "rows", 1)
    # The second count is for layers with two inputs; others ignore it.
    return [count, count], [count]


EXTENT_RULES: dict[type, Callable[[Any], Extents]] = {
    ActivatedF32Layer: _activated,
    BandedF32Layer: _banded,
    BandedLayer: _banded,
    BiasedMatMulLayer: _biased_matmul,
    ElementChainLayer: _broadcast,
    f32.ActivationF32Layer: _by_size,
    f32.BinaryF32Layer: _broadcast,
    f32.ConvF32Layer: _by_shapes,
    f32.DepthwiseF32Layer: _by_shapes,
    f32.GroupedConvF32Layer: _by_shapes,
    f32.PoolF32Layer: _by_shapes,
    f32.QuantizeRowsLayer: _by_size,
    f32.RecurrentF32Layer: _recurrent,
    f32.ReduceF32Layer: _reduce,
    f32.SoftmaxF32Layer: _by_size,
    features.CameraLayer: _by_shapes,
    features.FilterBankLayer: _by_shapes,
    features.FourierLayer: _by_shapes,
    features.FrontEndLayer: _by_shapes,
    features.ScaleLayer: _by_shapes,
    FormulaF32Layer: _broadcast,
    GatherLayer: _gather,
    layers.AddLayer: _by_size,
    layers.BilinearLayer: _resize,
    layers.ConvLayer: _by_shapes,
    layers.ConvS16Layer: _by_shapes,
    layers.DenseLayer: _dense,
    layers.DepthwiseLayer: _by_shapes,
    layers.DepthwiseS16Layer: _by_shapes,
    layers.DequantizeLayer: _by_size,
    layers.ElementwiseLayer: _broadcast,
    layers.LstmLayer: _lstm,
    layers.LutLayer: _by_size,
    layers.MoveLayer: _move,
    layers.PoolLayer: _by_shapes,
    layers.PoolS16Layer: _pool_s16,
    layers.QuantizeLayer: _by_size,
    layers.ReduceLayer: _reduce,
    layers.ReluS16Layer: _by_size,
    layers.RequantizeLayer: _by_size,
    layers.ReshapeLayer: _reshape,
    layers.ResizeNearestLayer: _resize,
    layers.RowFusedLayer: _row_cascade,
    layers.ScatterLayer: _scatter,
    layers.SigmoidS16Layer: _by_size,
    layers.SoftmaxLayer: _by_size,
    layers.SoftmaxS16Layer: _by_size,
    layers.SvdfLayer: _svdf,
    layers.TransposeConvLayer: _by_shapes,
    layers.TransposeConvS16Layer: _by_shapes,
    LoopLayer: _loop,
    MatMulF32Layer: _matmul,
    MatMulLayer: _matmul,
    MinMaxLayer: _reduce,
    NineBitWeightsLayer: _by_shapes,
    normalisation.KerasLayerNormLayer: _by_size,
    normalisation.L2NormalisationLayer: _by_size,
    normalisation.LayerNormF32Layer: _by_size,
    normalisation.LayerNormLayer: _by_size,
    normalisation.LogSoftmaxLayer: _by_size,
    ScatterNdLayer: _scatter_nd,
    UnquantisedLayer: _broadcast,
}
_NO_RULE_YET = "it has no rule yet"
UNCHECKED_LAYERS: dict[type, str] = {
    layers.DelegatedLayer: "another compiler replaces it",
    layers.ExternalCallLayer: "it is another compiler's function",
    StripsLayer: "it is made of steps that were checked before",
    HistoryLayer: _NO_RULE_YET,
    UnsignedAverageLayer: _NO_RULE_YET,
    classical.DistanceLayer: _NO_RULE_YET,
    classical.SvmLayer: _NO_RULE_YET,
    classical.TreesLayer: _NO_RULE_YET,
    selection.DetectionLayer: _NO_RULE_YET,
    selection.NonMaxSuppressionLayer: _NO_RULE_YET,
    selection.TopKLayer: _NO_RULE_YET,
}
"""The layers whose sizes are not checked, with the reason."""
