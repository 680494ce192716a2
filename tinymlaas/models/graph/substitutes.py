"""Replaces float operators that have no integer kernel on microcontrollers by equivalents
that do.

- GELU, Erf, Softplus and division become sequences of operators that have integer kernels.
- A product over an axis is computed in floats and rounded once, since its partial products do not
  fit one int8 scale.

Each rule adds operators to the graph and returns the tensor that replaces the operator's output, or
returns None to keep the operator.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import reduce
from math import prod, sqrt

import numpy as np

from tinymlaas.models.graph import (
    FLOAT,
    Graph,
    Operator,
    Rule,
    Tensor,
    constant,
    indices,
)
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, FUSED_TANH, VALID, WEIGHTED

# The highest power that is replaced by repeated multiplication.
_MAX_EXPONENT = 8
_MAX_CONCAT_INPUTS = 10
"""TFLM's CONCATENATION takes no more inputs."""
_ERF_IS_ONE = 2.75
"""From here on erf is within 0.0001 of 1."""


def substitute_operators(graph: Graph, table: dict[str, Rule]) -> Graph:
    """Rewrite each float operator of `graph` by the rule that `table` has for its type."""

    def rule(new: Graph, operator: Operator) -> Tensor | None:
        substitute = table.get(operator.name)
        return substitute(new, operator) if substitute and not is_quantised(operator) else None

    return graph.apply_rule(rule)


def restore_square_roots(graph: Graph) -> Graph:
    """Return `graph` with SQRT in place of each x × RSQRT(x), which in floats is NaN at 0.

    That product is the integer form of a square root. All tensors stay, even if now unused.
    """

    def restored(operator: Operator) -> Operator:
        x = operator.inputs[0]
        plain = operator.name == "MUL" and not any(operator.options.values())
        root = graph.find_producer(operator.inputs[1], "RSQRT") if plain else None
        if root is None or root.inputs[0] is not x:
            return operator
        return Operator("SQRT", [x], operator.outputs, {}, operator.origin)

    return Graph.of(graph.inputs, list(map(restored, graph.operators)), graph.outputs)


def is_quantised(operator: Operator) -> bool:
    """Return whether the output of `operator` is a quantised integer tensor."""
    return any(x.affine and x.dtype.kind != "f" for x in operator.outputs[:1])


def clip(graph: Graph, x: Tensor, low: float, high: float) -> Tensor:
    """Add operators to `graph` that clamp `x` to `low` … `high`; either may be infinite."""
    if low == 0 and x.dtype == FLOAT:
        if high == 6:
            return graph.add("RELU6", x)
        x = graph.add("RELU", x)
    elif np.isfinite(low):
        x = graph.add("MAXIMUM", x, constant(low, x.dtype))
    return graph.add("MINIMUM", x, constant(high, x.dtype)) if np.isfinite(high) else x


def multiply(graph: Graph, x: Tensor, factor: float) -> Tensor:
    """Add a MUL of `x` by the constant `factor` to `graph`, unless the factor is 1."""
    return x if np.isclose(factor, 1) else graph.add("MUL", x, constant(factor, x.dtype))


def plus(graph: Graph, x: Tensor, offset: float) -> Tensor:
    """Add an ADD of the constant `offset` to `x` to `graph`, unless the offset is 0."""
    return graph.add("ADD", x, constant(offset, x.dtype)) if offset else x


def erf(graph: Graph, x: Tensor) -> Tensor:
    """Add operators that approximate the error function to 0.0004.

    This is the tanh formula of GELU (Hendrycks and Gimpel, 2016).
    """
    clipped = clip(graph, x, -_ERF_IS_ONE, _ERF_IS_ONE)
    # erf(x) ≈ tanh(2/√π × (x + 2 × 0.044715 × x³))
    slope = 2 / sqrt(np.pi)
    square = multiply(graph, graph.add("MUL", clipped, clipped), 2 * 0.044715 * slope)
    return graph.add("TANH", graph.add("MUL", clipped, plus(graph, square, slope)))


def _gelu(graph: Graph, operator: Operator) -> Tensor:
    """Compute GELU as x × (1 + erf(x / √2)) / 2."""
    x = operator.inputs[0]
    gate = multiply(graph, plus(graph, erf(graph, multiply(graph, x, sqrt(0.5))), 1), 0.5)
    return graph.add("MUL", x, gate)


def _divide(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace a float division by a product with the reciprocal of the divisor.

    A computed divisor must be positive, because its reciprocal is built from RSQRT.
    """
    x, divisor = operator.inputs
    if x.dtype != FLOAT:
        return None
    reshape = graph.find_producer(divisor, "RESHAPE")
    if divisor.data is not None:
        with np.errstate(divide="ignore"):
            inverse = constant(1 / divisor.data)
    elif root := graph.find_producer(reshape.inputs[0] if reshape else divisor, "SQRT"):
        inverse = graph.reshape(graph.add("RSQRT", *root.inputs), divisor.shape)
    else:
        inverse_root = graph.add("RSQRT", divisor)
        inverse = graph.add("MUL", inverse_root, inverse_root)
    return graph.add("MUL", x, inverse, **{FUSED: operator.options.get(FUSED, 0)})


def _power(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace a POW by a root or by products, if its exponent is ±0.5 or a small whole number."""
    x = operator.inputs[0]
    exponent = operator.inputs[1].data
    if exponent is None or np.ptp(exponent) or x.shape != operator.outputs[0].shape:
        return None
    power = float(exponent.flat[0])
    if abs(power) == 0.5:
        return graph.add("SQRT" if power > 0 else "RSQRT", x)
    if power in range(1, _MAX_EXPONENT + 1):
        return reduce(lambda a, b: graph.add("MUL", a, b), [x] * int(power))
    return None


def _matmul(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace a BATCH_MATMUL with a constant second operand by a FULLY_CONNECTED."""
    x = operator.inputs[0]
    weights = operator.inputs[1].data
    if weights is None or prod(weights.shape[:-2]) != 1 or operator.options.get("adj_x"):
        return None
    matrix = weights.reshape(weights.shape[-2:])
    product = graph.dense(x, matrix if operator.options.get("adj_y") else matrix.T)
    return graph.reshape(product, operator.outputs[0].shape)


def _normalise_weighted_layer(graph: Graph, operator: Operator) -> Tensor | None:
    """Give a convolution a zero bias if it has none, and split a fused tanh into its
    own operator.
    """
    inputs = operator.inputs
    shape = operator.outputs[0].shape
    options = operator.options
    if operator.name != "FULLY_CONNECTED" and len(inputs) == WEIGHTED[operator.name].bias:
        inputs = [*inputs, constant(np.zeros(shape[-1]))]
    if tanh := options.get(FUSED) == FUSED_TANH:
        options = options | {FUSED: 0}
    result = graph.add(operator.name, *inputs, shape=shape, dtype=FLOAT, **options)
    return graph.add("TANH", result) if tanh else result


def _concatenation(graph: Graph, operator: Operator) -> Tensor | None:
    """Split a CONCATENATION's fused activation, which integer kernels ignore, into its own
    operator.
    """
    name = {code: name for name, code in ACTIVATION.items()}.get(operator.options.get(FUSED, 0))
    if name is None:
        return None
    shape = operator.outputs[0].shape
    axis = operator.options["axis"]
    return graph.add(name, graph.add(operator.name, *operator.inputs, shape=shape, axis=axis))


def _cast(graph: Graph, operator: Operator) -> Tensor | None:
    """Remove a CAST to the same type, and replace one from bool to float by a selection."""
    x = operator.inputs[0]
    result = operator.outputs[0]
    if x.dtype == result.dtype:
        return x
    if x.dtype == np.bool_ and result.dtype == FLOAT:
        return graph.add("SELECT_V2", x, constant(1), constant(0), dtype=FLOAT)
    return None


def _reshape(graph: Graph, operator: Operator) -> Tensor:
    return graph.reshape(operator.inputs[0], operator.outputs[0].shape)


def _rule_on_first_input(function: Callable[[Graph, Tensor], Tensor]) -> Rule:
    return lambda graph, operator: function(graph, operator.inputs[0])


def _hard_swish(graph: Graph, x: Tensor) -> Tensor:
    """Compute x × relu6(x + 3) / 6."""
    limited = graph.add("ADD", x, constant(3), fused_activation_function=ACTIVATION["RELU6"])
    return graph.add("MUL", x, multiply(graph, limited, 1 / 6))


def _elu(graph: Graph, x: Tensor) -> Tensor:
    """Compute ELU without exp: below 0, eˣ − 1 is 2t ÷ (1 − t) for t = tanh(x ÷ 2)."""
    t = graph.add("TANH", multiply(graph, clip(graph, x, -np.inf, 0), 0.5))
    root = graph.add("RSQRT", graph.add("SUB", constant(1), t))
    negative_part = graph.add("MUL", multiply(graph, t, 2), graph.add("MUL", root, root))
    return graph.add("ADD", graph.add("RELU", x), negative_part)


def _prelu(graph: Graph, operator: Operator) -> Tensor:
    x, slopes = operator.inputs
    negative_part = graph.add("MUL", clip(graph, x, -np.inf, 0), slopes)
    return graph.add("ADD", graph.add("RELU", x), negative_part)


def _l2_normalization(graph: Graph, x: Tensor) -> Tensor:
    squares = graph.add("MUL", x, x)
    shape = (*x.shape[:-1], 1)
    total = graph.add("SUM", squares, indices([len(shape) - 1]), shape=shape, keep_dims=True)
    return graph.add("MUL", x, graph.add("RSQRT", plus(graph, total, 1e-12)))  # zeros stay zeros


def _reduce_max_as_pool(graph: Graph, operator: Operator) -> Tensor | None:
    x = operator.inputs[0]
    axes = operator.inputs[1].data
    if axes is None or x.dtype != FLOAT:
        return None
    pooled = add_max_as_pool(graph, x, (axes.ravel() % len(x.shape)).tolist())
    return pooled and graph.reshape(pooled, operator.outputs[0].shape)


def add_max_as_pool(graph: Graph, x: Tensor, axes: Sequence[int]) -> Tensor | None:
    """Take the maximum over neighbouring axes by a pool, which has faster kernels and int16."""
    if not axes or len(set(axes)) != max(axes) + 1 - min(axes):
        return None
    first = min(axes)
    end = max(axes) + 1
    before, after = prod(x.shape[:first]), prod(x.shape[end:])
    height, width = x.shape[first], prod(x.shape[first + 1 : end])
    window = {"filter_height": height, "filter_width": width, "stride_h": 1, "stride_w": 1}
    image = graph.reshape(x, (before, height, width, after))
    shape = (before, 1, 1, after)
    return graph.add_move("MAX_POOL_2D", image, shape=shape, padding=VALID, **window)


def _reduce_prod(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace REDUCE_PROD, which TFLM lacks, by repeatedly multiplying the tensor's halves."""
    x = operator.inputs[0]
    axes = operator.inputs[1].data
    if axes is None or x.dtype != FLOAT:
        return None
    for axis in sorted(set((axes.ravel() % len(x.shape)).tolist())):

        def part(tensor: Tensor, span: range, axis: int = axis) -> Tensor:
            sizes = enumerate(tensor.shape)
            return graph.slice(tensor, [span if dim == axis else range(n) for dim, n in sizes])

        while (size := x.shape[axis]) > 1:
            half = size // 2
            parts = [graph.add("MUL", part(x, range(half)), part(x, range(half, 2 * half)))]
            if size % 2:
                parts.append(part(x, range(size - 1, size)))
            x = concat(graph, parts, axis)
    return graph.reshape(x, operator.outputs[0].shape)


def _depth_space_as_transpose(graph: Graph, operator: Operator) -> Tensor:
    """Write SPACE_TO_DEPTH or DEPTH_TO_SPACE as a transposition."""
    x = operator.inputs[0]
    block = operator.options["block_size"]
    batch, height, width, depth = x.shape
    if operator.name == "SPACE_TO_DEPTH":
        rows = graph.reshape(x, (batch * height // block, block, width // block, block * depth))
    else:
        rows = graph.reshape(x, (batch * height, width, block, depth // block))
    return graph.reshape(graph.transpose(rows, (0, 2, 1, 3)), operator.outputs[0].shape)


def _tile(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace TILE or BROADCAST_TO by concatenations, as TFLM lacks TILE."""
    x = operator.inputs[0]
    if operator.inputs[1].data is None:
        return None
    if operator.name == "BROADCAST_TO":
        x = graph.reshape(x, (1,) * (len(operator.outputs[0].shape) - len(x.shape)) + x.shape)
    for axis, size in enumerate(operator.outputs[0].shape):
        if size // x.shape[axis] > _MAX_CONCAT_INPUTS:
            return None
        x = concat(graph, [x] * (size // x.shape[axis]), axis)
    return x


def concat(graph: Graph, parts: list[Tensor], axis: int) -> Tensor:
    """Return `parts` concatenated along `axis`."""
    if len(parts) == 1:
        return parts[0]
    if len(parts) > _MAX_CONCAT_INPUTS:
        starts = range(0, len(parts), _MAX_CONCAT_INPUTS)
        return concat(
            graph, [concat(graph, parts[i : i + _MAX_CONCAT_INPUTS], axis) for i in starts], axis
        )
    shape = list(parts[0].shape)
    shape[axis] = sum(part.shape[axis] for part in parts)
    return graph.add_move("CONCATENATION", *parts, shape=shape, axis=axis)


def _lookup_as_gather(graph: Graph, operator: Operator) -> Tensor:
    row_indices, table = operator.inputs
    return graph.add("GATHER", table, row_indices, shape=operator.outputs[0].shape, axis=0)


# The quantiser applies this table, then fuses operators, and then applies `AFTER_FUSION`.
BEFORE_FUSION: dict[str, Rule] = {
    **dict.fromkeys(WEIGHTED, _normalise_weighted_layer),
    **dict.fromkeys(("EXPAND_DIMS", "RESHAPE", "SQUEEZE"), _reshape),
    **dict.fromkeys(("BROADCAST_TO", "TILE"), _tile),
    **dict.fromkeys(("DEPTH_TO_SPACE", "SPACE_TO_DEPTH"), _depth_space_as_transpose),
    "ADD_N": lambda graph, op: reduce(lambda a, b: graph.add("ADD", a, b), op.inputs),
    "BATCH_MATMUL": _matmul,
    "CAST": _cast,
    "CONCATENATION": _concatenation,
    "DIV": _divide,
    "EMBEDDING_LOOKUP": _lookup_as_gather,
    "GELU": _gelu,
    "NEG": _rule_on_first_input(lambda graph, x: multiply(graph, x, -1)),
    "POW": _power,
    "REDUCE_MAX": _reduce_max_as_pool,
    "RELU_0_TO_1": _rule_on_first_input(lambda graph, x: clip(graph, x, 0, 1)),
    "SQUARE": _rule_on_first_input(lambda graph, x: graph.add("MUL", x, x)),
    "ZEROS_LIKE": _rule_on_first_input(lambda _, x: constant(np.zeros(x.shape), x.dtype)),
}
AFTER_FUSION: dict[str, Rule] = {
    "SQRT": _rule_on_first_input(lambda graph, x: graph.add("MUL", x, graph.add("RSQRT", x))),
    "RELU_N1_TO_1": _rule_on_first_input(lambda graph, x: clip(graph, x, -1, 1)),
}
IN_FLOATS: dict[str, Rule] = {"REDUCE_PROD": _reduce_prod}
"""What these become is best computed in floats, between one DEQUANTIZE and one QUANTIZE.

Most partial products are far smaller than the largest, so rounding each of them loses the result.
They apply if all inputs but the first are constant.
"""
# The quantiser applies these in addition if the activations are to be int16.
FOR_INT16: dict[str, Rule] = {
    "ELU": _rule_on_first_input(_elu),
    "HARD_SWISH": _rule_on_first_input(_hard_swish),
    "L2_NORMALIZATION": _rule_on_first_input(_l2_normalization),
    "PRELU": _prelu,
}
