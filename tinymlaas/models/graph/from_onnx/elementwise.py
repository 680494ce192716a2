"""Readers for element-wise operators.

A node that maps directly to one graph operator needs no code here: `Traits.onnx` in `operators.py`
names it. On int8, any function of one tensor and of scalar constants becomes a lookup table.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial, reduce
from math import inf, prod
from typing import Any

import numpy as np

from tinymlaas.models.graph import FLOAT, Affine, Graph, Tensor, constant
from tinymlaas.models.graph.from_onnx.quantisation import (
    EVERY_INT8,
    add_lookup,
    affine_for,
    affine_unless_overflow,
    quantise_to_int8,
    real_span,
)
from tinymlaas.models.graph.from_onnx.values import (
    INT8,
    UINT8,
    ElementwiseNode,
    Formula,
    Reader,
    Refusal,
    StoredValue,
    Values,
)
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.graph.substitutes import clip, multiply, plus
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

# The operators with an int8 kernel for two tensors. The first kind converts between the operands'
# scales itself. The second kind picks one operand, so all must have the result's scale.
_RESCALING_OPERATORS = ("ADD", "MUL", "PRELU", "SUB")
_CHOOSING_OPERATORS = ("MAXIMUM", "MINIMUM", "SELECT_V2")
_VARIADIC_OPERATORS = ("Max", "Min", "Sum")
# The defaults of ONNX's Selu.
_SELU = {"alpha": 1.67326319217681884765625, "gamma": 1.05070102214813232421875}


def make_operator_reader(name: str, **defaults: Any) -> Reader:
    """Return a reader that translates a node to the graph operator `name`.

    The node's attributes become the options, and override `defaults`. A variadic node, such as Sum,
    becomes a series of binary operators.
    """

    def read(values: Values, node: Node) -> None:
        options = defaults | attributes(node)
        dtype = values.dtype(node.output[0])

        def formula(graph: Graph, *operands: Tensor) -> Tensor:
            add = partial(graph.add, name, dtype=dtype, **options)
            if len(operands) > 2 and name != "SELECT_V2":
                return reduce(add, operands)
            return (
                operands[0]
                if len(operands) == 1 and node.op_type in _VARIADIC_OPERATORS
                else add(*operands)
            )

        if not (
            _try_add_lookup(values, node, node.input, formula) or _try_int8(values, node, name)
        ):
            _apply_as_declared(values, node, node.input, formula)

    return read


def make_formula_reader(formula: Formula) -> Reader:
    """Return a reader that translates a node with `formula`, or to a lookup table on int8."""

    def read(values: Values, node: Node) -> None:
        _apply(values, node, node.input, partial(formula, **attributes(node)))

    return read


def _apply(values: Values, node: Node, names: Sequence[str], formula: Formula) -> None:
    """Add `node` as a lookup table if possible, and else as `formula` of the operands `names`."""
    if not _try_add_lookup(values, node, names, formula):
        _apply_as_declared(values, node, names, formula)


def _apply_as_declared(values: Values, node: Node, names: Sequence[str], formula: Formula) -> None:
    """Apply `formula` to the operands `names`, in the element types that the model declares."""
    order = values.common_order(names, node.output[0])
    operands = [values.raw(name, order) for name in names]
    result = formula(values.graph, *operands)
    if result not in operands:
        values.elementwise_nodes[result] = ElementwiseNode(node, names, operands, formula)
    values.put(node.output[0], result, order)


def _try_add_lookup(values: Values, node: Node, names: Sequence[str], formula: Formula) -> bool:
    """Add a LOOKUP if `node` is a quantised function of one int8 tensor and scalar constants.

    Return whether it was added. The table is computed by evaluating the ONNX node on all 256 input
    values. `formula` is recorded with it, for TFLite, which has no lookup operator.
    """
    constants = {name: values.constant_value(name) for name in node.input if name}
    varying = [name for name, data in constants.items() if data is None or data.size > 1]
    target = affine_for(values, varying, node.output[0]) or _relu_input_affine(values, node)
    if target is None or [*map(values.shape, varying)] != [values.shape(node.output[0])]:
        return False
    x, order = values.stored(varying[0])
    assert x.affine is not None  # noqa: S101 - for the type checker
    arrays = {
        name: np.asarray(data, values.dtype(name)).reshape(())
        for name, data in constants.items()
        if name not in varying
    }
    arrays[varying[0]] = x.affine.dequantise(EVERY_INT8)
    results = evaluate(node, [arrays.get(name) for name in node.input], values.rewriter.opsets)
    if results is None:
        return False
    # Record the same function as a graph of float operators.
    function = Graph([Tensor(x.shape)])
    operands = [
        function.inputs[0] if name in varying else constant(arrays[name], arrays[name].dtype)
        for name in names
    ]
    function.outputs = [formula(function, *operands)]
    values.held[node.output[0]] = StoredValue(
        add_lookup(values, x, results[0], target, function), order
    )
    return True


def _relu_input_affine(values: Values, node: Node) -> Affine | None:
    """Return the quantisation of a Relu's input, which also holds its result exactly.

    PyTorch's quantisation-aware training puts no QuantizeLinear after a Relu that is not fused.
    """
    name = node.input[0]
    if node.op_type != "Relu" or not values.integers or values.dtype(name) != FLOAT:
        return None
    return values.affine(name) if name in values.held else None


def _try_int8(values: Values, node: Node, operator: str) -> bool:
    """Add `operator` on two int8 tensors, if it has such a kernel and its result is quantised.

    Return whether it was added.
    """
    count = 1 if operator == "SELECT_V2" else 0  # the leading inputs that are conditions
    conditions = node.input[:count]
    names = node.input[count:]
    if len(names) != 2 or operator not in (*_RESCALING_OPERATORS, *_CHOOSING_OPERATORS):
        return False
    target = affine_for(values, names, node.output[0])
    if operator in ("MUL", "PRELU"):
        target = affine_unless_overflow(target, prod(real_span(values, name) for name in names))
    if target is None:
        return False
    order = values.common_order(node.input, node.output[0])
    operands = [values.get(name, order) for name in names]
    if traits(operator).shares_scale:  # requantising is monotonic, so it can come first
        operands = [quantise_to_int8(values, x, target) for x in operands]
    operands = [*(values.raw(name, order) for name in conditions), *operands]
    shape = np.broadcast_shapes(*(x.shape for x in operands))
    values.put(node.output[0], values.add(operator, *operands, shape=shape, affine=target), order)
    return True


def clip_(values: Values, node: Node) -> None:
    """Read Clip with constant bounds."""
    low, high = (
        float(values.require_constant(node.input[position], "bounds").item())
        if input_at(node, position)
        else bound
        for position, bound in ((1, -inf), (2, inf))
    )
    (x, order) = values.stored(node.input[0])
    dtype = values.dtype(node.input[0])
    if dtype in (INT8, UINT8) and x.affine is not None:
        # PyTorch exports a Clip on the integers to narrow the range of a quantised value.
        x = values.convert_type(x, INT8)
        first = np.iinfo(dtype).min
        affine = x.affine or Affine.of(1.0)
        # Clip all 256 integers in their declared type, and shift them to the range of int8.
        steps = np.arange(first, first + 256).clip(low, high) - first - 128
        values.held[node.output[0]] = StoredValue(
            add_lookup(values, x, affine.dequantise(steps), affine), order
        )
    elif dtype == FLOAT:
        _apply(values, node, node.input[:1], lambda g, x: g.add("CLIP", x, low=low, high=high))
    else:
        _apply_as_declared(values, node, node.input[:1], partial(clip, low=low, high=high))


def elu(graph: Graph, x: Tensor, alpha: float = 1.0, gamma: float = 1.0) -> Tensor:
    """Add `gamma` × ELU(x) with the given `alpha`, and return its output.

    TFLite's ELU has neither parameter, so values other than 1 need our own SCALED_ELU.
    """
    if alpha == gamma == 1:
        return graph.add("ELU", x)
    return graph.add("SCALED_ELU", x, alpha=alpha, gamma=gamma)


def selu(graph: Graph, x: Tensor, **factors: float) -> Tensor:
    """Add ONNX's Selu to `graph` as an ELU with Selu's default factors, and return its output."""
    return elu(graph, x, **_SELU | factors)


def celu(graph: Graph, x: Tensor, alpha: float = 1.0) -> Tensor:
    """Add ONNX's Celu to `graph` as ``alpha * elu(x / alpha)``, and return its output."""
    return elu(graph, multiply(graph, x, 1 / alpha), gamma=alpha)


def gelu(graph: Graph, x: Tensor, approximate: str = "none") -> Tensor:
    """Add ONNX's Gelu to `graph`, and return its output; `approximate` is "none" or "tanh"."""
    return graph.add("GELU", x, approximate=approximate == "tanh")


def shrink(graph: Graph, x: Tensor, bias: float = 0.0, lambd: float = 0.5) -> Tensor:
    """Add ONNX's Shrink: x − bias above `lambd`, x + bias below −`lambd`, and 0 in between."""
    result = constant(0)
    for test, sign in (("GREATER", 1), ("LESS", -1)):
        beyond = graph.add(test, x, constant(sign * lambd), dtype=np.bool_)
        result = graph.add("SELECT_V2", beyond, plus(graph, x, -sign * bias), result, dtype=FLOAT)
    return result


def thresholded_relu(graph: Graph, x: Tensor, alpha: float = 1.0) -> Tensor:
    """Add ONNX's ThresholdedRelu: `x` where it is above `alpha`, and 0 elsewhere."""
    above = graph.add("GREATER", x, constant(alpha), dtype=np.bool_)
    return graph.add("SELECT_V2", above, x, constant(0), dtype=FLOAT)


def power(graph: Graph, x: Tensor, exponent: Tensor) -> Tensor:
    """Add ONNX's Pow. ONNX allows an exponent of another type, so a constant one is converted."""
    converted = exponent if exponent.data is None else constant(exponent.data, x.dtype)
    return graph.add("POW", x, converted)


def modulo(graph: Graph, x: Tensor, divisor: Tensor, fmod: int = 0) -> Tensor:
    """Add ONNX's Mod, whose result has the sign of `divisor`, or with `fmod` that of `x`."""
    if fmod and x.dtype == FLOAT:
        return graph.add("FMOD", x, divisor)
    if fmod:
        raise Refusal(
            "fmod of integers is not supported: only the remainder with the divisor's sign is"
        )
    return graph.add("FLOOR_MOD", x, divisor)


def cast(values: Values, node: Node) -> None:
    """Read Cast and CastLike."""
    (name, *_) = node.input
    (result,) = node.output
    if values.rewriter.dtype(name) == values.rewriter.dtype(result):
        values.held[result] = values.stored(name)
        return
    dtype = values.dtype(result)
    _apply_as_declared(values, node, [name], lambda graph, x: graph.add("CAST", x, dtype=dtype))
