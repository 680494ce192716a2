"""Traces each element of a graph's outputs back to the operator that gives it its meaning.

This is abstract interpretation of the graph's last operators. An element's *source* is a record of
the type `SOURCE`. Operators that move elements move their sources in the same way. Where positions
depend on the input, as after TopK, the sources of all possible elements are *joined*. The trace
ends at layers with weights, and at any operator that it does not know.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntFlag, auto
from math import prod
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import ABSENT, Graph, Operator, Tensor
from tinymlaas.models.graph.operators import FUSED, WEIGHTED, traits
from tinymlaas.models.tflite.detections import DETECTION


class Kind(IntFlag):
    """What an element may be; see `ColumnKind`. The constant 0 has no flag, since it only pads."""

    SIGMOID = auto()
    SOFTMAX = auto()
    CLASS = auto()
    INDEX = auto()
    COUNT = auto()
    ONES = auto()
    LINEAR = auto()
    OTHER = auto()


SOURCE = np.dtype(
    [
        ("kind", np.uint8),
        ("layer", np.int32),  # the number, from 1, of the operator at which the trace has ended
        ("class_count", np.int32),  # of a class number or a softmax, if it is known
        ("step", np.float32),  # the coarsest quantisation step since it was computed
        ("constant", np.float32),  # its value, or NaN if that depends on the input
        ("in_percent", np.bool_),  # whether it is a score times 100
    ]
)
_SCORE = Kind.SIGMOID | Kind.SOFTMAX
_POSITION = Kind.CLASS | Kind.INDEX
_MAX_ELEMENTS = 1 << 25  # of all traced tensors together; operators before those are not traced
_MAX_ROUNDING = 0.05  # by which a quantised constant may differ from the 0 or 1 that it stands for

Rule = Callable[[Operator, Sequence[Array]], Array | list[Array]]


def trace_outputs(graph: Graph) -> list[Array]:
    """Return the sources of each of the graph's outputs, in that output's shape."""
    needed_tensors = set(graph.outputs)
    rules: dict[Operator, Rule | None] = {}
    element_count = 0
    for operator in reversed(graph.operators):
        if needed_tensors.isdisjoint(operator.outputs):
            continue
        element_count += sum(prod(x.shape) for x in operator.outputs)
        rules[operator] = _find_rule(operator) if element_count <= _MAX_ELEMENTS else None
        if rules[operator] is not None:
            needed_tensors.update(operator.inputs)
    sources: dict[Tensor, Array] = {}

    def look_up(x: Tensor) -> Array:
        return sources[x] if x in sources else _describe_leaf(x)

    for layer, operator in enumerate(graph.operators, 1):
        if operator not in rules:
            continue
        results = None
        if (rule := rules[operator]) is not None:
            results = _apply(rule, operator, [look_up(x) for x in operator.inputs])
        for position, x in enumerate(operator.outputs):
            if results is None:
                is_linear = operator.name in WEIGHTED and not operator.option(FUSED)
                sources[x] = _fill(x, Kind.LINEAR if is_linear else Kind.OTHER, layer=layer)
            else:
                sources[x] = _round_to_steps(results[position], x)
    return [look_up(x) for x in graph.outputs]


def join(sources: Array, axis: int | tuple[int, ...]) -> Array:
    """Return what is true of all `sources` along `axis`, which keeps the length 1."""
    kinds = np.bitwise_or.reduce(sources["kind"], axis, keepdims=True)
    joined = np.empty(kinds.shape, SOURCE)
    joined["kind"] = kinds
    for field in ("layer", "class_count", "step", "in_percent"):
        joined[field] = sources[field].max(axis, keepdims=True)
    joined["constant"] = np.nan
    return joined


def _apply(rule: Rule, operator: Operator, operands: Sequence[Array]) -> list[Array] | None:
    """Return the sources of an operator's outputs, or None if its form does not suit the rule."""
    try:
        results = rule(operator, operands)
        results = results if isinstance(results, list) else [results]
        pairs = zip(results, operator.outputs, strict=True)
        return [np.reshape(sources, x.shape) for sources, x in pairs]
    except (ValueError, LookupError, TypeError):
        return None


def _fill(x: Tensor, kind: Kind, *, layer: int = 0, class_count: int = 0) -> Array:
    """Return the same source for every element of `x`, without the memory for each."""
    source = np.array((kind, layer, class_count, _step(x), np.nan, False), SOURCE)
    return np.broadcast_to(source, x.shape)


def _step(x: Tensor) -> float:
    return float(x.affine.scale) if x.affine is not None and x.dtype.kind != "f" else 0.0


def _round_to_steps(sources: Array, x: Tensor) -> Array:
    if not _step(x):
        return sources
    rounded = sources.copy()
    rounded["step"] = np.maximum(sources["step"], _step(x))
    return rounded


def _describe_leaf(x: Tensor) -> Array:
    """Return the sources of a constant, or of an input of the graph."""
    if x.data is None or x.dtype.kind not in "fiub" or x.data.size > _MAX_ELEMENTS:
        return _fill(x, Kind.OTHER)
    sources = np.zeros(x.data.shape, SOURCE)
    with np.errstate(over="ignore"):
        sources["constant"] = x.affine.dequantise(x.data) if x.affine and _step(x) else x.data
    sources["step"] = _step(x)
    sources["kind"] = np.where(_equals(sources, 1), Kind.ONES, Kind.OTHER)
    sources["kind"][_equals(sources, 0)] = 0
    return sources


def _equals(sources: Array, number: float) -> Array:
    """Return which elements are the constant `number`, as far as their quantisation can tell."""
    rounding = np.minimum(sources["step"] / 2, _MAX_ROUNDING) + 1e-6
    return np.asarray(np.abs(sources["constant"] - number) <= rounding)


def _is(sources: Array, kinds: Kind) -> Array:
    """Return which elements are certainly of one of these `kinds`."""
    flags = sources["kind"]
    return np.asarray((flags != 0) & (flags & np.uint8(kinds) == flags))


def _with_kind(sources: Array, kind: Kind | Array) -> Array:
    """Return new numbers of this `kind`, which the layers of `sources` have computed."""
    results = np.zeros(sources.shape, SOURCE)
    results["kind"] = kind
    results["layer"] = sources["layer"]
    results["constant"] = np.nan
    return results


def _read_integers(operator: Operator, position: int) -> Array:
    """Return a constant operand, such as an axis. Raises ValueError if it is computed."""
    if (data := operator.inputs[position].data) is None:
        raise ValueError
    return data


def _read_axes(operator: Operator, position: int) -> tuple[int, ...]:
    rank = len(operator.inputs[0].shape)
    return tuple({int(axis) % rank for axis in _read_integers(operator, position).ravel()})


# Operators that compute


def _merge(operands: Sequence[Array]) -> Array:
    """Join element-wise operands, each of which may become the result."""
    return np.asarray(join(np.stack(np.broadcast_arrays(*operands)), 0)[0])


def _compute(_: Operator, operands: Sequence[Array]) -> Array:
    """Trace an element-wise function. Whatever is computed from a position is an index."""
    merged = _merge(operands)
    is_index = np.logical_or.reduce([_is(x, _POSITION) for x in np.broadcast_arrays(*operands)])
    return _with_kind(merged, np.where(is_index, Kind.INDEX, Kind.OTHER))


def _add(operator: Operator, operands: Sequence[Array]) -> Array:
    x, y = np.broadcast_arrays(*operands)
    return np.where(_equals(y, 0), x, np.where(_equals(x, 0), y, _compute(operator, operands)))


def _subtract(operator: Operator, operands: Sequence[Array]) -> Array:
    x, y = np.broadcast_arrays(*operands)
    # Some exporters write the remainder of an index as i - (i // classes) × classes.
    is_remainder = _is(x, Kind.INDEX) & _is(y, Kind.INDEX)
    results = np.where(is_remainder, _with_kind(x, Kind.CLASS), _compute(operator, operands))
    return np.where(_equals(y, 0), x, results)


def _multiply(operator: Operator, operands: Sequence[Array]) -> Array:
    x, y = np.broadcast_arrays(*operands)
    results = _compute(operator, operands)
    is_x_share, is_y_share = (_is(z, _SCORE) & ~z["in_percent"] for z in (x, y))
    results["kind"][is_x_share & is_y_share] = Kind.SIGMOID
    for scores, is_scaled in ((x, is_x_share & _equals(y, 100)), (y, is_y_share & _equals(x, 100))):
        results[is_scaled] = scores[is_scaled]
        results["in_percent"][is_scaled] = True
    results[_equals(x, 0) | _equals(y, 0)] = np.zeros((), SOURCE)  # no layer has any part in it
    # A factor of 1, or a mask of 0 and 1, changes no meaning.
    return np.where(_is(y, Kind.ONES), x, np.where(_is(x, Kind.ONES), y, results))


def _divide(operator: Operator, operands: Sequence[Array]) -> Array:
    x, y = np.broadcast_arrays(*operands)
    return np.where(_equals(y, 1), x, _compute(operator, operands))


def _take_remainder(operator: Operator, operands: Sequence[Array]) -> Array:
    """TopK of the flattened scores gives candidate × classes + class."""
    x, y = np.broadcast_arrays(*operands)
    is_class = _is(x, Kind.INDEX) & (y["constant"] >= 1) & (y["constant"] < 1 << 30)
    classes = _with_kind(x, Kind.CLASS)
    classes["class_count"] = np.where(is_class, y["constant"], 0)
    return np.where(is_class, classes, _compute(operator, operands))


def _choose(_: Operator, operands: Sequence[Array]) -> Array:
    """Trace MAXIMUM, MINIMUM or SELECT. A constant operand only limits or blanks the other."""
    x, y = np.broadcast_arrays(*operands[-2:])
    is_x_constant, is_y_constant = (~np.isnan(operand["constant"]) for operand in (x, y))
    results = np.where(is_y_constant & ~is_x_constant, x, _merge([x, y]))
    return np.where(is_x_constant & ~is_y_constant, y, results)


def _clamp(_: Operator, operands: Sequence[Array]) -> Array:
    """Trace a function that leaves a score a score, and a class number a class number."""
    x = operands[0]
    return np.where(_is(x, _SCORE | _POSITION), x, _with_kind(x, Kind.OTHER))


def _make_rule_of_kind(kind: Kind) -> Rule:
    return lambda _, operands: _with_kind(_merge(operands), kind)


def _softmax(_: Operator, operands: Sequence[Array]) -> Array:
    results = _with_kind(operands[0], Kind.SOFTMAX)
    results["class_count"] = results.shape[-1]
    return results


# Operators that select by the input's values


def _find_class(operator: Operator, _: Sequence[Array]) -> Array:
    (axis,) = _read_axes(operator, 1)
    return _fill(operator.outputs[0], Kind.CLASS, class_count=operator.inputs[0].shape[axis])


def _top_k(operator: Operator, operands: Sequence[Array]) -> list[Array]:
    values, indices = operator.outputs
    return [np.broadcast_to(join(operands[0], -1), values.shape), _fill(indices, Kind.INDEX)]


def _gather(operator: Operator, operands: Sequence[Array]) -> Array:
    x, indices = operands
    axis = operator.option("axis") % x.ndim
    batch_dims = operator.option("batch_dims")
    if operator.inputs[1].data is not None and not batch_dims:
        return x.take(operator.inputs[1].data, axis)
    joined = join(x, axis).reshape(*x.shape[:axis], 1, *x.shape[axis + 1 :])
    return joined.repeat(prod(indices.shape[batch_dims:]), axis)


def _gather_nd(operator: Operator, operands: Sequence[Array]) -> Array:
    x, indices = operands
    if (positions := operator.inputs[1].data) is not None:
        return np.asarray(x[tuple(np.moveaxis(positions, -1, 0))])
    joined = join(x, tuple(range(indices.shape[-1]))).reshape(x.shape[indices.shape[-1] :])
    return np.broadcast_to(joined, operator.outputs[0].shape)


def _gather_elements(operator: Operator, operands: Sequence[Array]) -> Array:
    """Trace ONNX's GatherElements, whose axis is one that changes its length, or the longest."""
    x = operands[0]
    shape = operator.outputs[0].shape
    axes = tuple(axis for axis, size in enumerate(shape) if size != x.shape[axis])
    return np.broadcast_to(join(x, axes or int(np.argmax(shape))), shape)


def _suppress(operator: Operator, _: Sequence[Array]) -> Array:
    """Trace ONNX's NonMaxSuppression, whose rows are a batch, a class and a candidate."""
    (output,) = operator.outputs
    rows = _fill(output, Kind.INDEX).copy()
    rows[:, 1] = _fill(output, Kind.CLASS, class_count=operator.inputs[1].shape[1])[:, 1]
    return rows


def _detect(operator: Operator, _: Sequence[Array]) -> list[Array]:
    boxes, classes, scores, count = operator.outputs
    return [
        _fill(boxes, Kind.OTHER),
        _fill(classes, Kind.CLASS, class_count=int(operator.option("num_classes"))),
        _fill(scores, Kind.SIGMOID),
        _fill(count, Kind.COUNT),
    ]


# Operators that move elements


def _slice(operator: Operator, operands: Sequence[Array]) -> Array:
    bounds = zip(_read_integers(operator, 1), operator.outputs[0].shape, strict=True)
    return np.asarray(operands[0][tuple(slice(start, start + size) for start, size in bounds)])


def _strided_slice(operator: Operator, operands: Sequence[Array]) -> Array:
    bounds = zip(*(_read_integers(operator, position) for position in (1, 2, 3)), strict=True)
    if operator.option("offset"):
        raise ValueError
    parts = list[Any]()
    for axis, (begin, end, stride) in enumerate(bounds):
        masks = ("begin", "end", "ellipsis", "new_axis", "shrink_axis")
        is_set = {mask: operator.option(f"{mask}_mask") >> axis & 1 for mask in masks}
        start = None if is_set["begin"] else begin
        if is_set["ellipsis"]:
            parts.append(...)
        elif is_set["new_axis"]:
            parts.append(np.newaxis)
        elif is_set["shrink_axis"]:
            parts.append(start or 0)
        else:
            parts.append(slice(start, None if is_set["end"] else end, stride))
    return np.asarray(operands[0][tuple(parts)])


def _split(operator: Operator, operands: Sequence[Array]) -> list[Array]:
    data_position, axis_position = (1, 0) if operator.name == "SPLIT" else (0, 2)
    axis = _read_integers(operator, axis_position).item()
    ends = np.cumsum([x.shape[axis] for x in operator.outputs])
    return np.split(operands[data_position], ends[:-1], axis)


def _pad(operator: Operator, operands: Sequence[Array]) -> Array:
    padded = np.zeros(operator.outputs[0].shape, SOURCE)
    bounds = zip(_read_integers(operator, 1)[:, 0], operands[0].shape, strict=True)
    padded[tuple(slice(start, start + size) for start, size in bounds)] = operands[0]
    return padded


def _scatter(operator: Operator, operands: Sequence[Array]) -> Array:
    """Trace PyTorch's assignment to a slice, which YOLOv5 uses for its coordinates."""
    results = operands[0].flatten()
    results[operator.options["targets"].ravel()] = operands[1].ravel()
    return results


_COMPARISONS = ("EQUAL", "NOT_EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL")
# If it computes in float32, the ONNX reader makes a LOOKUP only to change a scale.
_CONVERSIONS = ("CAST", "DEQUANTIZE", "LOOKUP", "QUANTIZE", "RELABEL")
_RULES: dict[str, Rule] = {
    "ADD": _add,
    "SUB": _subtract,
    "MUL": _multiply,
    "DIV": _divide,
    "FLOOR_DIV": _divide,
    "FLOOR_MOD": _take_remainder,
    "FMOD": _take_remainder,
    **dict.fromkeys(("MAXIMUM", "MINIMUM", "SELECT", "SELECT_V2"), _choose),
    **dict.fromkeys(("CLIP", "RELU", "RELU6", "RELU_0_TO_1", "SQRT"), _clamp),
    **dict.fromkeys(("LOGISTIC", "HARD_SIGMOID"), _make_rule_of_kind(Kind.SIGMOID)),
    "SOFTMAX": _softmax,
    **dict.fromkeys(_COMPARISONS, _make_rule_of_kind(Kind.ONES)),
    "REDUCE_MAX": lambda operator, operands: join(operands[0], _read_axes(operator, 1)),
    "ARG_MAX": _find_class,
    **dict.fromkeys(("TOP_K", "TOPK_V2"), _top_k),
    **dict.fromkeys(("GATHER", "TAKE"), _gather),
    **dict.fromkeys(("GATHER_ND", "TAKE_ND"), _gather_nd),
    "SUPPRESSION": _suppress,
    DETECTION: _detect,
    # `_apply` gives each result the shape of its tensor.
    **dict.fromkeys((*_CONVERSIONS, "EXPAND_DIMS", "RESHAPE", "SQUEEZE"), lambda _, xs: xs[0]),
    "BROADCAST_TO": lambda op, operands: np.broadcast_to(operands[0], op.outputs[0].shape),
    "CONCATENATION": lambda op, operands: np.concatenate(operands, op.option("axis")),
    "PACK": lambda op, operands: np.stack(operands, op.option("axis")),
    "UNPACK": lambda op, operands: list(np.moveaxis(operands[0], op.option("axis"), 0)),
    "REVERSE_V2": lambda op, operands: np.flip(operands[0], _read_axes(op, 1)),
    "TILE": lambda op, operands: np.tile(operands[0], _read_integers(op, 1).tolist()),
    "TRANSPOSE": lambda op, operands: operands[0].transpose(_read_integers(op, 1)),
    **dict.fromkeys(("PAD", "PADV2"), _pad),
    **dict.fromkeys(("SPLIT", "SPLIT_V"), _split),
    "SCATTER": _scatter,
    "SLICE": _slice,
    "STRIDED_SLICE": _strided_slice,
}


def _find_rule(operator: Operator) -> Rule | None:
    """Return how to trace an operator, or None if the trace ends there."""
    if ABSENT in operator.inputs or not all(prod(x.shape) for x in operator.outputs):
        return None
    if operator.name == "FOREIGN" and operator.origin.part == "GatherElements":
        return _gather_elements
    return _RULES.get(operator.name, _compute if traits(operator.name).elementwise else None)
