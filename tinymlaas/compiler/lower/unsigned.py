"""Computes the uint8 models of TensorFlow 1 with the int8 kernels.

An activation is the int8 that is 128 less, with its zero point. A weight less its zero point may
need nine bits, but in a trained layer few do. The int8 kernel computes the layer, and a slower one
computes again the channels that have such a weight. So all sums are exact.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import prod
from typing import Any

import numpy as np

from tinymlaas.compiler.graph import LAYER, Affine, Graph, Model, Operator, Tensor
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
from tinymlaas.compiler.layers.unsigned import UnsignedAverageLayer, WideWeightsLayer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.table import LOWERINGS, MOVES
from tinymlaas.compiler.operator_options import Options
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

WIDE = (
    "WIDE_WEIGHTS"  # a weighted operator, named by its label, with a last input: the true weights
)
AVERAGE = "UNSIGNED_AVERAGE"
_WEIGHTED = ("CONV_2D", "DEPTHWISE_CONV_2D", "FULLY_CONNECTED")
_FUNCTIONS: dict[str, Callable[[Array], Array]] = {
    "LOGISTIC": lambda x: 1 / (1 + np.exp(-x)),
    "TANH": np.tanh,
}
OPERATORS = (
    *(*_WEIGHTED, *_FUNCTIONS, "ADD", "AVERAGE_POOL_2D", "HARD_SWISH", "LEAKY_RELU", "MAXIMUM"),
    *("MAX_POOL_2D", "MEAN", "MINIMUM", "MUL", "RELU", "RELU6", "RESIZE_NEAREST_NEIGHBOR"),
    *("SOFTMAX", "SUB"),
)
_SHIFT, _MOST_WEIGHT = 128, 127
_MOSTLY = 0.6  # of the channels; then the slower kernel alone is faster than both


def signed(model: Model) -> Model:
    """Return `model` with operators on int8 in place of those on uint8; itself if it has none.

    The file's tensors keep their numbers and types, and are computed only if something reads them.
    """
    graph = _Signed(model.main)
    if not any(map(graph.takes, model.main.operators)):
        return model
    for operator in model.main.operators:
        graph.read(operator)
    changed = replace(
        model.main, tensors=graph.tensors, operators=tuple(graph.operators), sources=graph.sources
    )
    return Model((changed, *model.graphs[1:]))


def _unsigned(tensor: Tensor) -> bool:
    steps = tensor.affine
    return tensor.dtype is DType.UINT8 and steps is not None and len(steps.scales) == 1


class _Signed:
    """The new graph so far, in which uint8 tensors have int8 twins."""

    def __init__(self, graph: Graph) -> None:
        self.tensors, self.sources = dict(graph.tensors), dict(graph.sources)
        self.operators: list[Operator] = []
        self._twins: dict[int, int] = {}

    def takes(self, operator: Operator) -> bool:
        """Return whether `operator` computes uint8, or must rescale it, as TFLite's int8 never."""
        if not operator.outputs or not _unsigned(target := self.tensors[operator.outputs[0]]):
            return False
        if operator.name == "CONCATENATION":
            return any(self._steps(n) != self._steps(operator.outputs[0]) for n in operator.inputs)
        return operator.name in OPERATORS and bool(operator.inputs) and not target.variable

    def _steps(self, number: int) -> tuple[np.float32, int]:
        steps = self.tensors[number].affine or Affine.of(1, 0)
        return steps.scale, steps.zero_point

    def read(self, operator: Operator) -> None:
        """Add `operator`, on twins if it computes uint8 or moves what has a twin."""
        moves = operator.name in MOVES and any(n in self._twins for n in operator.inputs)
        results = [self.tensors[n] for n in operator.outputs]
        if not self.takes(operator) and not (moves and all(map(_unsigned, results))):
            self.operators.append(operator)
            return
        inputs = tuple(self._input(operator, n) for n in operator.inputs)
        outputs = tuple(map(self._twin, operator.outputs))
        new = replace(operator, inputs=inputs, outputs=outputs)
        if operator.name in _WEIGHTED:
            new = self._with_weights(new, operator)
        elif operator.name == "AVERAGE_POOL_2D":
            new = replace(new, name=AVERAGE, label=operator.name)
        elif operator.name in _FUNCTIONS:
            (scale, zero), (to, base) = map(self._steps, (inputs[0], outputs[0]))
            real = _FUNCTIONS[operator.name](
                scale * np.arange(-128.0 - zero, 128 - zero, dtype="f")
            )
            new = self._table(new, inputs[0], outputs[0], round_half_away(real * (1 / to)) + base)
        elif operator.name == "RESHAPE":  # TFLite keeps the bytes, even where the scales differ
            copy = Options(layer=ReshapeLayer(prod(self.tensors[inputs[0]].shape)))
            new = Operator(operator.index, LAYER, inputs[:1], outputs, copy, operator.name)
        elif operator.name == "CONCATENATION":
            new = replace(new, inputs=tuple(self._rescaled(new, n) for n in inputs))
        self.operators.append(new)
        for number, twin in zip(operator.outputs, outputs, strict=True):
            if number in self.sources:
                self.sources[twin] = self.sources.pop(number)
            self._convert(operator, twin, number)

    def _added(self, tensor: Tensor) -> int:
        number = max(self.tensors) + 1
        self.tensors[number] = tensor
        return number

    def _twin(self, number: int) -> int:
        tensor, (scale, zero) = self.tensors[number], self._steps(number)
        data = None if tensor.data is None else np.asarray(tensor.data ^ _SHIFT).view(np.int8)
        twin = replace(tensor, type_name="INT8", dtype=DType.INT8, data=data)
        self._twins[number] = self._added(replace(twin, affine=Affine.of(scale, zero - _SHIFT)))
        return self._twins[number]

    def _input(self, operator: Operator, number: int) -> int:
        if number >= 0 and number not in self._twins and _unsigned(self.tensors[number]):
            twin = self._twin(number)
            if self.tensors[number].data is None:
                self._convert(operator, number, twin)
        return self._twins.get(number, number)

    def _convert(self, operator: Operator, source: int, target: int) -> None:
        conversion = Operator(operator.index, "QUANTIZE", (source,), (target,), None, operator.name)
        self.operators.append(conversion)

    def _table(self, operator: Operator, source: int, target: int, steps: Array) -> Operator:
        layer = LutLayer(prod(self.tensors[source].shape), steps.clip(-128, 127).astype(np.int8))
        options = Options(layer=layer)
        return Operator(operator.index, LAYER, (source,), (target,), options, operator.name)

    def _rescaled(self, operator: Operator, number: int) -> int:
        """Return a part in the steps of the result, by TFLite's ``ConcatenationWithScaling``."""
        result = self.tensors[operator.outputs[0]]
        (scale, zero), (to, base) = map(self._steps, (number, operator.outputs[0]))
        if (scale, zero) == (to, base):
            return number
        factor = scale * (1 / to)
        real = np.arange(256, dtype=np.float32) * factor - np.float32(zero + _SHIFT) * factor
        part = self._added(replace(self.tensors[number], affine=result.affine, data=None))
        self.operators.append(self._table(operator, number, part, round_half_away(real) + base))
        return part

    def _with_weights(self, new: Operator, old: Operator) -> Operator:
        """Return `new` with weights that have no zero point, and are limited to int8."""
        given = self.tensors.get(old.inputs[1]) if len(old.inputs) > 1 else None
        if given is None or given.data is None or not _unsigned(given):
            return new
        twin = self.tensors[new.inputs[1]]
        scale, zero = self._steps(old.inputs[1])
        steps = given.data.astype(np.int32) - zero
        data = steps.clip(-_MOST_WEIGHT, _MOST_WEIGHT).astype(np.int8)
        limited = self._added(replace(twin, data=data, affine=Affine.of(scale, 0)))
        inputs = (new.inputs[0], limited, *new.inputs[2:])
        if (data == steps).all():
            return replace(new, inputs=inputs)
        return replace(new, name=WIDE, label=new.name, inputs=(*inputs, new.inputs[1]))


def _as_int8(context: Context, inputs: tuple[int, ...]) -> Layer:
    """Return the layer of the int8 operator that the label names."""
    plain = replace(context.operator, name=context.operator.label, inputs=inputs)
    LOWERINGS[plain.name](inner := replace(context, operator=plain, steps=[]))
    return inner.steps[0].layer


def average(context: Context) -> None:
    """Lower `AVERAGE`. A window of an odd size has no halves, so the int8 kernel serves."""
    pool = _as_int8(context, context.operator.inputs)
    assert isinstance(pool, PoolLayer)  # noqa: S101 - for the type checker
    odd = prod(pool.window) % 2 and not any(pool.padding)
    context.add(pool if odd else UnsignedAverageLayer(pool))


def wide_weights(context: Context) -> None:
    """Lower `WIDE`: the operator itself, then the channels whose weights it had to limit."""
    operator, true = context.operator, context.input(len(context.operator.inputs) - 1)
    layer = _as_int8(context, operator.inputs[:-1])
    assert isinstance(layer, Convolution | DenseLayer)  # noqa: S101 - for the type checker
    assert true.data is not None  # noqa: S101
    offset, depthwise = -context.steps_of(true).zero_point, isinstance(layer, DepthwiseLayer)
    if isinstance(layer, DenseLayer):
        weights, (count, depth) = true.data[:, None, None], true.data.shape
        source, target = (1, layer.batch, 1, depth), (1, layer.batch, 1, count)
        window: dict[str, Any] = {}
    else:
        weights = true.data.swapaxes(0, 3) if depthwise else true.data
        source, target = layer.input_shape, layer.output_shape
        window = {name: getattr(layer, name) for name in ("stride", "dilation", "padding")}
        context.check_shapes(depthwise or weights.shape[3] == layer.input_shape[3])
    wide = (abs(weights.astype(np.int32) + offset) > _MOST_WEIGHT).any(axis=(1, 2, 3))
    some, inputs = bool(wide.mean() < _MOSTLY), [operator.inputs[0]]
    if some:
        inputs.append(context.temporary(context.output().name, context.output().shape, DType.INT8))
        context.add(layer, inputs[:1], inputs[1:])
    chosen = np.flatnonzero(wide | (not some)).astype(np.int32)
    own = (chosen, weights[chosen], offset, layer.bias[chosen], layer.quant, depthwise, some)
    context.add(replace(WideWeightsLayer(source, target, *own), **window), inputs)
