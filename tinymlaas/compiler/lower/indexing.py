"""Lowers the arg-max, min/max reduction, gather and scatter operators."""

from __future__ import annotations

from math import prod

from tinymlaas.compiler.layers.float32 import UNBOUNDED, ActivationF32Layer
from tinymlaas.compiler.layers.indexing import GatherLayer, MinMaxLayer, ScatterNdLayer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.data_movement import common_itemsize
from tinymlaas.compiler.lower.reductions import split_axes
from tinymlaas.compiler.lower.tensor_checks import CannotLower, normalise_axis, require_type
from tinymlaas.compiler.strides import Shape
from tinymlaas.contract.tensors import DType

INTEGERS = (DType.INT8, DType.UINT8, DType.INT16, DType.INT32, DType.INT64)
EXTREMES = ("ARG_MAX", "ARG_MIN", "REDUCE_MAX", "REDUCE_MIN")
LOGICAL_REDUCTIONS = ("REDUCE_ALL", "REDUCE_ANY")
_POSITIONS = (DType.INT32, DType.INT64)


def lower_min_max_reduction(context: Context) -> None:
    """Lower ARG_MAX, ARG_MIN, REDUCE_MAX or REDUCE_MIN; integers are compared without scaling."""
    name = context.operator.name
    (kept_axes, reduced) = split_axes(context)
    dtype = require_type(context.input(), DType.INT8, DType.INT16, *_POSITIONS, DType.FLOAT32)
    index = None
    if name.startswith("ARG"):
        # Called only as a check: there must be exactly one axis.
        context.constant_integer(1, "axis")
        index = require_type(context.output(), *_POSITIONS)
    else:
        common_itemsize(context.input(), context.output())
    layer = MinMaxLayer(kept_axes, reduced, name.endswith("MAX"), dtype, index)
    if context.bounds() == UNBOUNDED:
        context.add(layer)
        return
    # The layer cannot clamp, so the operator's bounds take a further step.
    extreme = context.new_tensor("extreme", context.output().shape, dtype)
    context.add(layer, outputs=[extreme])
    clamp = ActivationF32Layer("clamp", prod(extreme.shape), bounds=context.bounds())
    context.add(clamp, [extreme])


def lower_logical_reduction(context: Context) -> None:
    """Lower REDUCE_ANY or REDUCE_ALL, as the maximum or minimum of bytes that are 0 or 1."""
    kept_axes, reduced = split_axes(context)
    require_type(context.input(), DType.BOOL)
    require_type(context.output(), DType.BOOL)
    context.add(MinMaxLayer(kept_axes, reduced, context.operator.name == "REDUCE_ANY", DType.INT8))


def gather(context: Context) -> None:
    """Lower GATHER, or TAKE, whose negative indices count from the end."""
    context.check_arity(2)
    require_type(context.input(), *INTEGERS, DType.BOOL, DType.FLOAT32)
    table_shape = context.input().shape
    index_shape = context.input(1).shape
    axis = normalise_axis(context.options.axis, len(table_shape))
    batch_dims = context.options.batch_dims or 0
    batch_dims += len(index_shape) if batch_dims < 0 else 0
    if not 0 <= batch_dims <= axis or table_shape[:batch_dims] != index_shape[:batch_dims]:
        raise CannotLower(
            f"{table_shape} and {index_shape} do not have {batch_dims} batch dimensions in common"
        )
    counts = (
        prod(table_shape[:batch_dims]),
        prod(table_shape[batch_dims:axis]),
        prod(index_shape[batch_dims:]),
    )
    _add_gather(context, counts, table_shape[axis : axis + 1], prod(table_shape[axis + 1 :]))


def gather_nd(context: Context) -> None:
    """Lower GATHER_ND of any type."""
    context.check_arity(2)
    table_shape = context.input().shape
    (*index_counts, rank) = context.input(1).shape
    if rank > len(table_shape):
        raise CannotLower(f"positions of {rank} coordinates do not match shape {table_shape}")
    _add_gather(context, (1, 1, prod(index_counts)), table_shape[:rank], prod(table_shape[rank:]))


def scatter_nd(context: Context) -> None:
    """Lower SCATTER_AT of any type, whose inputs are the data, the updates and the positions."""
    table_shape = context.input().shape
    (*index_counts, rank) = context.input(2).shape
    itemsize = common_itemsize(context.output(), context.input(), context.input(1))
    index = require_type(context.input(2), *_POSITIONS)
    layer = ScatterNdLayer(
        table_shape[:rank], prod(index_counts), prod(table_shape[rank:]), itemsize, index
    )
    context.check_shapes(layer.count * layer.block == prod(context.input(1).shape))
    context.add(layer, context.operator.inputs)


def _add_gather(context: Context, counts: tuple[int, int, int], sizes: Shape, block: int) -> None:
    """Add a `GatherLayer`; `counts` are its batch size, outer size and number of indices.

    `sizes` are the lengths of the indexed axes. Each index selects `block` adjacent elements.
    """
    itemsize = common_itemsize(context.input(), context.output())
    index_tensor = context.input(1)
    index = require_type(index_tensor, DType.INT16, *_POSITIONS)
    context.check_shapes(prod(counts) * block == prod(context.output().shape))
    if index_tensor.data is not None:
        indices = index_tensor.data.reshape(-1, len(sizes))
        if ((indices < 0) | (indices >= sizes)).any():
            raise CannotLower("a constant index lies outside its tensor")
    batch, outer, count = counts
    from_end = context.operator.name == "TAKE"
    layer = GatherLayer(batch, outer, sizes, count, block, itemsize, index, from_end)
    context.add(layer, context.operator.inputs)
