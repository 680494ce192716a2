"""Rewrites the TFLite operators that need no kernel of their own as simpler ones.

Such an operator is called *composite*. Each rewrite adds operators to `graph`, and returns a tensor
for each output. In `make_loop`, `turns` is the number of iterations, and `kinds` is (number of
states, number of sequences that are read row by row).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial, reduce
from math import prod

import numpy as np

from tinymlaas.contract.models.model import STATEFUL_OPERATORS
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor, constant, indices
from tinymlaas.models.graph.loops import make_loop
from tinymlaas.models.graph.operators import FUSED
from tinymlaas.models.model_limits import DEFAULT_LIMITS

_Rewrite = Callable[[Graph, Operator], list[Tensor]]
_MIN_NORM = 1e-6  # as in TFLite's kernel of L2_NORMALIZATION
# Not EXP and LOG: TFLM lacks them, and LiteRT's tables are too coarse to verify a module.
_INT16_FUNCTIONS = ("GELU", "RSQRT", "SQRT")


class NotExpandable(Exception):
    """An operator has a form that cannot be rewritten. The message follows its name."""


def is_composite(operator: Operator) -> bool:
    """Return whether `expand_composite` takes `operator`."""
    if operator.origin.part:  # an ONNX node, which has decompositions of its own
        return False
    result = operator.outputs[0].element_type if operator.outputs else None
    return result is not None and operator.name in REWRITES.get(result, {})


def expand_composite(operator: Operator, rewrite: _Rewrite | None = None) -> list[Operator]:
    """Return the operators that compute the outputs of `operator`. Some may be composite too.

    A `rewrite` takes the place of the one in `REWRITES`.

    Raises:
        NotExpandable: says why there are none.
    """
    graph = Graph(operator.inputs)
    graph.origin = operator.origin
    rewrite = rewrite or REWRITES[DType(operator.outputs[0].dtype.name)][operator.name]
    for result, output in zip(rewrite(graph, operator), operator.outputs, strict=True):
        operands = [result, indices(output.shape)]
        graph.append(Operator("RESHAPE", operands, [output], origin=operator.origin))
    return graph.operators


def _if(graph: Graph, operator: Operator) -> list[Tensor]:
    """Compute both branches, and select the results of one."""
    condition, *operands = operator.inputs
    _check_branches(operator)
    first, second = (_inline_branch(graph, branch, operands) for branch in operator.subgraphs)
    condition = graph.reshape(condition, ())
    results = []
    for if_true, if_false, output in zip(first, second, operator.outputs, strict=True):
        if not prod(if_true.shape) == prod(if_false.shape) == prod(output.shape):
            raise NotExpandable("its branches must give results of the same shape")
        results.append(graph.add("SELECT_V2", condition, if_true, if_false, dtype=output.dtype))
        results[-1].affine = output.affine
    return results


def _check_branches(operator: Operator) -> None:
    """Raise `NotExpandable` if the branches of an IF use variables, or are too large."""
    called = [operator]
    # The list grows during the loop, so nested subgraphs are visited too.
    for callee in called:
        if callee.name in STATEFUL_OPERATORS or callee.name == "READ_VARIABLE":
            raise NotExpandable("its branches must not use variables, since both are computed")
        called += (inner for graph in callee.subgraphs for inner in graph.operators)
        if len(called) > DEFAULT_LIMITS.nodes:
            raise NotExpandable(f"its branches call more than {DEFAULT_LIMITS.nodes:,} operators")


def _inline_branch(graph: Graph, branch: Graph, operands: list[Tensor]) -> list[Tensor]:
    """Append a copy of `branch` that reads `operands` to `graph`; return its outputs."""
    copies = {x: replace(x, source=None, number=None) for x in branch.tensors()}
    inlined = branch.with_tensors(copies | dict(zip(branch.inputs, operands, strict=True)))
    for operator in inlined.operators:
        graph.append(replace(operator, origin=graph.origin))
    return inlined.outputs


def _cumulative_sum(graph: Graph, operator: Operator) -> list[Tensor]:
    """Add row after row in a loop, which is the order of TFLite's kernel."""
    x, axis_operand = operator.inputs
    if axis_operand.data is None:
        raise NotExpandable("its axis must be constant")
    axis = range(len(x.shape))[axis_operand.data.item()]
    split = (prod(x.shape[:axis]), x.shape[axis], prod(x.shape[axis + 1 :]))
    rows = graph.transpose(graph.reshape(x, split), (1, 0, 2))
    row_ranges = [range(size) for size in rows.shape]
    if operator.option("reverse"):
        row_ranges[0] = row_ranges[0][::-1]

    # The loop has one state, the running sum, and reads one sequence, the rows.
    previous_sum = Tensor(rows.shape[1:], x.dtype)
    body = Graph([previous_sum, replace(previous_sum)])
    next_sum = body.add("ADD", *body.inputs)
    result_row = previous_sum if operator.option("exclusive") else next_sum
    body.outputs = [next_sum, body.reshape(result_row, (1, *result_row.shape))]

    sums = Tensor(rows.shape, x.dtype)
    inputs = [constant(np.zeros(previous_sum.shape), x.dtype), graph.slice(rows, row_ranges)]
    loop = make_loop(body, inputs, [replace(previous_sum), sums], turns=x.shape[axis], kinds=(1, 1))
    graph.append(replace(loop, origin=graph.origin))
    return [graph.transpose(graph.slice(sums, row_ranges), (1, 0, 2))]


def _embedding_lookup(graph: Graph, operator: Operator) -> list[Tensor]:
    """Gather rows of the table. For a float output, integer rows are then dequantised."""
    row_indices, table = operator.inputs
    (output,) = operator.outputs
    if table.dtype == output.dtype:
        return [graph.add_move("GATHER", table, row_indices, shape=output.shape)]
    if table.affine is None or table.affine.zero_points.any() or table.data is None:
        raise NotExpandable("a table of integers must be constant, with zero points of 0")
    integer_table = constant(table.data.reshape(len(table.data), -1), table.dtype)
    rows = graph.add(
        "GATHER", integer_table, row_indices, shape=(*row_indices.shape, integer_table.shape[1])
    )
    scales = constant(table.affine.scales)
    if scales.shape != (1,):
        if table.affine.axis or scales.shape != table.shape[:1]:
            raise NotExpandable("its table must have one scale, or one for each row")
        scales = graph.add("GATHER", scales, row_indices, shape=(*row_indices.shape, 1))
    return [graph.add("MUL", graph.add("CAST", rows, dtype=FLOAT), scales)]


def _dynamic_update_slice(graph: Graph, operator: Operator) -> list[Tensor]:
    """Write at positions in the flat tensor. As in TFLite, a slice is moved to lie within it."""
    x, update, start = operator.inputs
    # The flat positions of the update if it started at 0. The loop adds the start on each axis.
    grid = np.indices(update.shape).reshape(len(x.shape), -1, 1)
    positions = constant(np.ravel_multi_index(tuple(grid), x.shape), start.dtype)
    start = graph.add("MAXIMUM", start, constant(0, start.dtype))
    start = graph.add("MINIMUM", start, constant(np.subtract(x.shape, update.shape), start.dtype))
    for axis in np.flatnonzero(np.not_equal(x.shape, update.shape)):
        stride = constant(prod(x.shape[axis + 1 :]), start.dtype)
        offset = graph.add("MUL", graph.slice(start, [range(axis, axis + 1)]), stride)
        positions = graph.add("ADD", positions, offset)
    flat = graph.reshape(x, (prod(x.shape),))
    return [graph.add_move("SCATTER_AT", flat, update, positions, shape=flat.shape)]


def _squared_difference(graph: Graph, operator: Operator) -> list[Tensor]:
    difference = graph.add("SUB", *operator.inputs)
    return [graph.add("MUL", difference, difference)]


def _reduce_rows(graph: Graph, name: str, x: Tensor) -> Tensor:
    return graph.add(name, x, indices([-1]), shape=(*x.shape[:-1], 1))


def _log_softmax(graph: Graph, operator: Operator) -> list[Tensor]:
    (x,) = operator.inputs
    shifted = graph.add("SUB", x, _reduce_rows(graph, "REDUCE_MAX", x))
    total = _reduce_rows(graph, "SUM", graph.add("EXP", shifted))
    return [graph.add("SUB", shifted, graph.add("LOG", total))]


def _l2_normalization(graph: Graph, operator: Operator) -> list[Tensor]:
    (x,) = operator.inputs
    if operator.option(FUSED):
        raise NotExpandable("a fused activation is not supported")
    norm = graph.add("SQRT", _reduce_rows(graph, "SUM", graph.add("SQUARE", x)))
    return [graph.add("DIV", x, graph.add("MAXIMUM", norm, constant(_MIN_NORM)))]


def _floor_mod(graph: Graph, operator: Operator) -> list[Tensor]:
    """Move a remainder that has the other sign than its divisor by that divisor."""
    x, divisor = operator.inputs
    remainder = graph.add("FMOD", x, divisor)
    is_negative = graph.add("LESS", divisor, constant(0), dtype=bool)
    sign = graph.add("SELECT_V2", is_negative, constant(-1), constant(1), dtype=FLOAT)
    is_opposite = graph.add("LESS", graph.add("MUL", remainder, sign), constant(0), dtype=bool)
    moved = graph.add("ADD", remainder, divisor)
    return [graph.add("SELECT_V2", is_opposite, moved, remainder, dtype=FLOAT)]


def _floor_div(graph: Graph, operator: Operator) -> list[Tensor]:
    """Divide the exact multiple of the divisor. TFLite divides in float64, where 1 ÷ 0.1 < 10."""
    x, divisor = operator.inputs
    multiple = graph.add("SUB", x, *_floor_mod(graph, operator))
    return [graph.add("ROUND", graph.add("DIV", multiple, divisor))]


def _resize_bilinear(graph: Graph, operator: Operator) -> list[Tensor]:
    """Compute one row of the result in each step of a loop, so that little else is stored."""
    x = operator.inputs[0]
    batch, height, width, depth = x.shape
    _, new_height, new_width, _ = operator.outputs[0].shape
    lower, upper, shares = _find_neighbours(operator, height, new_height)
    image_start_rows = height * np.arange(batch)[:, None]
    sequences = [
        indices((image_start_rows + neighbours).reshape(-1, 1)) for neighbours in (lower, upper)
    ]
    sequences.append(constant(np.tile(shares, batch)[:, None]))
    rows = graph.reshape(x, (batch * height, width * depth))

    above, below, share = (Tensor((1,), sequence.dtype) for sequence in sequences)
    all_rows = Tensor(rows.shape)
    body = Graph([above, below, share, all_rows])
    row = body.reshape(_interpolate(body, all_rows, above, below, share), (width, depth))
    lower, upper, shares = _find_neighbours(operator, width, new_width)
    body.outputs = [
        _interpolate(body, row, indices(lower), indices(upper), constant(shares[:, None]))
    ]

    # The loop has no state. It reads three sequences: the two source rows, and the second's share.
    result = Tensor((batch * new_height, new_width, depth))
    loop = make_loop(body, [*sequences, rows], [result], turns=result.shape[0], kinds=(0, 3))
    graph.append(replace(loop, origin=graph.origin))
    return [result]


def resize_whole_images(graph: Graph, operator: Operator) -> list[Tensor]:
    """Rewrite RESIZE_BILINEAR without a loop, for a target on which memory is cheap."""
    x = operator.inputs[0]
    for axis in (1, 2):
        size = operator.outputs[0].shape[axis]
        lower, upper, shares = _find_neighbours(operator, x.shape[axis], size)
        shape = (*x.shape[:axis], size, *x.shape[axis + 1 :])
        first, second = (
            graph.add("GATHER", x, indices(neighbours), shape=shape, axis=axis)
            for neighbours in (lower, upper)
        )
        shares = shares.reshape(size, *[1] * (3 - axis))
        first_part = graph.add("MUL", first, constant(1 - shares))
        x = graph.add("ADD", first_part, graph.add("MUL", second, constant(shares)))
    return [x]


def _find_neighbours(resize: Operator, before: int, after: int) -> tuple[Array, Array, Array]:
    """Return the two indices that each new position lies between, and the second one's share."""
    is_aligned = resize.option("align_corners") and after > 1
    scale = np.float32((before - 1) / (after - 1) if is_aligned else before / after)
    half = np.float32(0.5 * resize.option("half_pixel_centers"))
    positions = np.clip((np.arange(after, dtype=FLOAT) + half) * scale - half, 0, before - 1)
    return np.floor(positions), np.ceil(positions), positions % 1


def _interpolate(graph: Graph, rows: Tensor, lower: Tensor, upper: Tensor, share: Tensor) -> Tensor:
    """Return rows[lower] × (1 − share) + rows[upper] × share."""
    shape = (*lower.shape, rows.shape[1])
    first, second = (
        graph.add("GATHER", rows, neighbours, shape=shape) for neighbours in (lower, upper)
    )
    rest = graph.add("SUB", constant(1), share) if share.data is None else constant(1 - share.data)
    return graph.add("ADD", graph.add("MUL", first, rest), graph.add("MUL", second, share))


def _add_n(graph: Graph, operator: Operator) -> list[Tensor]:
    return [reduce(partial(graph.add, "ADD"), operator.inputs)]


def _function_in_floats(graph: Graph, operator: Operator) -> list[Tensor]:
    """Compute a function of int16 in float32, since its table would take 128 KiB."""
    (output,) = operator.outputs
    x = graph.add("DEQUANTIZE", operator.inputs[0], dtype=FLOAT)
    y = graph.add(operator.name, x, **operator.options)
    result = graph.add("QUANTIZE", y, dtype=output.dtype)
    result.affine = output.affine
    return [result]


_ANY_TYPE_REWRITES: dict[str, _Rewrite] = {"DYNAMIC_UPDATE_SLICE": _dynamic_update_slice, "IF": _if}
_FLOAT_REWRITES: dict[str, _Rewrite] = {
    "ADD_N": _add_n,
    "CUMSUM": _cumulative_sum,
    "EMBEDDING_LOOKUP": _embedding_lookup,
    "FLOOR_DIV": _floor_div,
    "FLOOR_MOD": _floor_mod,
    "L2_NORMALIZATION": _l2_normalization,
    "LOG_SOFTMAX": _log_softmax,
    "RESIZE_BILINEAR": _resize_bilinear,
}
REWRITES: dict[DType, dict[str, _Rewrite]] = {
    DType.FLOAT32: _ANY_TYPE_REWRITES | _FLOAT_REWRITES,
    DType.INT8: _ANY_TYPE_REWRITES | {"EMBEDDING_LOOKUP": _embedding_lookup},
    DType.INT16: _ANY_TYPE_REWRITES | dict.fromkeys(_INT16_FUNCTIONS, _function_in_floats),
    DType.INT32: _ANY_TYPE_REWRITES
    | {"CUMSUM": _cumulative_sum, "SQUARED_DIFFERENCE": _squared_difference},
    DType.INT64: _ANY_TYPE_REWRITES | {"CUMSUM": _cumulative_sum},
    DType.BOOL: _ANY_TYPE_REWRITES,
}
"""The rewrite of each composite operator, by the type of its first output."""
