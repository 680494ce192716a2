"""Rewrites a graph so that it uses only what standard TFLite interpreters support.

The graph may hold three things that only our compiler accepts: operators that TFLite lacks,
explicit padding amounts, and ranks above `PLAIN_RANK`. An operator that has no TFLite equivalent
stays in the graph, and the caller must refuse it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import groupby
from math import prod

import numpy as np

from tinymlaas.models.graph import (
    FLOAT,
    PLAIN_RANK,
    Graph,
    Operator,
    Rule,
    Tensor,
    constant,
    expand_recurrent,
    indices,
)
from tinymlaas.models.graph import expand_lookups as lookups
from tinymlaas.models.graph import expand_windows as windows
from tinymlaas.models.graph.fusion import merge_reshapes
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.graph.substitutes import clip, concat, erf, multiply, plus

_LOGARITHM = (0.83742, 0.0209, 0.55898, 0.99659)
"""The coefficients of u⁴ to u in −log(1 − u), fitted by least squares from 0 to ½."""
_MAX_FLOAT = float(np.finfo(FLOAT).max)
# The operators whose last result holds positions of elements.
_POSITION_FINDERS = ("ARG_MAX", "ARG_MIN", "SUPPRESSION", "TOP_K")
# The operators whose result is negative only if an operand is.
_SIGN_KEEPERS = ("ADD", "CONCATENATION", "DIV", "MAXIMUM", "MINIMUM", "MUL", "PACK", "PADV2")
# The same holds for these and for moves, but only of the first operand: the others are positions.
_FIRST_SIGN_KEEPERS = ("CAST", "GATHER", "REDUCE_MAX", "REDUCE_MIN", "SUM", "TAKE", "TAKE_ND")


def expand_to_tflite(graph: Graph) -> Graph:
    """Return `graph` rewritten in TFLite's operators. Its tensors may be changed in place."""
    graph = graph.apply_rule(_dispatch_by_operator(_LAYERS)).apply_rule(_reshape_to_supported_rank)
    return graph.apply_rule(_dispatch_by_operator(_FUNCTIONS)).apply_rule(merge_reshapes)


def wrap_negative_indices(graph: Graph, operator: Operator) -> Tensor | None:
    """Give a TAKE or TAKE_ND indices that count from the start, as TFLite's GATHER needs them.

    That is index + size × (1 if index < 0 else 0), in integer operators that TFLM has.
    """
    if operator.name not in ("TAKE", "TAKE_ND"):
        return None
    table, positions = operator.inputs
    if graph.find_producer(positions, "ARG_MAX") or graph.find_producer(positions, "ARG_MIN"):
        return None
    if operator.name == "TAKE":
        sizes = np.array(table.shape[operator.option("axis")])
    else:
        sizes = np.array(table.shape[: positions.shape[-1]])
    dtype = positions.dtype
    negatives = graph.add("MINIMUM", positions, constant(0, dtype))
    signs = graph.add("MAXIMUM", negatives, constant(-1, dtype))
    wrapped = graph.add("ADD", positions, graph.add("MUL", signs, constant(-sizes, dtype)))
    return graph.add_copy(operator, [table, wrapped], operator.outputs[0].shape)


def wrap_computed_negative_indices(graph: Graph, operator: Operator) -> Tensor | None:
    """Apply `wrap_negative_indices` only where the model itself can make an index negative.

    Indices that are inputs, such as an embedding's tokens, then cost no further layers.
    """
    if operator.name in ("TAKE", "TAKE_ND") and _can_become_negative(graph, operator.inputs[1]):
        return wrap_negative_indices(graph, operator)
    return None


def _can_become_negative(graph: Graph, positions: Tensor) -> bool:
    """Return whether `positions` may be negative although no integer input of the model is."""
    sources = [positions]
    for x in sources:  # grows in the loop
        producer = graph.writers.get(x)
        if x.dtype.kind == "f" or (x.data is not None and (x.data < 0).any()):
            return True
        if producer is None or x.dtype.kind in "bu":
            continue
        if producer.name in _POSITION_FINDERS and x is producer.outputs[-1]:
            continue
        if producer.name == "FLOOR_MOD":  # the result has the sign of the divisor
            operands = producer.inputs[1:]
        elif producer.name in _SIGN_KEEPERS:
            operands = producer.inputs
        elif producer.name in _FIRST_SIGN_KEEPERS or traits(producer.name).moves:
            operands = producer.inputs[:1]
        else:
            return True
        sources += [operand for operand in operands if operand not in sources]
    return False


def _dispatch_by_operator(table: dict[str, Rule]) -> Rule:
    """Return a rule that dispatches on the type of the operator."""
    return lambda graph, op: table[op.name](graph, op) if op.name in table else None


def _reshape_to_supported_rank(graph: Graph, operator: Operator) -> Tensor | None:
    """Reshape the operands of an element-wise operator to a rank that the kernels support.

    If only scalars are broadcast, the operator works in the shape that its first full operand had
    before it was reshaped. That leaves no reshapes between 1-D layers, which are stored as images
    of height 1. Otherwise, above `PLAIN_RANK`, adjacent axes that broadcast alike are merged.
    """
    if not traits(operator.name).elementwise:
        return None
    shape = operator.outputs[0].shape
    operands = operator.inputs
    non_scalars = [x for x in operands if prod(x.shape) > 1]
    if non_scalars and all(x.shape == shape for x in non_scalars):
        stored = non_scalars[0]
        while reshape := graph.find_producer(stored, "RESHAPE"):
            stored = reshape.inputs[0]
        common_shape = stored.shape if len(stored.shape) <= PLAIN_RANK else (prod(shape),)
        shapes = [common_shape if x in non_scalars else () for x in operands]
    elif len(shape) > PLAIN_RANK:
        aligned = [(1,) * (len(shape) - len(x.shape)) + x.shape for x in operands]
        non_unit = [axis for axis, size in enumerate(shape) if size > 1]
        runs = [list(run) for _, run in groupby(non_unit, lambda a: [s[a] == 1 for s in aligned])]
        shapes = [tuple(prod(sizes[a] for a in run) for run in runs) for sizes in aligned]
    else:
        return None
    inputs = list(map(graph.reshape, operands, shapes))
    return graph.reshape(graph.add_copy(operator, inputs, np.broadcast_shapes(*shapes)), shape)


def _to_matrix(graph: Graph, operator: Operator) -> Tensor | None:
    """Flatten the input of an operator that works along the last axis to a matrix.

    This is always done for FULLY_CONNECTED, and for the others only above `PLAIN_RANK`.
    """
    (x, *parameters) = operator.inputs
    shape = operator.outputs[0].shape
    if len(x.shape) == 2 or (operator.name != "FULLY_CONNECTED" and len(x.shape) <= PLAIN_RANK):
        return None
    rows = graph.reshape(x, (prod(x.shape[:-1]), x.shape[-1]))
    return graph.reshape(
        graph.add_copy(operator, [rows, *parameters], (rows.shape[0], shape[-1])), shape
    )


def _normalise_reduce(graph: Graph, operator: Operator) -> Tensor | None:
    """Reduce only over axes longer than 1, and with ``keep_dims``, which most kernels expect."""
    (x, axes) = operator.inputs
    result = operator.outputs[0]
    assert axes.data is not None  # noqa: S101 - for the type checker
    long_axes = [axis for axis in axes.data.tolist() if x.shape[axis] != 1]
    if not long_axes:
        return graph.reshape(x, result.shape) if x.affine == result.affine else None
    shape = [1 if axis in long_axes else size for axis, size in enumerate(x.shape)]
    reduced = graph.add_copy(operator, [x, indices(long_axes)], shape, keep_dims=True)
    return graph.reshape(reduced, result.shape)


def _top_k(graph: Graph, operator: Operator) -> Tensor:
    """Add TFLite's TOPK_V2 in place of a TOP_K operator, and return the tensor of its values.

    TOPK_V2 finds only the largest values, so for the smallest its input and result are negated.
    """
    (x,) = operator.inputs
    (values, positions) = operator.outputs
    if operator.options["largest"]:
        results = [replace(values), Tensor(values.shape, np.dtype(np.int32))]
        graph.append(Operator("TOPK_V2", [x, indices(values.shape[-1])], results, {}, graph.origin))
        graph.append(Operator("CAST", results[1:], [positions], {}, graph.origin))
        return results[0]

    def smallest(real: Tensor) -> Tensor:
        outputs = [Tensor(values.shape, real.dtype), positions]
        largest = Operator("TOP_K", [multiply(graph, real, -1)], outputs, {"largest": True})
        return multiply(graph, _top_k(graph, largest), -1)

    return lookups.compute_in_float(graph, x, values.affine, smallest)


def _divide_positions(graph: Graph, operator: Operator) -> Tensor | None:
    """Divide int64 positions in int32, since TFLite has no DIV of int64.

    A detector finds its best boxes so, from positions in the flat list of all classes' scores.
    """
    if operator.outputs[0].dtype != np.int64 or not _holds_positions(graph, operator.inputs):
        return None
    operands = [
        graph.add("CAST", x, dtype=np.int32) if x.data is None else indices(x.data)
        for x in operator.inputs
    ]
    return graph.add("CAST", graph.add("DIV", *operands), dtype=np.int64)


def _holds_positions(graph: Graph, tensors: list[Tensor]) -> bool:
    """Return whether `tensors` follow only from positions of elements and small constants."""
    sources = list(tensors)
    for x in sources:  # grows in the loop
        if x.data is not None:
            if np.abs(x.data).max(initial=0) > np.iinfo(np.int32).max:
                return False
        elif x.dtype.kind == "f" or x not in graph.writers:
            return False
        elif not graph.find_producer(x, "ARG_MAX", "ARG_MIN", "TOPK_V2"):
            sources += [source for source in graph.writers[x].inputs if source not in sources]
    return True


def _hoist_quantize(graph: Graph, operator: Operator) -> Tensor | None:
    """Move a QUANTIZE before the reshapes and transposes of its input.

    Accelerators can run these operators only on int8.
    """
    x = operator.inputs[0]
    moves = list[Operator]()
    while (
        x.dtype == FLOAT
        and graph.has_single_reader(x)
        and (move := graph.find_producer(x, "RESHAPE", "TRANSPOSE"))
    ):
        moves.insert(0, move)
        x = move.inputs[0]
    if not moves:
        return None
    x = graph.add_copy(operator, [x], x.shape)
    for move in moves:
        x = graph.add_move(move.name, x, *move.inputs[1:], shape=move.outputs[0].shape)
    return x


def _rename_operator_rule(name: str) -> Rule:
    """Return a rule that changes the type of an operator to `name`."""
    return lambda graph, op: graph.add_copy(replace(op, name=name), op.inputs, op.outputs[0].shape)


def _clip(graph: Graph, x: Tensor, low: float, high: float) -> Tensor:
    if (low, high) == (-1, 1):
        return graph.add("RELU_N1_TO_1", x)
    # A limit at the end of the float32 range means that this side is unbounded.
    return clip(graph, x, *(end if abs(end) < _MAX_FLOAT else end * np.inf for end in (low, high)))


def _hard_sigmoid(graph: Graph, x: Tensor, alpha: float, beta: float) -> Tensor:
    """Compute clip(alpha × x + beta, 0, 1) with a RELU6, which the preceding operator can fuse."""
    limited = graph.add("RELU6", plus(graph, multiply(graph, x, 6 * alpha), 6 * beta))
    return multiply(graph, limited, 1 / 6)


def _scaled_elu(graph: Graph, x: Tensor, alpha: float, gamma: float) -> Tensor:
    result = graph.add("ELU", x)
    if alpha != 1:
        result = graph.add("LEAKY_RELU", result, alpha=alpha)
    return multiply(graph, result, gamma)


def _softplus(graph: Graph, x: Tensor) -> Tensor:
    """Compute log(1 + eˣ) as max(x, 0) − log(1 − u), where u = sigmoid(−|x|) is at most ½.

    Microcontroller runtimes have no integer kernel for the logarithm. In this range a polynomial
    approximates it to within 0.0002.
    """
    u = graph.add("LOGISTIC", graph.add("MINIMUM", x, multiply(graph, x, -1)))
    # Evaluate the polynomial by Horner's rule.
    polynomial = multiply(graph, u, _LOGARITHM[0])
    for coefficient in _LOGARITHM[1:]:
        polynomial = graph.add("MUL", plus(graph, polynomial, coefficient), u)
    return graph.add("ADD", graph.add("RELU", x), polynomial)


def _rule_from_formula(function: Callable[..., Tensor]) -> Rule:
    """Return a rule that calls `function` with the graph, the first input and the options."""
    return lambda graph, op: function(graph, op.inputs[0], **op.options)


_LAYERS: dict[str, Rule] = {
    **dict.fromkeys(("AVERAGE_POOL_2D", "GENERAL_POOL_2D", "MAX_POOL_2D"), windows.pool),
    **dict.fromkeys(("CONV_2D", "DEPTHWISE_CONV_2D"), windows.convolution),
    **dict.fromkeys(("FULLY_CONNECTED", "L2_NORMALIZATION", "LOG_SOFTMAX", "SOFTMAX"), _to_matrix),
    **dict.fromkeys(("MEAN", "REDUCE_MAX", "REDUCE_MIN", "REDUCE_PROD", "SUM"), _normalise_reduce),
    "CONCATENATION": lambda graph, op: concat(graph, op.inputs, op.options["axis"]),
    "RECURRENT": expand_recurrent.recurrent_to_loop,
    "QUANTIZE": _hoist_quantize,
    "RELABEL": lookups.expand_relabel,
    "RESAMPLE": windows.resample,
    "TAKE": _rename_operator_rule("GATHER"),
    "TAKE_ND": _rename_operator_rule("GATHER_ND"),
    "TOP_K": _top_k,
    "TRANSPOSE_CONV": windows.transposed_convolution,
}
_FUNCTIONS: dict[str, Rule] = {
    "CLIP": _rule_from_formula(_clip),
    "DIV": _divide_positions,
    "ERF": _rule_from_formula(erf),
    "HARD_SIGMOID": _rule_from_formula(_hard_sigmoid),
    "LOOKUP": lambda graph, op: lookups.expand(graph, op, expand_to_tflite),
    "MISH": _rule_from_formula(lambda g, x: g.add("MUL", x, g.add("TANH", _softplus(g, x)))),
    "RECIPROCAL": _rule_from_formula(lambda g, x: g.add("DIV", constant(1), x)),
    "SCALED_ELU": _rule_from_formula(_scaled_elu),
    "SOFTPLUS": _rule_from_formula(_softplus),
    "SOFTSIGN": _rule_from_formula(lambda g, x: g.add("DIV", x, plus(g, g.add("ABS", x), 1))),
}
