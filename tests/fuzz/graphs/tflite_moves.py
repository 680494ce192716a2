"""The operators of random TFLite graphs. `OWN` mostly become our kernels, `OTHERS` mostly TVM's."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs.graph import Graph, NoReference
from tests.fuzz.graphs.tflite_graph import TfliteGrower as G

_SAME, _VALID = 0, 1
_MAX_VECTOR_SIDE = 33  # two vectors of int8, and one more


def ranked(n: G, x: str, rank: int) -> str:
    return x if len(n.shape(x)) == rank else n("RESHAPE", x, n.factors(x, rank))


def at_most_4(n: G, x: str) -> str:
    """Many of LiteRT's kernels end the process on five dimensions."""
    return ranked(n, x, min(len(n.shape(x)), 4))


def fused(n: G) -> dict:
    return {"fusedActivationFunction": n.pick(0, 0, 0, 1, 1, 2, 3)}


def window(n: G, x: str, *, dilated: bool = False) -> tuple[list[int], dict]:
    size = [n.pick(1, 1, 2, 3, 3, 5) for _ in "HW"]
    how = {f"stride{side}": n.pick(1, 1, 1, 2, 3) for side in "HW"} | fused(n)
    gaps = [n.pick(1, 1, 1, 1, 2, 3) if dilated else 1 for _ in "HW"]
    fits = all((k - 1) * d < s for k, d, s in zip(size, gaps, n.shape(x)[1:3], strict=True))
    how["padding"] = n.pick(_SAME, _VALID) if fits else _SAME
    if dilated:
        how |= {"dilationHFactor": gaps[0], "dilationWFactor": gaps[1]}
    return size, how


def conv(n: G, x: str) -> str:
    depth = n.shape(x := ranked(n, x, 4))[3]
    (size, how), count = window(n, x, dilated=True), n.pick(1, 3, 4, 8, 9, 16, depth, depth)
    return n("CONV_2D", x, n.weights(count, *size, depth), n.weights(count), table="Conv2D", **how)


def depthwise(n: G, x: str) -> str:
    times, x = n.pick(1, 1, 1, 2, 3), ranked(n, x, 4)
    (size, how), count = window(n, x, dilated=True), n.shape(x)[3] * times
    operands = n.weights(count, *size, 1).transpose(3, 1, 2, 0), n.weights(count)
    how |= {"table": "DepthwiseConv2D", "depthMultiplier": times}
    return n("DEPTHWISE_CONV_2D", x, *operands, **how)


def residual(n: G, x: str) -> str:
    depth, size = n.shape(x := ranked(n, x, 4))[3], n.pick(1, 3)
    operands = n.weights(depth, size, size, depth), n.weights(depth)
    n.reals.append(y := n("CONV_2D", x, *operands, table="Conv2D", strideH=1, strideW=1))
    return n("ADD", *n.pick((x, y), (y, x), (y, n.twin(y))), table="Add", **fused(n))


def dense(n: G, x: str) -> str:
    count, keep = n.pick(1, 2, 5, 8, 17), n.chance(0.4)
    depth = n.shape(x)[-1] if keep or n.chance(0.5) else int(np.prod(n.shape(x)[1:]))
    operands = n.weights(count, depth), n.weights(count) if n.chance(0.8) else ""
    return n("FULLY_CONNECTED", x, *operands, table="FullyConnected", keepNumDims=keep, **fused(n))


def filter_bank(n: G, x: str) -> str:
    """Widen `x`, and multiply it by a banded matrix."""
    depth = n.between(60, 130)
    count = n.between(20, 70)
    x = ranked(n, x, 2)
    x = n("FULLY_CONNECTED", x, n.weights(depth, n.shape(x)[1]), "", table="FullyConnected")
    operands = n.banded_weights(count, depth), n.weights(count) if n.chance(0.5) else ""
    return n("FULLY_CONNECTED", x, *operands, table="FullyConnected", **fused(n))


def pool(n: G, x: str, ops=("MAX_POOL_2D", "AVERAGE_POOL_2D")) -> str:
    (height, width), how = window(n, x := ranked(n, x, 4))
    return n(n.pick(*ops), x, table="Pool2D", filterHeight=height, filterWidth=width, **how)


def activation(n: G, x: str) -> str:
    return n.pick(
        lambda: n(n.pick("RELU", "RELU6", "LOGISTIC", "TANH", "HARD_SWISH"), x),
        lambda: n(n.pick("RELU", "RELU6", "LOGISTIC", "TANH", "HARD_SWISH"), x),
        lambda: n("LEAKY_RELU", x, table="LeakyRelu", alpha=n.pick(0.01, 0.3, 1.5)),
        lambda: n("SOFTMAX", x, table="Softmax", beta=n.pick(1.0, 1.0, 0.5)),
    )()


def pair(n: G, x: str) -> tuple:
    y = n.partner(x := at_most_4(n, x))
    return (x, at_most_4(n, y) if isinstance(y, str) else y)[:: n.pick(1, 1, -1)]


def arithmetic(n: G, x: str) -> str:
    if n.chance(0.15):
        return n(n.pick("MAXIMUM", "MINIMUM"), *pair(n, x))
    op = n.pick("Add", "Add", "Sub", "Mul", "Mul")
    return n(op.upper(), *pair(n, x), table=op, **fused(n))


def nothing(n: G, x: str) -> str:
    """Add an operator that changes nothing."""
    shape = n.shape(x)
    return n.pick(
        lambda: n("RESHAPE", x, shape),
        lambda: n("TRANSPOSE", x, range(len(shape))),
        lambda: n("CONCATENATION", x, table="Concatenation", axis=n.axis(x)),
        lambda: n("SLICE", x, [0] * len(shape), [-1] * len(shape)),
        lambda: n("PAD", x, [[0, 0]] * len(shape)),
        lambda: n("SQUEEZE", n("EXPAND_DIMS", x, 0), table="Squeeze", squeezeDims=[0]),
        lambda: (
            n.narrow(n.wide(x)) if n.quantised else n("SPLIT", 0, x, table="Split", numSplits=1)
        ),
    )()


def reshape(n: G, x: str) -> str:
    return n.pick(
        lambda: n("RESHAPE", x, n.factors(x, n.between(1, 4))),
        lambda: n("RESHAPE", x, [n.shape(x)[0], -1]),
        lambda: n("EXPAND_DIMS", x, n.axis(x)),
        lambda: n("SQUEEZE", x, table="Squeeze"),
    )()


def transpose(n: G, x: str) -> str:
    return n("TRANSPOSE", x, n.rng.permutation(len(n.shape(x))))


def transposed_and_back(n: G, x: str) -> str:
    """Put layers that need no order of the axes between a transposition and its inverse."""
    order = n.rng.permutation(len(n.shape(x := at_most_4(n, x))))
    y = n("TRANSPOSE", x, order)
    shape = n.shape(y)
    if n.chance(0.3):  # as a sub-spectral normalisation
        y = n("RESHAPE", y, n.factors(y, n.between(2, 4)))
        factors = n.weights(n.shape(y)[1], *[1] * (len(n.shape(y)) - 2))
        y = n("RESHAPE", n("MUL", y, factors, table="Mul"), shape)
    for _ in range(n.between(1, 3)):
        axes = n.axes(y)
        y = n.pick(
            lambda y=y: n(n.pick("RELU", "TANH"), y),
            lambda y=y: n("MUL", y, n.weights(*(n.pick(1, side) for side in shape)), table="Mul"),
            lambda y=y: n("ADD", n("TRANSPOSE", n.twin(x), order), y, table="Add", **fused(n)),
            lambda y=y: n("ADD", y, n.weights(*shape), table="Add"),
            lambda y=y, axes=axes: n(
                "SUB", y, n("MEAN", y, axes, table="Reducer", keepDims=True), table="Sub"
            ),
        )()
    if n.chance(0.3):
        return mean(n, y)
    return n("TRANSPOSE", y, np.argsort(order))


def three_taps(n: G, x: str) -> str:
    depth = n.shape(x := ranked(n, x, 4))[3]
    side, size = n.pick(("H", (3, 1)), ("W", (1, 3)))
    how = {"table": "DepthwiseConv2D", "depthMultiplier": 1, "strideH": 1, "strideW": 1}
    how |= n.pick({}, {f"stride{side}": 2}, {f"dilation{side}Factor": 2}) | fused(n)
    operands = n.weights(depth, *size, 1).transpose(3, 1, 2, 0), n.weights(depth)
    return n("DEPTHWISE_CONV_2D", x, *operands, **how)


def standardise(n: G, x: str) -> str:
    """Normalise the last axis, in the operators that our quantiser writes for that."""

    def row_mean(y: str) -> str:
        return n("MEAN", y, [-1], table="Reducer", keepDims=True)

    centred = n("SUB", x, row_mean(x), table="Sub")
    variance = row_mean(n("MUL", centred, centred, table="Mul"))
    factor = n("RSQRT", n("ADD", variance, 0.1, table="Add"))
    return n("MUL", *(centred, factor)[:: n.pick(1, -1)], table="Mul")


def keras_layer_norm(n: G, x: str) -> str:
    """Normalise the last axis, in the operators that TensorFlow's converter writes for Keras."""

    def row_mean(y: str) -> str:
        return n("MEAN", y, [-1], table="Reducer", keepDims=True)

    side = n.shape(x)[-1]
    is_keras_3 = n.chance(0.6)
    mean = row_mean(x)
    variance = row_mean(n("SQUARED_DIFFERENCE", x, mean))
    if is_keras_3:
        correction = n("SQUARE", row_mean(n("SUB", x, mean, table="Sub")))
        variance = n("SUB", variance, correction, table="Sub", fusedActivationFunction=1)
    factor = n("RSQRT", n("ADD", variance, 0.1, table="Add"))
    factor = n("MUL", factor, 1 + n.weights(side), table="Mul") if n.chance(0.9) else factor
    product = n("MUL", x, factor, table="Mul")
    shift = n("MUL", n("NEG", mean) if is_keras_3 else mean, factor, table="Mul")
    if n.chance(0.2):
        name = "ADD" if is_keras_3 else "SUB"
        return n(name, product, shift, table=name.title(), **fused(n))
    if is_keras_3:
        shift = n("ADD", shift, n.weights(side), table="Add")
    else:
        shift = n("SUB", n.weights(side), shift, table="Sub")
    return n("ADD", product, shift, table="Add", **fused(n))


def layer_norm(n: G, x: str) -> str:
    if n.chance(0.4):
        return keras_layer_norm(n, at_most_4(n, x))
    y = standardise(n, at_most_4(n, x))
    side = n.shape(y)[-1]
    y = n("MUL", y, 1 + n.weights(side), table="Mul") if n.chance(0.8) else y
    return n("ADD", y, n.weights(side), table="Add", **fused(n)) if n.chance(0.8) else y


def concat(n: G, x: str) -> str:
    x = at_most_4(n, x)
    parts = [x, *(n.twin(x) for _ in range(n.pick(1, 1, 2)))]
    parts += [n.weights(*n.shape(x))] * n.chance(0.15)
    if n.chance(0.3):
        return n("PACK", *parts, table="Pack", valuesCount=len(parts), axis=n.axis(x))
    return n("CONCATENATION", *parts[:: n.pick(1, -1)], table="Concatenation", axis=n.axis(x))


def cut(n: G, x: str) -> str:
    shape = n.shape(x)
    starts = [n.pick(0, n.between(0, side - 1)) for side in shape]
    sizes = [n.between(1, side - start) for side, start in zip(shape, starts, strict=True)]
    if n.chance(0.3):
        return n("SLICE", x, starts, [n.pick(size, -1) for size in sizes])
    shrunk = n.pick(0, 0, 1 << n.between(0, len(shape) - 1))
    steps = [1 if shrunk >> axis & 1 else n.pick(1, 1, 1, 2, -1) for axis in range(len(shape))]
    ends = np.add(starts, np.multiply(sizes, np.sign(steps)))
    masks = {f"{end}Mask": n.between(0, 2 ** len(shape) - 1) & ~shrunk for end in ("begin", "end")}
    starts = [start - side * n.chance(0.2) for side, start in zip(shape, starts, strict=True)]
    how = {"table": "StridedSlice", "shrinkAxisMask": shrunk, **masks}
    return n("STRIDED_SLICE", x, starts, ends, steps, **how)


def split(n: G, x: str) -> str:
    side = n.shape(x := at_most_4(n, x))[axis := n.axis(x)]
    if side < 2 or len(n.shape(x)) < 2:
        raise NoReference("nothing to split")
    sizes = [first := n.between(1, side - 1), n.pick(-1, side - first)]
    if side <= 3:
        parts = n("UNPACK", x, table="Unpack", num=side, axis=axis, results=side)
    elif side % 2 or n.chance(0.5):
        parts = n("SPLIT_V", x, sizes, axis, table="SplitV", numSplits=2, results=2)
    else:
        parts = n("SPLIT", axis, x, table="Split", numSplits=2, results=2)
    n.reals += parts[:: n.pick(1, -1)]
    return n.reals.pop()


def pad(n: G, x: str) -> str:
    axes = range(len(n.shape(x)))
    amounts = [[n.pick(0, 1, 2) * (a in (1, 2) or n.chance(0.2)) for _ in "<>"] for a in axes]
    return n("PAD", x, amounts) if n.chance(0.7) else n("PADV2", x, amounts, n.pick(0.0, -0.5))


def mean(n: G, x: str, ops=("MEAN", "MEAN", "SUM")) -> str:
    axes = [1, 2] if len(n.shape(x)) == 4 and n.chance(0.5) else n.axes(x)
    return n(n.pick(*ops), x, axes, table="Reducer", keepDims=n.chance(0.5))


def resized(n: G, x: str) -> str:
    op, table = n.pick(("BILINEAR", "Bilinear"), ("NEAREST_NEIGHBOR", "NearestNeighbor"))
    how = n.pick({}, {"alignCorners": True}, {"halfPixelCenters": True})
    size = [n.between(1, 8), n.between(1, 8)]
    return n(f"RESIZE_{op}", ranked(n, x, 4), size, table=f"Resize{table}", **how)


def transposed_conv(n: G, x: str) -> str:
    batch, *sides, depth = n.shape(x := ranked(n, x, 4))
    size, stride = [n.between(1, 3) for _ in sides], [n.pick(1, 2) for _ in sides]
    count, padding = n.pick(1, 3, 4), n.pick(_SAME, _VALID)
    after = np.multiply(sides, stride) + padding * np.maximum(np.subtract(size, stride), 0)
    operands = [batch, *after, count], n.weights(count, *size, depth), x
    how = {"padding": padding, "strideH": stride[0], "strideW": stride[1], **fused(n)}
    bias = [n.weights(count)] * n.chance(0.7)
    return n("TRANSPOSE_CONV", *operands, *bias, table="TransposeConv", **how)


def function(n: G, x: str) -> str:
    plain = "ABS NEG COS SIN EXP FLOOR SIGN SQUARE RELU_0_TO_1 RELU_N1_TO_1 LOG_SOFTMAX ZEROS_LIKE"
    return n.pick(
        lambda: n(n.pick(*plain.split()), x),
        lambda: n(n.pick(*plain.split()), x),
        lambda: n("GELU", x, table="Gelu", approximate=n.chance(0.5)),
        lambda: n(n.pick("LOG", "SQRT", "RSQRT"), positive(n, x)),
        lambda: n("L2_NORMALIZATION", at_most_4(n, x), table="L2Norm"),
    )()


def positive(n: G, x: str) -> str:
    return n("ADD", n("SQUARE", at_most_4(n, x)), 0.5, table="Add")


def binary(n: G, x: str) -> str:
    x = at_most_4(n, x)
    return n.pick(
        lambda: n("SQUARED_DIFFERENCE", *pair(n, x)),
        lambda: n("DIV", n.twin(x), positive(n, x), table="Div", **fused(n)),
        lambda: n(n.pick("FLOOR_DIV", "FLOOR_MOD"), x, n.pick(1.5, -2.0)),
        lambda: n("POW", *n.pick((x, 2.0), (x, 3.0), (positive(n, x), -0.7))),
        lambda: n("PRELU", x, n.weights(*n.shape(x)[n.pick(-1, 1) :])),
        lambda: n("ADD_N", x, n.twin(x), n.twin(x)),
        lambda: n("ATAN2", x, positive(n, n.twin(x))),
    )()


def condition(n: G, x: str) -> str:
    ops = ("GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL", "EQUAL", "NOT_EQUAL")
    truth = n(n.pick(*ops), *pair(n, x := at_most_4(n, x)), dtype="bool")
    if n.chance(0.3):
        both = n("LOGICAL_NOT", truth, dtype="bool"), n("LESS", n.twin(x), 0.5, dtype="bool")
        truth = n(n.pick("LOGICAL_AND", "LOGICAL_OR"), *both, dtype="bool")
    n.extras.append(truth)
    return n("CAST", truth) if n.chance(0.3) else n("SELECT_V2", truth, *pair(n, x))


def classes(n: G, x: str) -> str:
    side, op = n.shape(x)[axis := n.axis(x)], n.pick("Max", "Min")
    best = n(f"ARG_{op.upper()}", x, axis, dtype="int32", table=f"Arg{op}", outputType=2)
    n.extras.append(best)
    return n.pick(
        lambda: n("GATHER", n.weights(side, 3), best, table="Gather"),
        lambda: n("ONE_HOT", best, side, 2.0, -1.0, table="OneHot", axis=n.pick(-1, 0)),
        lambda: n("CAST", best),
    )()


def rearranged(n: G, x: str) -> str:
    shape, axis = n.shape(x := at_most_4(n, x)), n.axis(x)
    size = n.pick((), (1,), (3,), (2, 2))
    mirrored = [[n.between(0, min(side - 1, 2)) for _ in "<>"] for side in shape]

    def gather() -> str:
        given = n.chance(0.4) and size
        places = n.rng.integers(0, shape[axis], size)
        places = n.indices(size, 0, shape[axis], "i4") if given else places
        return n("GATHER", x, places, table="Gather", axis=axis)

    return n.pick(
        gather,
        lambda: n("TILE", x, [n.pick(1, 1, 2) for _ in shape]),
        lambda: n("REVERSE_V2", x, [axis]),
        lambda: n("MIRROR_PAD", x, mirrored, table="MirrorPad", mode=n.pick(0, 1)),
        lambda: n("DEPTH_TO_SPACE", ranked(n, x, 4), table="DepthToSpace", blockSize=2),
        lambda: n("SPACE_TO_DEPTH", ranked(n, x, 4), table="SpaceToDepth", blockSize=2),
    )()


def reduced(n: G, x: str) -> str:
    if n.chance(0.2):
        return pool(n, x, ["L2_POOL_2D"])
    return mean(n, x, ("REDUCE_MAX", "REDUCE_MIN", "REDUCE_PROD"))


def product(n: G, x: str) -> str:
    if n.chance(0.4):
        return n("BATCH_MATMUL", x, n.weights(n.shape(x)[-1], 3), table="BatchMatMul")
    left = n.chance(0.5)
    return n("BATCH_MATMUL", x, n.twin(x), table="BatchMatMul", adjX=left, adjY=not left)


def singular(n: G, x: str) -> str:
    """Divide, normalise, or take a root or logarithm, without a guard against zero."""
    axes = n.axes(x := at_most_4(n, x))

    def reduce(op: str, y: str) -> str:
        return n(op, y, axes, table="Reducer", keepDims=True)

    def apply(op: str, *operands) -> str:
        return n(op.upper(), *operands, table=op)

    if n.chance(0.5):
        x = apply("Sub", x, reduce(n.pick("MEAN", "REDUCE_MIN"), x))
    size = n(n.pick("ABS", "SQUARE"), x)
    size = reduce(n.pick("MEAN", "REDUCE_MAX"), size) if n.chance(0.7) else size
    return n.pick(
        lambda: apply("Div", n.twin(x), size),
        lambda: apply("Mul", x, apply("Div", 1.0, n("SQRT", size) if n.chance(0.5) else size)),
        lambda: apply("Mul", n("RSQRT", size), n.partner(x)),
        lambda: n("LOG", size),
    )()


OWN = (
    *(conv, conv, conv, depthwise, depthwise, residual, dense, dense, pool, pool, activation),
    *(activation, arithmetic, arithmetic, arithmetic, nothing, nothing, reshape, transpose, concat),
    *(concat, cut, split, pad, pad, mean, transposed_and_back, three_taps, layer_norm),
)
OTHERS = (
    *(function, function, function, binary, binary, condition, classes, rearranged, rearranged),
    *(reduced, product, resized, resized, transposed_conv, transposed_conv, nothing, nothing),
)


def grown(
    rng: np.random.Generator,
    *,
    quantised: bool,
    mixed: bool,
    unguarded: bool = False,
    banded: bool = False,
) -> Graph:
    """Return a random graph; a `mixed` one also has operators for which we have no kernel.

    An `unguarded` one has flat samples, and may divide by zero. A `banded` one has filter banks.
    """
    n = G(rng, quantised=quantised)
    moves = OWN + OTHERS * mixed
    if banded:
        moves += (filter_bank,) * len(moves)
    if unguarded:
        n.allow_singularities()
        moves += (singular,) * (len(moves) // 2)
    sides = n.image()
    n.input(n.pick(sides, sides, sides, sides[:3], [sides[0], n.between(2, 20)]))
    n.grow(moves, n.between(2, 6 if mixed or unguarded else 9))
    return n.graph


def by_channel(n: G, x: str) -> str:
    """Add a PRELU, or arithmetic with a constant for each channel."""
    constant = n.weights(n.shape(x)[-1])
    op = n.pick("Prelu", "Prelu", "Add", "Sub", "Mul")
    if op == "Prelu":
        return n("PRELU", x, constant)
    return n(op.upper(), *(x, constant)[:: n.pick(1, -1)], table=op, **fused(n))


def with_own_mean(n: G, x: str) -> str:
    """Add arithmetic of a tensor with its mean along one axis."""
    average = n("MEAN", x, [n.axis(x)], table="Reducer", keepDims=True)
    op = n.pick("Add", "Sub", "Mul")
    return n(op.upper(), *(x, average)[:: n.pick(1, -1)], table=op, **fused(n))


def gated(n: G, x: str) -> str:
    """Add swish or a gate, and perhaps a residual sum: element-wise layers that become a chain."""
    average = n("MEAN", x, [n.axis(x)], table="Reducer", keepDims=True) if n.chance(0.6) else x
    y = n("MUL", x, n(n.pick("LOGISTIC", "TANH"), average), table="Mul", **fused(n))
    return n("ADD", *(x, y)[:: n.pick(1, -1)], table="Add", **fused(n)) if n.chance(0.7) else y


def grown_with_broadcasts(rng: np.random.Generator) -> Graph:
    """Return a graph of int8 whose broadcasts and means are large enough for the fast kernels."""
    n = G(rng, quantised=True)
    n.most_elements = 12_000
    n.input([n.pick(1, 1, 2), n.between(5, 12), n.between(5, 12), n.between(3, 33)])
    n.grow((by_channel, by_channel, with_own_mean, arithmetic, gated), n.between(2, 5))
    return n.graph


def any_conv(n: G, x: str) -> str:
    """Add a convolution to any number of channels."""
    depth = n.shape(x := ranked(n, x, 4))[3]
    count = n.between(1, _MAX_VECTOR_SIDE)
    size = n.pick(1, 1, 3)
    operands = n.weights(count, size, size, depth), n.weights(count)
    return n("CONV_2D", x, *operands, table="Conv2D", strideH=1, strideW=1, **fused(n))


def any_dense(n: G, x: str) -> str:
    count = n.between(1, _MAX_VECTOR_SIDE)
    operands = n.weights(count, n.shape(x)[-1]), n.weights(count)
    return n("FULLY_CONNECTED", x, *operands, table="FullyConnected", keepNumDims=True, **fused(n))


def softmax(n: G, x: str) -> str:
    return n("SOFTMAX", x, table="Softmax", beta=1.0)


def grown_for_vectors(rng: np.random.Generator) -> Graph:
    """Return a graph of int8 whose layers get vector kernels, with any remainder of a vector."""
    n = G(rng, quantised=True)
    n.most_elements = 12_000
    n.input([1, n.between(3, 10), n.between(3, 10), n.between(1, _MAX_VECTOR_SIDE)])
    moves = (any_conv, any_conv, any_dense, depthwise, three_taps, pool, resized, transposed_conv)
    moves += (softmax, softmax, softmax, activation, arithmetic, by_channel, mean, layer_norm)
    n.grow(moves, n.between(2, 5))
    return n.graph
