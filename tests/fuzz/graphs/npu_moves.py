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
    )()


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
    grower.grow(choices, grower.between(1, 4))
    return grower.graph
