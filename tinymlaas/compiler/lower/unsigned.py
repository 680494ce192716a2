"""Computes the uint8 models of TensorFlow 1 with the int8 kernels.

An activation is the int8 that is 128 less, with its zero point. A weight less its zero point may
need nine bits, but in a trained layer few do. The int8 kernel computes the layer, and a slower one
computes again the channels that have such a weight. So all sums are exact.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import count
from math import prod
from typing import Any

import numpy as np

from tinymlaas.compiler.layers import (
    Convolution,
    DenseLayer,
    DepthwiseLayer,
    Layer,
    LutLayer,
    PoolLayer,
    ReshapeLayer,
)
from tinymlaas.compiler.layers.arithmetic import round_half_away
from tinymlaas.compiler.layers.unsigned import NineBitWeightsLayer, UnsignedAverageLayer
from tinymlaas.compiler.lower import convolution_and_dense, pooling
from tinymlaas.compiler.lower.context import LAYER, Context
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Affine, Graph, Operator, Tensor
from tinymlaas.models.graph.operators import traits

WIDE = "WIDE_WEIGHTS"
"""An operator for a layer with nine-bit weights.

It is the operator that its option ``operator`` names, with one more input: the true weights.
"""
AVERAGE = "UNSIGNED_AVERAGE"
_WEIGHTED_OPERATORS = ("CONV_2D", "DEPTHWISE_CONV_2D", "FULLY_CONNECTED")
_FUNCTIONS: dict[str, Callable[[Array], Array]] = {
    "LOGISTIC": lambda x: 1 / (1 + np.exp(-x)),
    "TANH": np.tanh,
}
OPERATORS = (
    *(
        *_WEIGHTED_OPERATORS,
        *_FUNCTIONS,
        "ADD",
        "AVERAGE_POOL_2D",
        "HARD_SWISH",
        "LEAKY_RELU",
        "MAXIMUM",
    ),
    *("MAX_POOL_2D", "MEAN", "MINIMUM", "MUL", "RELU", "RELU6", "RESIZE_NEAREST_NEIGHBOR"),
    *("SOFTMAX", "SUB"),
)
_INT8_LOWERINGS = {
    "AVERAGE_POOL_2D": pooling.pool,
    "CONV_2D": convolution_and_dense.conv,
    "DEPTHWISE_CONV_2D": convolution_and_dense.conv,
    "FULLY_CONNECTED": convolution_and_dense.dense,
}
_UINT8_OFFSET = 128
_MAX_INT8_WEIGHT = 127
_MAX_REDONE_SHARE = 0.6  # of the channels; then the slower kernel alone is faster than both


def convert_uint8_to_int8(graph: Graph) -> Graph:
    """Return `graph` with operators on int8 in place of those on uint8; itself if it has none.

    The file's tensors keep their numbers and types, and are computed only if something reads them.
    """
    if not any(map(_uses_uint8, graph.operators)):
        return graph
    graph = graph.with_tensors({x: replace(x) for x in graph.tensors()})
    builder = _Int8GraphBuilder(graph)
    for operator in graph.operators:
        builder.add_operator(operator)
    return Graph.of(graph.inputs, builder.operators, graph.outputs)


def has_uint8_weights(graph: Graph) -> bool:
    """Return whether `graph` has a convolution or a dense layer that computes uint8."""
    return any(
        operator.name in _WEIGHTED_OPERATORS and _uses_uint8(operator)
        for operator in graph.operators
    )


def _is_quantised_uint8(x: Tensor) -> bool:
    return x.element_type is DType.UINT8 and x.affine is not None and len(x.affine.scales) == 1


def _scale_and_zero(x: Tensor) -> tuple[np.float32, int]:
    affine = x.affine or Affine.of(1)
    return affine.scale, affine.zero_point


def _uses_uint8(operator: Operator) -> bool:
    """Return whether `operator` computes on uint8 and so must be rewritten to use int8."""
    if not operator.outputs or not _is_quantised_uint8(target := operator.outputs[0]):
        return False
    if operator.name == "CONCATENATION":
        return any(_scale_and_zero(x) != _scale_and_zero(target) for x in operator.inputs)
    return operator.name in OPERATORS and bool(operator.inputs) and not target.variable


def _lut_operator(operator: Operator, source: Tensor, target: Tensor, steps: Array) -> Operator:
    """Return a lookup table in place of `operator`; `steps` are its 256 results, unclamped."""
    layer = LutLayer(prod(source.shape), steps.clip(-128, 127).astype(np.int8))
    return Operator(LAYER, [source], [target], {"layer": layer}, operator.origin)


class _Int8GraphBuilder:
    """Builds the int8 version of a uint8 graph, in which each uint8 tensor has an int8 twin."""

    def __init__(self, graph: Graph) -> None:
        self.operators: list[Operator] = []
        self._twins: dict[Tensor, Tensor] = {}
        # Yields unused tensor numbers.
        self._numbers = count(max(x.number or 0 for x in graph.tensors()) + 1)

    def add_operator(self, operator: Operator) -> None:
        """Append `operator`, rewritten for int8 if it computes uint8 or moves a
        converted tensor.
        """
        moves = traits(operator.name).moves and any(x in self._twins for x in operator.inputs)
        if not _uses_uint8(operator) and not (
            moves and all(map(_is_quantised_uint8, operator.outputs))
        ):
            self.operators.append(operator)
            return
        inputs = [self._int8_input(operator, x) for x in operator.inputs]
        outputs = [self._create_int8_twin(x) for x in operator.outputs]
        new = replace(operator, inputs=inputs, outputs=outputs)
        if operator.name in _WEIGHTED_OPERATORS:
            new = self._with_int8_weights(new, operator)
        elif operator.name == "AVERAGE_POOL_2D":
            new = replace(new, name=AVERAGE)
        elif operator.name in _FUNCTIONS:
            (scale, zero) = _scale_and_zero(inputs[0])
            (output_scale, output_zero) = _scale_and_zero(outputs[0])
            real = _FUNCTIONS[operator.name](
                scale * np.arange(-128.0 - zero, 128 - zero, dtype="f")
            )
            new = _lut_operator(
                new, inputs[0], outputs[0], round_half_away(real * (1 / output_scale)) + output_zero
            )
        elif operator.name == "RESHAPE":  # TFLite keeps the bytes, even where the scales differ
            copy = ReshapeLayer(inputs[0].nbytes)
            new = Operator(LAYER, inputs[:1], outputs, {"layer": copy}, operator.origin)
        elif operator.name == "CONCATENATION":
            new = replace(new, inputs=[self._requantise_concat_input(new, x) for x in inputs])
        self.operators.append(new)
        # The twin stands for the file's tensor from now on. The uint8 tensor is converted from it.
        for x, twin in zip(operator.outputs, outputs, strict=True):
            twin.source = x.source
            x.source = None
            self._add_quantize_operator(operator, twin, x)

    def _int8_like(self, x: Tensor, data: Array | None, affine: Affine | None) -> Tensor:
        """Return a new tensor of int8 with the shape and name of `x`."""
        number = next(self._numbers)
        return Tensor(x.shape, np.dtype(np.int8), data, affine, x.name, x.variable, number=number)

    def _create_int8_twin(self, x: Tensor) -> Tensor:
        scale, zero = _scale_and_zero(x)
        # Flipping the top bit and reading the byte as int8 subtracts 128.
        data = None if x.data is None else np.asarray(x.data ^ _UINT8_OFFSET).view(np.int8)
        self._twins[x] = self._int8_like(x, data, Affine.of(scale, zero - _UINT8_OFFSET))
        return self._twins[x]

    def _int8_input(self, operator: Operator, x: Tensor) -> Tensor:
        """Return the twin of input `x`, made at its first use; `x` itself unless it is uint8."""
        if x not in self._twins and _is_quantised_uint8(x):
            twin = self._create_int8_twin(x)
            if x.data is None:
                self._add_quantize_operator(operator, x, twin)
        return self._twins.get(x, x)

    def _add_quantize_operator(self, operator: Operator, source: Tensor, target: Tensor) -> None:
        self.operators.append(Operator("QUANTIZE", [source], [target], {}, operator.origin))

    def _requantise_concat_input(self, operator: Operator, x: Tensor) -> Tensor:
        """Requantise a concatenation's input `x` to the output's scale, as TFLite's uint8 kernel
        does.
        """
        result = operator.outputs[0]
        (scale, zero) = _scale_and_zero(x)
        (output_scale, output_zero) = _scale_and_zero(result)
        if (scale, zero) == (output_scale, output_zero):
            return x
        factor = scale * (1 / output_scale)
        real = np.arange(256, dtype=np.float32) * factor - np.float32(zero + _UINT8_OFFSET) * factor
        part = self._int8_like(x, None, result.affine)
        self.operators.append(_lut_operator(operator, x, part, round_half_away(real) + output_zero))
        return part

    def _with_int8_weights(self, new: Operator, old: Operator) -> Operator:
        """Give the int8 operator `new` the uint8 weights of `old`, centred and clipped to int8."""
        weights = old.inputs[1] if len(old.inputs) > 1 else None
        if weights is None or weights.data is None or not _is_quantised_uint8(weights):
            return new
        scale, zero = _scale_and_zero(weights)
        centred_weights = weights.data.astype(np.int32) - zero
        clipped_weights = centred_weights.clip(-_MAX_INT8_WEIGHT, _MAX_INT8_WEIGHT).astype(np.int8)
        inputs = [
            new.inputs[0],
            self._int8_like(weights, clipped_weights, Affine.of(scale)),
            *new.inputs[2:],
        ]
        if (clipped_weights == centred_weights).all():
            return replace(new, inputs=inputs)
        options = new.options | {"operator": new.name}
        return replace(new, name=WIDE, inputs=[*inputs, new.inputs[1]], options=options)


def _lower_as_int8(context: Context, name: str, inputs: list[Tensor]) -> Layer:
    """Lower the current uint8 operator as if it were the int8 operator `name`; return its layer."""
    inner = replace(context, operator=replace(context.operator, name=name, inputs=inputs), steps=[])
    _INT8_LOWERINGS[name](inner)
    return inner.steps[0].layer


def lower_average_pool(context: Context) -> None:
    """Lower a uint8 average pool. An odd, unpadded window never rounds a half, so int8 serves."""
    pool = _lower_as_int8(context, "AVERAGE_POOL_2D", context.operator.inputs)
    assert isinstance(pool, PoolLayer)  # noqa: S101 - for the type checker
    odd = prod(pool.window) % 2 and not any(pool.padding)
    context.add(pool if odd else UnsignedAverageLayer(pool))


def lower_nine_bit_weights(context: Context) -> None:
    """Lower a uint8 layer with 9-bit weights: an int8 layer, then a redo of the
    clipped channels.
    """
    operator = context.operator
    true_weights = context.input(len(context.operator.inputs) - 1)
    layer = _lower_as_int8(context, operator.option("operator"), operator.inputs[:-1])
    assert isinstance(layer, Convolution | DenseLayer)  # noqa: S101 - for the type checker
    assert true_weights.data is not None  # noqa: S101
    offset = -context.quantisation(true_weights).zero_point
    depthwise = isinstance(layer, DepthwiseLayer)
    # Describe the layer as a convolution whose weights have the output channels first.
    if isinstance(layer, DenseLayer):
        weights = true_weights.data[:, None, None]
        (channels, depth) = true_weights.data.shape
        source = (1, layer.batch, 1, depth)
        target = (1, layer.batch, 1, channels)
        window: dict[str, Any] = {}
    else:
        weights = true_weights.data.swapaxes(0, 3) if depthwise else true_weights.data
        source = layer.input_shape
        target = layer.output_shape
        window = {name: getattr(layer, name) for name in ("stride", "dilation", "padding")}
        context.check_shapes(depthwise or weights.shape[3] == layer.input_shape[3])
    is_wide = (abs(weights.astype(np.int32) + offset) > _MAX_INT8_WEIGHT).any(axis=(1, 2, 3))
    redo_only_wide = bool(is_wide.mean() < _MAX_REDONE_SHARE)
    inputs = [operator.inputs[0]]
    if redo_only_wide:
        inputs.append(context.new_tensor(context.output().name, context.output().shape, DType.INT8))
        context.add(layer, inputs[:1], inputs[1:])
    # Without the int8 layer, the slower kernel computes every channel.
    redone_channels = np.flatnonzero(is_wide | (not redo_only_wide)).astype(np.int32)
    nine_bits = NineBitWeightsLayer(
        source,
        target,
        channels=redone_channels,
        weights=weights[redone_channels],
        offset=offset,
        bias=layer.bias[redone_channels],
        quant=layer.quant,
        depthwise=depthwise,
        residual=redo_only_wide,
    )
    context.add(replace(nine_bits, **window), inputs)
