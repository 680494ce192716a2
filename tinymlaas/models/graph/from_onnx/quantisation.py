"""QuantizeLinear and DequantizeLinear, and which operators between them are computed on int8.

`values.held` maps each name to its tensor and the order in which its axes are stored.

An `Affine` is a scale and a zero point. With `values.integers` false, operators on dequantised
values are computed in float32. With `values.updatable`, the compiled model must accept retrained
weights, so the choice of operators must not depend on the values of weights or scales.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Affine, Graph, Tensor
from tinymlaas.models.graph.accumulators import span_of, terms_fit
from tinymlaas.models.graph.from_onnx.values import INT8, UINT8, Refusal, StoredValue, Values
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

EVERY_INT8 = np.arange(-128, 128)
# These keep all values, so any calibration gives their input and their result one scale.
_RESHAPING_OPERATORS = ("Flatten", "Identity", "Reshape", "Squeeze", "Transpose", "Unsqueeze")
# Rounding before these operators gives the same as rounding after them.
_COMMUTING_OPERATORS = frozenset(("Clip", "MaxPool", "Relu", *_RESHAPING_OPERATORS))


def _read_affine(values: Values, node: Node, integers: str) -> Affine:
    """Return the scale and zero point of a (De)QuantizeLinear `node`, converted to int8's range.

    `integers` names the node's integer side: the output of a QuantizeLinear, or the input of a
    DequantizeLinear. Every call for one node returns the same object, so that `quantise_to_int8`
    can tell by identity that a tensor was computed for this node.
    """
    dtype = values.dtype(integers)
    scale = values.require_constant(node.input[1], "scale")
    if dtype not in (INT8, UINT8) or scale.dtype != FLOAT:
        raise Refusal(f"activations of {dtype} with a scale of {scale.dtype} are not supported")
    if scale.size != 1 or not 0 < scale.item() < np.inf:
        raise Refusal("an activation must have one positive scale")
    zero = values.require_constant(node.input[2], "zero point").item() if input_at(node, 2) else 0
    affine = Affine.of(scale.item(), zero - (128 if dtype == UINT8 else 0))
    return values.affines.setdefault(node.output[0], affine)


def affine_of_readers(values: Values, name: str) -> Affine | None:
    """Return the quantisation to which all readers of the float `name` round it, if any."""
    affines = list[Affine]()
    names = [name]
    # The list grows during the loop, which follows the value through commuting operators.
    for value_name in names:
        if value_name in values.outputs:
            return None
        for node in values.readers[value_name]:
            if node.input[0] != value_name or node.op_type not in {
                *_COMMUTING_OPERATORS,
                "QuantizeLinear",
            }:
                return None
            if node.op_type in _COMMUTING_OPERATORS:
                names.append(node.output[0])
                continue
            try:
                affines.append(_read_affine(values, node, node.output[0]))
            except Refusal:
                return None
    return affines[0] if affines and all(map(affines[0].equals, affines)) else None


def affine_for(values: Values, operands: Sequence[str], result: str) -> Affine | None:
    """Return the quantisation of `result` if its operator can be computed on int8."""
    quantised = all(values.dtype(name) == FLOAT and values.affine(name) for name in operands)
    return affine_of_readers(values, result) if quantised and values.integers else None


def affine_unless_overflow(target: Affine | None, largest: float) -> Affine | None:
    """Return the output quantisation `target`, or None if results up to `largest` overflow int32.

    An output that was always 0 during calibration may have a scale that is too fine.
    """
    # `largest` is a real number; divided by the scale, it is the integer before clamping.
    # The limit of 2^30 is half of what int32 holds.
    return target if target and largest < float(target.scale) * 2**30 else None


def can_sum(values: Values, count: int, operands: Sequence[str]) -> bool:
    """Return whether int32 holds any sum of `count` products of the quantised `operands`."""
    spans = map(span_of, filter(None, map(values.affine, operands)))
    # `bound_sums` is false only to reproduce earlier releases, whose sums could overflow.
    return not values.bound_sums or terms_fit(count, *spans)


def real_span(values: Values, name: str) -> float:
    """Return the width of the real range that the quantised value `name` covers; 1 for floats."""
    affine = values.affine(name)
    return 255 * float(affine.scale) if affine else 1.0


def int8_codes(reals: Array, target: Affine) -> Array:
    """Quantise `reals` to int8 with the parameters `target`, as ONNX's QuantizeLinear does."""
    with np.errstate(over="ignore"):
        steps = np.rint(np.nan_to_num(reals).astype(np.float32) / target.scale)
    return np.asarray(np.clip(steps + target.zero_point, -128, 127), np.int8)


def add_lookup(
    values: Values, x: Tensor, results: Array, target: Affine, function: Graph | None = None
) -> Tensor:
    """Add a LOOKUP table on the int8 tensor `x`, and return its output.

    `results` are the real results for the inputs −128 to 127. `function` computes the same on
    floats. It may be omitted only for a clamped linear function.
    """
    options = {"table": int8_codes(results, target), "results": results, "function": function}
    return values.add("LOOKUP", x, shape=x.shape, affine=target, **options)


def quantise_to_int8(values: Values, x: Tensor, target: Affine, *, shared: bool = False) -> Tensor:
    """Add operators that quantise or requantise `x` to int8 with the parameters `target`.

    Nothing is added if `x` has these parameters already. An updatable module must keep its
    operators when it is retrained, so there the scales must be equal after any training. They are
    if `x` was computed for this very `target`, or if the caller says that they are `shared`.
    """
    if x.affine is None:
        return values.add("QUANTIZE", x, shape=x.shape, affine=target, halves_to_even=True)
    if target.equals(x.affine) and (shared or target is x.affine or not values.updatable):
        return x
    return add_lookup(values, x, x.affine.dequantise(EVERY_INT8), target)


def quantize(values: Values, node: Node) -> None:
    """Read QuantizeLinear: round its input to int8, unless it has that quantisation already."""
    (x, order) = values.stored(node.input[0])
    target = _read_affine(values, node, node.output[0])
    # The result of a reshape has the scale of its input after any training.
    shared = values.updatable and any(
        node.input[0] in writer.output and writer.op_type in _RESHAPING_OPERATORS
        for writer in values.rewriter.nodes
    )
    values.held[node.output[0]] = StoredValue(
        quantise_to_int8(values, x, target, shared=shared), order
    )


def dequantize(values: Values, node: Node) -> None:
    """Read DequantizeLinear, which computes nothing until a reader needs floats."""
    data = values.rewriter.constant(node.input[0])
    if data is None:
        (x, order) = values.stored(node.input[0])
        affine = _read_affine(values, node, node.input[0])
        values.held[node.output[0]] = StoredValue(values.reinterpret_as_int8(x, affine), order)
        return
    # A constant is kept in `values.weights` as its integers, less their zero point, and its scales.
    # The layer that reads it can then use the integers.
    attrs = attributes(node)
    scales = values.require_constant(node.input[1], "scale")
    if attrs.get("block_size") or data.dtype.kind not in "iu" or scales.dtype != FLOAT:
        raise Refusal("only integers with a float32 scale, or one for each channel, are supported")
    shape = [1] * data.ndim
    if scales.size > 1:
        shape[attrs.get("axis", 1)] = -1
    steps = data.astype(np.int64)
    if input_at(node, 2):
        steps = steps - values.require_constant(node.input[2], "zero point").reshape(shape)
    values.weights[node.output[0]] = np.asarray(steps), scales.reshape(shape)
