"""Finds the bands of the constant matrix in a dense layer, convolution or matrix product.

An output channel's band is its weights from the first to the last that is not zero. If the bands
are narrow, as in a filter bank, only they need to be stored and multiplied.

`Vectors` describes the input vectors that the matrix multiplies: nested loops find the start of
each, and of its results. A vector has `depth` elements, called *taps*.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler import strides
from tinymlaas.compiler.layers import ConvLayer, DenseLayer, Requantisation
from tinymlaas.compiler.layers.banded import BandedF32Layer, BandedLayer, Vectors
from tinymlaas.compiler.layers.float32 import SHORT_SUM, ConvF32Layer
from tinymlaas.compiler.layers.matmul import MatMulF32Layer, MatMulLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.tables import SparseFilterBank

_MAX_SHARE = 0.4  # of a matrix that its bands may cover


def to_banded_step(program: Program, step: Step) -> Step | None:
    """Return a step that computes `step` from the bands of its matrix; None if it has none."""
    layer = step.layer
    if isinstance(layer, MatMulLayer):
        return _from_matmul(program, step, layer)
    if not isinstance(layer, DenseLayer | ConvLayer | ConvF32Layer):
        return None
    vectors = _find_vectors(layer)
    if vectors is None or not (bands := _find_bands(layer.weights.reshape(-1, vectors.depth))):
        return None
    if not isinstance(layer, ConvF32Layer):
        return replace(step, layer=BandedLayer(vectors, bands, layer.bias, layer.quant))
    if layer.scales is not None:  # its inputs are quantised at run time
        return None
    banded = BandedF32Layer(
        vectors,
        bands,
        bias=layer.bias if layer.bias.any() else None,
        bounds=layer.bounds,
        residual=layer.residual,
        pairwise=layer.pairwise,
    )
    return replace(step, layer=banded)


def _find_bands(matrix: Array) -> SparseFilterBank | None:
    """Return the bands of a [channel, tap] matrix, if they are a small part of it."""
    max_weights = _MAX_SHARE * matrix.size
    if not 0 < np.count_nonzero(matrix) <= max_weights:
        return None
    bands = SparseFilterBank.from_dense(matrix)
    return bands if bands.weights.size <= max_weights else None


def _find_vectors(layer: DenseLayer | ConvLayer | ConvF32Layer) -> Vectors | None:
    """Return a layer's windows as vectors; None unless each is one run of its input."""
    if isinstance(layer, DenseLayer):
        channels, depth = layer.weights.shape
        return _merge_loops(Vectors((layer.batch,), (depth,), (channels,), depth))
    _, rows, columns, depth = layer.weights.shape
    spans_rows = rows > 1 and (columns != layer.input_shape[2] or layer.dilation[0] > 1)
    spans_columns = columns > 1 and layer.dilation[1] > 1
    if any(layer.padding) or depth != layer.input_shape[3] or spans_rows or spans_columns:
        return None
    image, row, pixel, _ = strides.contiguous(layer.input_shape)
    windows = Vectors(
        counts=layer.output_shape[:3],
        source_strides=(image, row * layer.stride[0], pixel * layer.stride[1]),
        target_strides=strides.contiguous(layer.output_shape)[:3],
        depth=rows * columns * depth,
    )
    return _merge_loops(windows)


def _merge_loops(vectors: Vectors) -> Vectors:
    counts, (source, target) = strides.merge(
        vectors.counts, vectors.source_strides, vectors.target_strides
    )
    return replace(vectors, counts=counts, source_strides=source, target_strides=target)


def _from_matmul(program: Program, step: Step, layer: MatMulLayer) -> Step | None:
    """Return the banded step of a product of which either operand is one constant matrix."""
    constant_positions = [
        position for position, n in enumerate(step.inputs) if program.values[n].data is not None
    ]
    if len(constant_positions) != 1 or layer.dtype not in (DType.INT8, DType.FLOAT32):
        return None
    constant_side = constant_positions[0]
    variable_side = 1 - constant_side
    # Pairs such as this one are indexed by the side: 0 is the left operand, and 1 the right.
    sizes = (layer.rows, layer.columns)
    data = np.asarray(program.values[step.inputs[constant_side]].data)
    if data.size != sizes[constant_side] * layer.depth:
        return None
    # Arrange the constant as [channel, tap]. A `turned` operand is stored with its taps first.
    matrix = (
        data.reshape(layer.depth, -1).T
        if layer.turned[constant_side]
        else data.reshape(sizes[constant_side], -1)
    )
    if layer.dtype is DType.INT8:
        matrix = matrix.view(np.int8).astype(np.int16) - layer.zero_points[constant_side]
        matrix = matrix.astype(np.int8) if np.abs(matrix).max() <= 127 else matrix
    if not (bands := _find_bands(matrix)):
        return None
    # Loop over the batch axes (`outer`), and then over the vectors of the variable operand.
    vector_stride, tap_stride = layer.steps(variable_side)
    result_strides = (layer.columns, 1)
    *outer_targets, _, _ = strides.contiguous((*layer.outer, *sizes))
    outer_sources = (
        stride * sizes[variable_side] * layer.depth for stride in layer.strides[variable_side]
    )
    vectors = Vectors(
        counts=(*layer.outer, sizes[variable_side]),
        source_strides=(*outer_sources, vector_stride),
        target_strides=(*outer_targets, result_strides[variable_side]),
        depth=layer.depth,
        tap_stride=tap_stride,
        channel_stride=result_strides[constant_side],
    )
    step = replace(step, inputs=(step.inputs[variable_side],))
    if isinstance(layer, MatMulF32Layer):
        # Pairwise summation limits rounding errors, which only long sums need.
        pairwise = layer.pairwise and int(bands.counts.max()) > SHORT_SUM
        return replace(step, layer=BandedF32Layer(_merge_loops(vectors), bands, pairwise=pairwise))
    # The third zero point is the output's, and `factor` is (multiplier, shift).
    quant = Requantisation(
        input_zero_point=layer.zero_points[variable_side],
        output_zero_point=layer.zero_points[2],
        multipliers=np.array([layer.factor[0]], np.int32),
        shifts=np.array([layer.factor[1]], np.int32),
    )
    bias = np.zeros(sizes[constant_side], np.int32)
    return replace(step, layer=BandedLayer(_merge_loops(vectors), bands, bias, quant))
