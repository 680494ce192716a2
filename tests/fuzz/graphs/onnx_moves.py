"""The operators of random ONNX graphs. `OWN` mostly become our kernels, `OTHERS` mostly TVM's."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto

from tests.fuzz.graphs.graph import Graph, NoReference, symmetric
from tests.fuzz.graphs.onnx_graph import OnnxGrower as G

_FAR = 2**63 - 1


def ranked(n: G, x: str, *ranks: int) -> str:
    if len(n.shape(x)) in ranks:
        return x
    return n.moved("Reshape", x, n.factors(x, n.pick(*ranks)))


def window(n: G, x: str, *, dilated: bool) -> dict:
    sides = n.shape(x)[2:]
    size = [n.between(1, min(side + 1, n.pick(3, 3, 5))) for side in sides]
    how = {"kernel_shape": size, "strides": [n.pick(1, 1, 2, 3) for _ in sides]}
    gaps, pads = [1] * len(sides), [0] * 2 * len(sides)
    if n.chance(0.25):
        # onnxruntime pads by a negative amount where the stride is larger than the window.
        how["strides"] = [*map(min, how["strides"], size)]
        how["auto_pad"] = n.pick("SAME_UPPER", "SAME_LOWER", "VALID")
        if how["auto_pad"] != "VALID":
            return how
    else:
        how["pads"] = pads = [n.pick(k // 2, n.between(0, k - 1)) for k in size * 2]
    if dilated and n.chance(0.25):
        how["dilations"] = gaps = [n.pick(1, 2, 3) for _ in sides]
    padded = np.add(sides, np.reshape(pads, (2, -1)).sum(0))
    if (np.multiply(np.subtract(size, 1), gaps) >= padded).any():
        raise NoReference("no window fits, though onnxruntime's pools compute one")
    return how


def filters(n: G, x: str) -> tuple[np.ndarray, dict]:
    how, depth = window(n, x, dilated=True), n.shape(x)[1]
    group = n.pick(1, 1, 1, depth, depth, 2 - depth % 2)
    count = group * n.pick(1, 1, 2) if group > 1 else n.pick(1, 3, 4, 8, 9, depth, depth)
    return n.weights(count, depth // group, *how["kernel_shape"]), how | {"group": group}


def conv(n: G, x: str) -> str:
    data, how = filters(n, x := ranked(n, x, 4, 4, 3))
    y = n("Conv", x, *n.weighted(x, data, 0, len(data)), **how)
    return n.stepped(n("Relu", y) if n.chance(0.3) else y)


def residual(n: G, x: str) -> str:
    depth = n.shape(x := ranked(n, x, 4))[1]
    group, size = n.pick(1, depth), n.pick(1, 3)
    operands = n.weighted(x, n.weights(depth, depth // group, size, size), 0, depth)
    y = n.real("Conv", x, *operands, group=group, pads=[size // 2] * 4)
    n.reals.append(y)
    return n.real("Add", *n.pick((x, y), (y, x), (y, n.twin(y))))


def dense(n: G, x: str) -> str:
    count = n.pick(1, 2, 5, 8, 17)
    if n.chance(0.4):
        return n.real("MatMul", x, *n.weighted(x, n.weights(n.shape(x)[-1], count), 1, 0))
    x, left, right = ranked(n, x, 2), int(n.chance(0.15)), n.pick(0, 1)
    data = n.weights(count, n.shape(x)[1 - left])
    operands = n.weighted(x, data if right else data.T.copy(), 1 - right, count)
    if not n.quantised and n.chance(0.2):
        operands[1:] = [n.weights(*n.pick((1,), (1, count), (n.shape(x)[left], 1)))]
    factors = {name: n.pick(None, None, None, 0.5, -2.0, 0.0) for name in ("alpha", "beta")}
    return n.real("Gemm", x, *operands, transA=left, transB=right, **factors)


def filter_bank(n: G, x: str) -> str:
    """Widen `x`, and multiply it by a banded matrix from either side."""
    depth = n.between(60, 130)
    x = ranked(n, x, 2)
    x = n.real("MatMul", x, *n.weighted(x, n.weights(n.shape(x)[1], depth), 1, 0))
    bands = n.banded_weights(n.between(20, 70), depth)
    if n.chance(0.6):
        return n.real("Gemm", x, *n.weighted(x, bands, 0, len(bands)), transB=1)
    x = n.moved("Transpose", x, perm=[1, 0])
    return n.real("MatMul", *n.weighted(x, bands, 0, 0), x)


def pool(n: G, x: str) -> str:
    x, op = ranked(n, x, 4, 4, 3), n.pick("MaxPool", "AveragePool")
    if n.chance(0.2):
        return n.real(f"Global{op}", x)
    how = window(n, x, dilated=n.chance(0.4))
    if op == "AveragePool":
        how["count_include_pad"] = n.pick(0, 1)
    return n.moved(op, x, ceil_mode=int("pads" in how and n.chance(0.25)), **how)


def batch_norm(n: G, x: str) -> str:
    depth = n.shape(x := ranked(n, x, 2, 3, 4))[1]
    arrays = *n.weights(3, depth), 0.1 + n.rng.random(depth)
    return n.real("BatchNormalization", x, *arrays, epsilon=n.pick(None, 0.01))


def activation(n: G, x: str) -> str:
    bounds = n.pick((0.0, 6.0), (-1.0, 1.0), ("", 0.5), (0.25,), (-2.0, -0.5))
    return n.pick(
        lambda: n.real(n.pick("Relu", "Relu", "Sigmoid", "Tanh", "HardSwish"), x),
        lambda: n.real("Clip", x, *bounds),
        lambda: n.real("LeakyRelu", x, alpha=n.pick(None, 0.2, 1.5, -0.5)),
        lambda: n.real("HardSigmoid", x, alpha=n.pick(None, 0.5), beta=n.pick(None, 0.2)),
        lambda: n.real("Softmax", x, axis=n.pick(None, n.axis(x))),
    )()


def arithmetic(n: G, x: str) -> str:
    operands = x, n.operand(n.partner(x))
    return n.real(n.pick("Add", "Add", "Sub", "Mul", "Mul"), *operands[:: n.pick(1, 1, -1)])


def nothing(n: G, x: str) -> str:
    """Add an operator that changes nothing."""
    shape = n.shape(x)
    y = n.pick(
        lambda: n("Identity", x),
        lambda: n("Dropout", x),
        lambda: n("Reshape", x, list(shape)),
        lambda: n("Cast", x, to=TensorProto.FLOAT),
        lambda: n("Transpose", x, perm=list(range(len(shape)))),
        lambda: n("Concat", x, axis=n.axis(x)),
        lambda: n("Slice", x, [0], [_FAR], [n.axis(x)]),
        lambda: n("Pad", x, [0] * 2 * len(shape)),
        lambda: n.since(13, "Squeeze", n.since(13, "Unsqueeze", x, axes=[0]), axes=[0]),
    )()
    return n.stepped(y) if n.chance(0.5) else y


def reshape(n: G, x: str) -> str:
    def by_shape() -> str:  # as PyTorch exports x.view(x.size(0), -1)
        first = n.since(13, "Unsqueeze", n("Gather", n("Shape", x), 0), axes=[0])
        return n.moved("Reshape", x, n("Concat", first, [-1], axis=0))

    return n.pick(
        lambda: n.moved("Reshape", x, n.factors(x, n.between(1, 4))),
        lambda: n.moved("Reshape", x, n.pick([0, -1], [-1], [0, -1, 1])),
        lambda: n.moved("Flatten", x, axis=n.axis(x)),
        lambda: n.stepped(n.since(13, "Unsqueeze", x, axes=[n.axis(x)])),
        lambda: n.stepped(n.since(13, "Squeeze", x, axes=n.pick(None, [n.axis(x)]))),
        by_shape,
    )()


def transpose(n: G, x: str) -> str:
    order = n.rng.permutation(len(n.shape(x))).tolist()
    return n.moved("Transpose", x, perm=n.pick(order, order, order, None))


def concat(n: G, x: str) -> str:
    parts = [x, *(n.twin(x) for _ in range(n.pick(1, 1, 2)))]
    if n.chance(0.15):
        parts.append(n.operand(n.weights(*n.shape(x))))
    return n.real("Concat", *parts[:: n.pick(1, -1)], axis=n.axis(x))


def cut(n: G, x: str) -> str:
    axes = n.axes(x)
    sides = [n.shape(x)[axis] for axis in axes]
    if n.chance(0.2):
        return n.moved("Gather", x, n.between(-sides[0], sides[0] - 1), axis=axes[0])
    steps = [n.pick(1, 1, 1, 2, -1, -2) for _ in axes]
    starts = [n.between(-side - 1, side - 1) for side in sides]
    ends = [
        n.pick(n.between(-s, s), _FAR if t > 0 else -_FAR)
        for s, t in zip(sides, steps, strict=True)
    ]
    return n.moved("Slice", x, starts, ends, axes, steps)


def split(n: G, x: str) -> str:
    side = n.shape(x)[axis := n.axis(x)]
    first = n.between(1, max(side - 1, 1))
    if n.opset >= 18 and n.chance(0.4):
        parts = n("Split", x, axis=axis, num_outputs=2, results=2)
    else:
        parts = n.since(13, "Split", x, split=[first, side - first], axis=axis, results=2)
    n.reals += map(n.stepped, parts[:: n.pick(1, -1)])
    return n.reals.pop()


def pad(n: G, x: str) -> str:
    amounts = [n.pick(0, 0, 1, 2) * (axis > 1 or n.chance(0.3)) for axis in range(len(n.shape(x)))]
    after = n.pick(amounts, [n.pick(0, each) for each in amounts])
    return n.moved("Pad", x, amounts + after, *n.pick((), (), (0.0,), (-1.5,)))


def mean(n: G, x: str, ops=("ReduceMean", "ReduceSum")) -> str:
    op, axes = n.pick(*ops), n.axes(x) if n.chance(0.9) else None
    opset = 13 if op == "ReduceSum" else 18
    return n.stepped(n.since(opset, op, x, axes=axes, keepdims=n.pick(0, 1, None)))


def recurrent(n: G, x: str, *, odd: bool = False) -> str:
    _, batch, depth = n.shape(x := ranked(n, x, 3))
    if n.shape(x)[0] > (3 if odd else 12) or n.quantised:
        raise NoReference("unrolled, it takes long")
    op, gates = n.pick(("LSTM", 4), ("GRU", 3), *[("RNN", 1)] * odd)
    direction, size = n.pick("forward", "forward", "reverse", "bidirectional"), n.pick(1, 3, 4)
    ways, states = 1 + (direction == "bidirectional"), 1 + (op == "LSTM")
    operands = [n.weights(ways, gates * size, depth), n.weights(ways, gates * size, size)]
    operands += [n.pick("", n.weights(ways, 2 * gates * size)), ""]
    for _ in range(states * n.pick(0, 1)):
        shape = (ways, batch, size)
        operands.append(n.input(shape) if n.chance(0.5) else n.weights(*shape))
    how = {"linear_before_reset": n.pick(0, 1)} if op == "GRU" else {}
    how |= {"direction": direction, "clip": n.pick(None, 0.7) if odd else None}
    n.reals += n(op, x, *operands, hidden_size=size, results=1 + states, **how)[:: n.pick(1, -1)]
    return n.reals.pop()


def qlinear(n: G, x: str) -> str:
    """Add a product of integers. With weights of uint8, onnxruntime's sums do not saturate."""
    image = n.chance(0.6)
    steps, scale, zero = n.integers(x := ranked(n, x, 4) if image else x)
    data, how = filters(n, x) if image else (n.weights(n.shape(x)[-1], n.pick(1, 4, 7)), {})
    whole, factor = symmetric(data, 0 if image and n.per_channel else None)
    middle = np.full_like(factor, 128 * n.unsigned, "u1" if n.unsigned else "i1")
    whole = (whole.astype(int) + 128 * n.unsigned).astype(middle.dtype)
    if n.chance(0.2):
        op = "ConvInteger" if image else "MatMulInteger"
        sums = n(op, steps, whole, zero, middle.flat[0], **how)
        return n.real("Mul", n("Cast", sums, to=TensorProto.FLOAT), 1e-4)
    result = n.quantisation(n.graph.values[n("Conv" if image else "MatMul", x, data, **how)])
    n.graph.nodes.pop()
    bias = [n.rng.integers(-999, 999, len(data), "i4")] * (image and n.chance(0.7))
    op = "QLinearConv" if image else "QLinearMatMul"
    y = n(op, steps, scale, zero, whole, factor, middle, *result, *bias, **how)
    return n.dequantised(y, *result)


def function(n: G, x: str) -> str:
    plain = "Abs Neg Erf Exp Softplus Softsign Mish Elu Selu Celu Gelu Sin Cos Atan Asinh Sinh Cosh"
    stepped = "Floor Ceil Round Sign Shrink ThresholdedRelu"
    return n.pick(
        lambda: n.real(n.pick(*plain.split()), x),
        lambda: n.real(n.pick(*plain.split()), x),
        lambda: n.real(n.pick(*stepped.split()), x),
        lambda: n.real(n.pick("Elu", "Selu", "Celu", "ThresholdedRelu"), x, alpha=n.pick(0.5, 2.0)),
        lambda: n.real("Gelu", x, approximate="tanh"),
        lambda: n.real("Shrink", x, bias=0.3, lambd=n.pick(0.5, 1.0)),
        lambda: n.real(n.pick("Log", "Sqrt", "Reciprocal", "Acosh"), positive(n, x)),
        lambda: n.real(n.pick("Asin", "Acos", "Atanh", "Tan"), n("Clip", x, -0.9, 0.9)),
        lambda: n.real(n.pick("LogSoftmax", "Hardmax"), x, axis=n.pick(None, n.axis(x))),
    )()


def positive(n: G, x: str) -> str:
    return n("Add", n("Abs", x), 1.0)


def binary(n: G, x: str) -> str:
    y = n.operand(n.partner(x))
    return n.pick(
        lambda: n.real(n.pick("Max", "Min", "Sum", "Mean"), x, y, *[n.twin(x)] * n.pick(0, 1)),
        lambda: n.real(n.pick("Max", "Min", "Sum", "Mean"), x),
        lambda: n.real("Div", *n.pick((x, n.pick(3.0, -0.25)), (y, positive(n, x)))),
        lambda: n.real("Pow", x, n.pick(2.0, 3.0, 1.0, 0.0, 2)),
        lambda: n.real("Pow", positive(n, x), n.pick(0.5, -1.0, -0.5, 1.7)),
        lambda: n.real("PRelu", x, y),
        lambda: n.real("Mod", x, n.pick(1.5, -2.0), fmod=1),
    )()


def condition(n: G, x: str) -> str:
    ops = ("Greater", "Less", "Equal", "GreaterOrEqual", "LessOrEqual")
    truth = n(n.pick(*ops), x, n.partner(x))
    if n.chance(0.3):
        truth = n(n.pick("And", "Or", "Xor"), n("Not", truth), n("Less", n.twin(x), 0.5))
    n.extras.append(truth)
    if n.chance(0.3):
        return n.real("Cast", truth, to=TensorProto.FLOAT)
    return n.real("Where", truth, *(x, n.partner(x))[:: n.pick(1, -1)])


def whole_numbers(n: G, x: str) -> str:
    kind, to = n.pick(("i4", TensorProto.INT32), ("i8", TensorProto.INT64))
    y, by = n("Cast", n("Clip", x, -99.0, 99.0), to=to), np.array(n.pick(2, 3, -3), kind)
    y = n.pick(
        lambda: n(n.pick("Add", "Sub", "Mul", "Div", "Mod", "Max", "Min"), y, by),
        lambda: n("Mod", y, by, fmod=1),
        lambda: n(n.pick("Abs", "Neg", "Sign", "Identity"), y),
        lambda: n.since(18, n.pick("ReduceMax", "ReduceMean", "ReduceL1"), y, axes=n.axes(y)),
        lambda: n("Cast", y, to=n.pick(TensorProto.BOOL, TensorProto.INT8, TensorProto.INT16)),
    )()
    n.extras.append(y)
    return n.real("Cast", y, to=TensorProto.FLOAT)


def classes(n: G, x: str) -> str:
    side, last = n.shape(x)[axis := n.axis(x)], n.pick(None, None, 1)
    op = n.pick("ArgMax", "ArgMin")
    n.extras.append(best := n(op, x, axis=axis, keepdims=n.pick(0, 1), select_last_index=last))
    return n.pick(
        lambda: n.real("Gather", n.weights(side, 3), best),
        lambda: n.real("OneHot", best, side, [-1.0, 2.0], axis=n.pick(None, 0, 1)),
        lambda: n.real("GatherElements", x, best, axis=axis),
        lambda: n.real("Cast", best, to=TensorProto.FLOAT),
    )()


def indexed(n: G, x: str) -> str:
    shape, axis = n.shape(x), n.axis(x)

    def places(*size: int, side: int = shape[axis]):
        least = n.pick(0, -side)
        if n.chance(0.4):
            return n.indices(size, least, side, "i8")
        return n.rng.integers(least, side, size)

    def scatter() -> str:
        order = np.argsort(n.rng.random(shape), axis) - n.pick(0, shape[axis])
        how = n.pick(None, None, "add", "mul", "max")
        return n.real("ScatterElements", x, order, n.twin(x), axis=axis, reduction=how)

    row = [[n.between(-shape[0], shape[0] - 1)]]
    return n.pick(
        lambda: n.moved("Gather", x, places(*n.pick((), (1,), (3,), (2, 2))), axis=axis),
        lambda: n.moved("GatherElements", x, places(*shape), axis=axis),
        lambda: n.moved("GatherND", x, places(2, 1, side=shape[0])),
        lambda: n.real("ScatterND", x, row, n.weights(1, *shape[1:])),
        scatter,
    )()


def rearranged(n: G, x: str) -> str:
    rank, modes = len(n.shape(x)), ("reflect", "edge", "constant", *["wrap"] * (n.opset >= 19))
    return n.pick(
        lambda: n.moved("Tile", x, [n.pick(1, 1, 2) for _ in range(rank)]),
        lambda: n.moved(
            "Expand", x, [n.pick(1, 2), *(n.pick(1, s, max(s, 2)) for s in n.shape(x))]
        ),
        lambda: n.moved(
            "Pad", x, [n.pick(0, 0, 1, 2) for _ in range(2 * rank)], mode=n.pick(*modes)
        ),
        lambda: n.moved("Pad", x, [n.pick(0, 0, 1, -1) for _ in range(2 * rank)]),
        lambda: n.moved("Pad", x, [1, 2], "", [n.axis(x)], mode=n.pick(*modes)),
        lambda: n.moved("DepthToSpace", ranked(n, x, 4), blocksize=2, mode=n.pick("DCR", "CRD")),
        lambda: n.moved("SpaceToDepth", ranked(n, x, 4), blocksize=2),
        lambda: n.moved("Trilu", x, *n.pick((), (1,), (-1,)), upper=n.pick(0, 1)),
        lambda: n.real("CumSum", x, n.axis(x), exclusive=n.pick(0, 1), reverse=n.pick(0, 1)),
    )()


def reduced(n: G, x: str) -> str:
    kinds = ("Max", "Min", "Prod", "L1", "L2", "SumSquare", "LogSumExp")
    return mean(n, x, [f"Reduce{kind}" for kind in kinds])


def normalised(n: G, x: str) -> str:
    shape = n.shape(x := ranked(n, x, 2, 3, 4))
    if n.opset < 17:
        raise NoReference("onnxruntime runs LayerNormalization in versions that lack it")
    axis, small = n.axis(x), n.pick(None, 1e-3)
    tail = [n.weights(*shape[axis:]) for _ in range(n.pick(1, 2))]
    channels, groups = n.weights(2, shape[1]), n.pick(1, 2, shape[1])

    def by_groups() -> str:
        return n.real("GroupNormalization", x, *channels, num_groups=groups, epsilon=small)

    return n.pick(
        lambda: n.real("LayerNormalization", x, *tail, axis=axis, epsilon=small),
        lambda: n.real("InstanceNormalization", x, *channels, epsilon=small),
        *[by_groups] * (n.opset >= 21),  # onnx's checker refuses the one of opset 18
        lambda: n.real("LpNormalization", x, axis=axis, p=n.pick(1, 2)),
        lambda: n.real("LRN", x, size=n.pick(1, 3, 5), alpha=0.1, bias=n.pick(None, 2.0)),
    )()


def product(n: G, x: str) -> str:
    shape = n.shape(x)
    letters = "abcde"[: len(shape)]
    turned = [*range(len(shape) - 2), len(shape) - 1, len(shape) - 2]
    return n.pick(
        lambda: n.real("MatMul", x, n.moved("Transpose", n.twin(x), perm=turned)),
        lambda: n.real("MatMul", n.weights(3, shape[-2:][0]), x),
        lambda: n.real("MatMul", x, n.weights(*n.pick((shape[-1],), (2, shape[-1], 3)))),
        lambda: n.real("Gemm", x, n.twin(x), transB=1),
        lambda: n.real("Einsum", x, n.twin(x), equation=f"{letters},{letters}->{letters[:0:-1]}"),
        lambda: n.real("Einsum", x, n.weights(shape[-1], 3), equation="...i,ij->...j"),
    )()


def resized(n: G, x: str) -> str:
    shape = n.shape(x := ranked(n, x, 4, 4, 3))
    where = ("half_pixel", "asymmetric", "align_corners", "pytorch_half_pixel")
    how = {
        "mode": n.pick("nearest", "nearest", "linear", "linear", "cubic"),
        "coordinate_transformation_mode": n.pick(*where),
        "nearest_mode": n.pick(None, "floor", "ceil", "round_prefer_ceil"),
    }
    if n.chance(0.5):
        scales = [1, 1, *(n.pick(0.5, 1, 1.5, 2.0, 3) for _ in shape[2:])]
        has_fraction = (np.multiply(shape, scales) % 1).any()
        if has_fraction and how["coordinate_transformation_mode"] == "align_corners":
            raise NoReference("ONNX and onnxruntime disagree, so the product refuses it")
        return n.moved("Resize", x, "", np.array(scales, "f4"), **how)
    return n.moved("Resize", x, "", "", [*shape[:2], *(n.between(1, 8) for _ in shape[2:])], **how)


def other_windows(n: G, x: str) -> str:
    depth = n.shape(x := ranked(n, x, 4, 4, 3, 5))[1]
    how = window(n, x, dilated=True)
    if n.chance(0.4):
        op = n.pick("LpPool", "MaxPool", "AveragePool")
        return n.real(op, x, **how, p=n.pick(1, 2, 3) if op == "LpPool" else None)
    group = n.pick(1, 1, depth)
    data = n.weights(depth, n.pick(1, 2, 3), *how["kernel_shape"])
    more = n.pick(None, [n.between(0, stride - 1) for stride in how["strides"]])
    operands = n.weighted(x, data, 1, data.shape[1] * group)
    return n.real("ConvTranspose", x, *operands, group=group, output_padding=more, **how)


def learned(n: G, x: str) -> str:
    """Add an operator of classical learning, as scikit-learn's exporter writes them."""
    depth = n.shape(x := ranked(n, x, 2))[1]
    offset, scale = n.weights(2, n.pick(1, depth)).tolist()
    line = {"coefficients": n.weights(2 * depth).tolist(), "intercepts": [0.5, -1.0], "targets": 2}
    return n.pick(
        lambda: n.real("ai.onnx.ml.Scaler", x, offset=offset, scale=scale),
        lambda: n.real("ai.onnx.ml.Normalizer", x, norm=n.pick("MAX", "L1", "L2")),
        lambda: n.real("ai.onnx.ml.Binarizer", x, threshold=0.5),
        lambda: n.real("ai.onnx.ml.LinearRegressor", x, **line),
    )()


def odd_recurrent(n: G, x: str) -> str:
    return recurrent(n, x, odd=True)


def singular(n: G, x: str) -> str:
    """Divide, normalise, or take a root or logarithm, without a guard against zero."""
    axes = n.axes(x)

    def reduce(op: str, y: str) -> str:
        return n.since(18, f"Reduce{op}", y, axes=axes)

    if n.chance(0.5):
        x = n.real("Sub", x, reduce(n.pick("Mean", "Min"), x))
    size = n("Abs", x) if n.chance(0.5) else n("Mul", x, x)
    size = reduce(n.pick("Mean", "Max"), size) if n.chance(0.7) else size
    return n.pick(
        lambda: n.real("Div", n.twin(x), size),
        lambda: n.real("Mul", n("Reciprocal", n("Sqrt", size)), n.partner(x)),
        lambda: n.real("Log", size),
    )()


OWN = (
    *(conv, conv, conv, residual, dense, dense, pool, pool, batch_norm, activation, activation),
    *(arithmetic, arithmetic, arithmetic, nothing, nothing, reshape, transpose, concat, cut, split),
    *(pad, mean, recurrent, qlinear),
)
OTHERS = (
    *(function, function, function, binary, binary, condition, whole_numbers, classes, indexed),
    *(rearranged, rearranged, reduced, normalised, normalised, product, resized, other_windows),
    *(learned, odd_recurrent, nothing, nothing, nothing, nothing),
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
    sides = np.take(n.image(), [0, 3, 1, 2]).tolist()
    n.input(n.pick(sides, sides, sides, sides[:3], [sides[0], n.between(2, 20)]))
    n.grow(moves, n.between(2, 6 if mixed or unguarded else 9))
    n.graph.open_batch = n.chance(0.2)
    return n.graph
