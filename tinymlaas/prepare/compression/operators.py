"""Computes outputs and gradients of TFLite's operators without weights, for distillation.

An element-wise operator needs no entry here: its record in `graph.operators` is enough, and its
slope is then taken numerically. Any other operator that is not here is run by LiteRT, and has no
gradient.

A rule returns an operator's result and its backward function, whose argument `d` is the gradient of
the result. Axis 0 of every array counts the samples, so an operator's own axes are shifted by one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Tensor, float_run
from tinymlaas.models.graph.operators import ACTIVATION, CLAMPS, FUSED, traits
from tinymlaas.prepare.compression.network import Network, Node, to_graph
from tinymlaas.prepare.compression.windows import KernelWindow

Back = Callable[[Array], Sequence[Array]]
"""Maps the result's gradient to the gradients of the first inputs, perhaps before broadcasting."""
Rule = Callable[[Network, Node, Sequence[Array]], tuple[Array, Back]]
# The (lower, upper) bounds of each activation, by TFLite's code for it as a fused activation.
_LIMITS = {code: CLAMPS[name] for name, code in ACTIVATION.items()}
# The step for numerical slopes, as a share of the argument. With a much smaller one, float32 would
# lose the slope.
_RELATIVE_STEP = 0.01
_MIN_LENGTH = 1e-6  # of a vector, as in TFLite's L2_NORMALIZATION


def activation_bounds(node: Node) -> tuple[float, float] | None:
    """Return the bounds to which a node's activation function clamps its output, or None."""
    return _LIMITS.get(ACTIVATION.get(node.name) or node.options.get(FUSED, 0))


def apply_activation(node: Node, result: Array) -> Array:
    """Apply the node's clamping activation (such as ReLU) to `result` in place, and return it."""
    if (bounds := activation_bounds(node)) is not None:
        np.clip(result, *bounds, out=result)
    return result


def backprop_activation(node: Node, result: Array, gradient: Array) -> Array:
    """Backpropagate the `gradient` through the node's clamping activation."""
    if (bounds := activation_bounds(node)) is None:
        return gradient
    above_lower_bound = result > bounds[0]
    return np.asarray(
        gradient
        * (above_lower_bound if bounds[1] == np.inf else above_lower_bound & (result < bounds[1]))
    )


def softmax(logits: Array) -> Array:
    """Return the softmax of `logits` along the last axis."""
    powers = np.exp(logits - logits.max(axis=-1, keepdims=True))
    return np.asarray(powers / powers.sum(axis=-1, keepdims=True))


def logistic(x: Array) -> Array:
    """Return 1 ÷ (1 + e⁻ˣ), without overflow."""
    return np.asarray(0.5 + 0.5 * np.tanh(0.5 * x))


# For the operators that training runs most: the function, and its slope from argument and result.
_UNARY: dict[str, tuple[Callable[[Array], Array], Callable[[Array, Array], Array | float]]] = {
    **dict.fromkeys(ACTIVATION, (np.copy, lambda x, y: 1.0)),
    "HARD_SWISH": (
        lambda x: x * np.clip(x / 6 + 0.5, 0, 1),
        lambda x, y: np.where(np.abs(x) < 3, x / 3 + 0.5, x > 0),
    ),
    "LOGISTIC": (logistic, lambda x, y: y * (1 - y)),
    "RSQRT": (lambda x: np.maximum(x, 1e-20) ** -0.5, lambda x, y: -0.5 * y * y * y),
    "TANH": (np.tanh, lambda x, y: 1 - y * y),
}
# The function, and the gradients of its arguments from theirs and that of the result.
_BINARY: dict[
    str, tuple[Callable[[Array, Array], Array], Callable[[Array, Array, Array], Sequence[Array]]]
] = {
    "ADD": (np.add, lambda a, b, d: (d, d)),
    "SUB": (np.subtract, lambda a, b, d: (d, -d)),
    "MUL": (np.multiply, lambda a, b, d: (d * b, d * a)),
    "MAXIMUM": (np.maximum, lambda a, b, d: (d * (a > b), d * (a <= b))),
    "MINIMUM": (np.minimum, lambda a, b, d: (d * (a < b), d * (a >= b))),
    "PRELU": (
        lambda a, b: np.where(a > 0, a, a * b),
        lambda a, b, d: (np.where(a > 0, d, d * b), d * np.minimum(a, 0)),
    ),
    "SQUARED_DIFFERENCE": (
        lambda a, b: (a - b) ** 2,
        lambda a, b, d: (2 * d * (a - b), 2 * d * (b - a)),
    ),
}


def _unary(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    function, slope = _UNARY[node.name]
    result = function(inputs[0])
    return result, lambda d: (d * slope(inputs[0], result),)


def _leaky_relu(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    slope = np.where(inputs[0] > 0, np.float32(1), np.float32(node.options["alpha"]))
    return inputs[0] * slope, lambda d: (d * slope,)


def _binary(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    function, gradients = _BINARY[node.name]
    a, b = _align_ranks(inputs)
    return function(a, b), lambda d: list(map(_unbroadcast_gradient, (a, b), gradients(a, b, d)))


def _align_ranks(arrays: Sequence[Array]) -> list[Array]:
    """Reshape batched arrays to equal ranks, so that they broadcast after the leading
    batch axis.
    """
    rank = max(x.ndim for x in arrays)
    return [x.reshape(len(x), *[1] * (rank - x.ndim), *x.shape[1:]) for x in arrays]


def _unbroadcast_gradient(x: Array, gradient: Array) -> Array:
    """Sum `gradient` over the axes along which `x` was broadcast."""
    if x.shape[1:] == gradient.shape[1:]:
        return gradient
    return np.asarray(
        gradient.sum(axis=tuple(axis for axis in range(1, x.ndim) if x.shape[axis] == 1))
    )


def _elementwise(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    """Compute any element-wise operator, and its slopes as central differences."""
    aligned = _align_ranks(inputs)
    operands = list(np.broadcast_arrays(*aligned))

    def slope(position: int) -> Array:
        step = _RELATIVE_STEP * np.maximum(np.abs(operands[position]), _RELATIVE_STEP)
        above, below = (
            _evaluate_elementwise(
                node, [*operands[:position], operands[position] + by, *operands[position + 1 :]]
            )
            for by in (step, -step)
        )
        with np.errstate(all="ignore"):  # at the edge of its domain nothing is learnt
            return np.asarray(np.nan_to_num((above - below) / (2 * step), posinf=0, neginf=0))

    def back(d: Array) -> list[Array]:
        return [_unbroadcast_gradient(x, d * slope(position)) for position, x in enumerate(aligned)]

    return _evaluate_elementwise(node, operands), back


def _evaluate_elementwise(node: Node, operands: Sequence[Array]) -> Array:
    """Return the result of an element-wise `node` for arrays of one shape."""
    if (function := traits(node.name).function) is not None:
        with np.errstate(all="ignore"):
            return np.array(function(operands[0]), FLOAT)
    graph = Graph([Tensor((x.size,)) for x in operands])
    graph.outputs = [graph.add(node.name, *graph.inputs, **node.options)]
    ((result,),) = float_run.run_samples(
        graph, [[np.ascontiguousarray(x, FLOAT).ravel() for x in operands]]
    )
    return result.reshape(operands[0].shape)


def _pool(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    """Compute a max or average pool of NHWC images."""
    images = inputs[0].reshape(-1, *inputs[0].shape[-3:])
    kernel = node.options["filter_height"], node.options["filter_width"]
    window = KernelWindow.of(node.options, kernel, images)
    is_max_pool = node.name == "MAX_POOL_2D"
    # Axes 3 and 4 run over the window. The second argument is the value of the padding.
    view = window.patches(images, -np.inf if is_max_pool else 0.0)
    if is_max_pool:
        result = view.max(axis=(3, 4), keepdims=True)
    else:
        # An average counts only the pixels that lie inside the image.
        counts = window.patches(np.ones_like(images[:1, :, :, :1])).sum(axis=(3, 4), keepdims=True)
        result = view.sum(axis=(3, 4), keepdims=True) / counts

    def back(d: Array) -> tuple[Array]:
        d = d.reshape(result.shape)
        return (
            window.sum_patch_grads(images, d * (view == result) if is_max_pool else d / counts),
        )

    return result, back


def normalised_axes(network: Network, node: Node) -> list[int]:
    """Return the axes that a reduction or a transposition names, none of them negative."""
    rank = max(len(network.shapes[node.inputs[0]]), 1)
    return [int(axis) % rank for axis in network.constants[node.inputs[1]].ravel()]


def _reduce(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    x = inputs[0]
    total = x.sum(axis=tuple({1 + axis for axis in normalised_axes(network, node)}), keepdims=True)
    share = total.size / x.size if node.name == "MEAN" else 1.0
    return total * share, lambda d: (np.broadcast_to(d.reshape(total.shape) * share, x.shape),)


def _transpose(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    order = [0, *(1 + axis for axis in normalised_axes(network, node))]
    return inputs[0].transpose(order), lambda d: (d.transpose(np.argsort(order)),)


def _pad(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    x = inputs[0]
    pads = network.constants[node.inputs[1]]
    inside = (slice(None), *(slice(a, a + n) for (a, _), n in zip(pads, x.shape[1:], strict=True)))
    fill = inputs[2].flat[0] if inputs[2:] else 0
    result = np.full((len(x), *network.shapes[node.output]), fill, FLOAT)
    result[inside] = x
    return result, lambda d: (d[inside],)


def _concatenate(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    axis = 1 + node.options["axis"] % (inputs[0].ndim - 1)
    parts = [np.broadcast_to(x, (max(map(len, inputs)), *x.shape[1:])) for x in inputs]
    ends = np.cumsum([x.shape[axis] for x in inputs])[:-1]
    return np.concatenate(parts, axis), lambda d: np.split(d, ends, axis)


def _softmax(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    beta = node.options.get("beta", 1.0)
    p = softmax(inputs[0] * beta)
    return p, lambda d: (beta * p * (d - (d * p).sum(axis=-1, keepdims=True)),)


def _l2_normalise(network: Network, node: Node, inputs: Sequence[Array]) -> tuple[Array, Back]:
    length = np.maximum(np.linalg.norm(inputs[0], axis=-1, keepdims=True), _MIN_LENGTH)
    unit = inputs[0] / length
    return unit, lambda d: ((d - unit * (d * unit).sum(axis=-1, keepdims=True)) / length,)


_RULES: dict[str, Rule] = {
    **dict.fromkeys(_UNARY, _unary),
    **dict.fromkeys(_BINARY, _binary),
    **dict.fromkeys(("AVERAGE_POOL_2D", "MAX_POOL_2D"), _pool),
    **dict.fromkeys(("MEAN", "SUM"), _reduce),
    **dict.fromkeys(("PAD", "PADV2"), _pad),
    "CONCATENATION": _concatenate,
    "LEAKY_RELU": _leaky_relu,
    "RESHAPE": lambda network, node, inputs: (inputs[0], lambda d: (d,)),
    "SOFTMAX": _softmax,
    "TRANSPOSE": _transpose,
}


def find_numpy_implementation(network: Network, node: Node) -> Rule | None:
    """Return the NumPy function that computes `node` and its gradient; None if LiteRT must
    run it.
    """
    computed = [value for value in node.inputs if value not in network.constants]
    if any(network.dtypes[value] != FLOAT for value in (*computed, *node.outputs)):
        return None
    if node.name == "PADV2" and computed != [node.inputs[0]]:
        return None
    # A pruned original learns from the vector before it (see `barrier_heads`); a student cannot.
    if node.name == "L2_NORMALIZATION" and network.is_student:
        return _l2_normalise
    return _RULES.get(node.name, _elementwise if traits(node.name).elementwise else None)


def run_in_litert(network: Network, node: Node, inputs: Sequence[Array]) -> list[Array]:
    """Compute the outputs of `node` with the LiteRT interpreter, one sample at a time."""
    graph, tensors = to_graph(network, [node])
    computed = {
        v: x for v, x in zip(node.inputs, inputs, strict=True) if v not in network.constants
    }
    graph.inputs = [tensors[value] for value in computed]
    graph.outputs = [tensors[value] for value in node.outputs]
    count = max(map(len, inputs))
    samples = ([np.array(x[row]) for x in computed.values()] for row in range(count))
    return [
        np.stack(output_rows)
        for output_rows in zip(*float_run.run_samples(graph, samples), strict=True)
    ]
