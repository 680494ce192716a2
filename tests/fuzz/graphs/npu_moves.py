"""Random int8 graphs whose branches alternate between an NPU and its core, and then join."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs import tflite_moves as moves
from tests.fuzz.graphs.graph import Graph
from tests.fuzz.graphs.tflite_graph import TfliteGrower


def _same_size_layer(grower: TfliteGrower, x: str) -> str:
    """Add a layer that keeps the height and the width. An NPU runs only some of these."""
    window = {"table": "Pool2D", "filterHeight": 3, "filterWidth": 3, "strideH": 1, "strideW": 1}
    return grower.pick(
        lambda: moves.any_conv(grower, x),
        lambda: moves.any_conv(grower, x),
        lambda: grower(grower.pick("LOGISTIC", "TANH", "RELU", "HARD_SWISH"), x),
        lambda: grower("MUL", x, grower("LOGISTIC", x), table="Mul"),
        lambda: grower(grower.pick("MAX_POOL_2D", "AVERAGE_POOL_2D"), x, **window),
        lambda: grower(grower.pick("NEG", "SQUARE"), x),
        lambda: grower("LOG_SOFTMAX", x),
        lambda: chain_functions(grower, x),
        lambda: convolve_in_groups(grower, x, stride=1),
    )()


def chain_functions(grower: TfliteGrower, x: str) -> str:
    """Add functions of `x` and of one another, which an NPU computes as lookup tables."""
    results = [x]

    def add_function() -> str:
        first, second = grower.pick(*results[-2:]), grower.pick(*results)
        name = grower.pick("ADD", "MUL", "MUL", "SUB")
        number = np.float32(grower.pick(0.5, -1.5, 3, 1 / 6))
        return grower.pick(
            lambda: grower(grower.pick("LOGISTIC", "TANH", "HARD_SWISH", "ABS", "RELU"), first),
            lambda: grower("LEAKY_RELU", first, table="LeakyRelu", alpha=float(number) / 4),
            lambda: grower(name, first, second, table=name.title(), **moves.fused(grower)),
            lambda: grower(name, first, number, table=name.title()),
            lambda: grower(grower.pick("MAXIMUM", "MINIMUM"), first, number),
            lambda: grower.narrow(grower("NEG", first)),
            lambda: grower("RESHAPE", first, list(grower.shape(first))),
        )()

    for _ in range(grower.between(1, 5)):
        results.append(add_function())
    return results[-1]


def transpose_between_activations(grower: TfliteGrower, x: str) -> str:
    """Add a layer, a transposition and a function, which an NPU's compiler may fuse."""
    x = _same_size_layer(grower, moves.ranked(grower, x, 4))
    return chain_functions(grower, moves.transpose(grower, x))


def convolve_in_groups(grower: TfliteGrower, x: str, stride: int | None = None) -> str:
    """Add a grouped convolution. Without a `stride`, that and the padding are drawn."""
    x = moves.ranked(grower, x, 4)
    depth = grower.shape(x)[3]
    groups = grower.pick(*(n for n in range(min(2, depth), depth + 1) if depth % n == 0))
    count = groups * grower.pick(1, 1, 2, 5, 17)
    window = grower.pick(1, 2, 3), grower.pick(1, 3)
    operands = [grower.weights(count, *window, depth // groups), grower.weights(count)]
    how = {"strideH": stride or grower.pick(1, 2), "strideW": stride or grower.pick(1, 2, 3)}
    how |= {"padding": 0 if stride else grower.pick(0, 0, 1), **moves.fused(grower)}
    return grower("CONV_2D", x, *operands, table="Conv2D", **how)


def enlarge(grower: TfliteGrower, x: str) -> str:
    """Resize by small whole factors, as the decoder of a U-Net or the neck of a detector does."""
    x = moves.ranked(grower, x, 4)
    name, table = grower.pick(("BILINEAR", "Bilinear"), ("NEAREST_NEIGHBOR", "NearestNeighbor"))
    how = grower.pick({}, {"alignCorners": True}, *[{"halfPixelCenters": True}] * 2)
    factors = grower.pick((2, 2), (2, 2), (2, 2), (4, 4), (1, 2), (8, 2), (3, 3))
    corner = int("alignCorners" in how)
    size = (np.subtract(grower.shape(x)[1:3], corner) * factors + corner).tolist()
    return grower(f"RESIZE_{name}", x, size, table=f"Resize{table}", **how)


def repeat_pixels(grower: TfliteGrower, x: str) -> str:
    """Upsample one axis as Keras 3 does, with a TILE between two reshapes."""
    shape = list(grower.shape(x := moves.ranked(grower, x, 4)))
    axis, count = grower.pick(1, 2), grower.pick(2, 2, 3)
    x = grower("RESHAPE", x, [*shape[: axis + 1], 1, *shape[axis + 1 :]])
    x = grower("TILE", x, [count if position == axis + 1 else 1 for position in range(5)])
    shape[axis] *= count
    return grower("RESHAPE", x, shape)


def join_branches(grower: TfliteGrower, x: str) -> str:
    """Concatenate branches of one tensor, as an Inception block or the end of a detector does."""
    x = moves.ranked(grower, x, 4)
    branches = []
    for _ in range(grower.between(2, 4)):
        branch = x
        for _ in range(grower.between(0, 3)):
            branch = _same_size_layer(grower, branch)
        branches.append(branch)
    if grower.chance(0.3):  # as a detector's rows
        branches = [grower("RESHAPE", y, [1, -1, 1]) for y in branches]
        return grower("CONCATENATION", *branches, table="Concatenation", axis=1)
    return grower("CONCATENATION", *branches, table="Concatenation", axis=3)


def normalise_as_keras(grower: TfliteGrower, x: str) -> str:
    return moves.keras_layer_norm(grower, moves.at_most_4(grower, x))


def grown_with_branches(rng: np.random.Generator) -> Graph:
    """Return a graph of int8 with parallel branches, which splits and joins tensors."""
    grower = TfliteGrower(rng, quantised=True)
    grower.most_elements = 4000
    grower.input([1, grower.between(1, 6), grower.between(2, 6), grower.between(2, 20)])
    choices = (join_branches, join_branches, join_branches, normalise_as_keras, moves.gated)
    choices += (moves.any_conv, moves.any_dense, moves.split, moves.concat, moves.transpose)
    choices += (moves.reshape, moves.pad, moves.activation, moves.softmax)
    choices += (chain_functions, chain_functions, convolve_in_groups, convolve_in_groups)
    choices += (enlarge, enlarge, enlarge, repeat_pixels, transpose_between_activations)
    grower.grow(choices, grower.between(1, 4))
    return grower.graph
