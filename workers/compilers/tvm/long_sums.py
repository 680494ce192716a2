"""Splits long float sums and means into stages, each of which adds up short blocks.

TVM adds all terms in one loop, whose rounding error grows with their number. A variance that is
the difference of two such means then comes out negative for a signal far from zero.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import prod
from typing import Any

import tvm
from tvm import relax, te, tirx

from tinymlaas.compiler.layers.float32 import SHORT_REDUCTION

_BLOCK = 16  # the terms that one stage adds up into one partial sum, at best
_LAST_TERMS = 8  # the last stage adds the largest numbers, so it gets the fewest
# TVM's kCommReduce: it then computes the terms inside the loop, and does not store them.
_REDUCES = {"op_pattern": 3}


def split_long_sums(mod: tvm.IRModule) -> tvm.IRModule:
    """Rewrite a Relax module's long float32 sums and means as stages of short partial sums."""

    @relax.expr_functor.mutator
    class InBlocks(relax.expr_functor.PyExprMutator):  # type: ignore[misc]
        def visit_call_(self, call: Any) -> Any:
            """Return `call`, or its replacement if it is a long float32 sum or mean."""
            call = self.visit_expr_post_order(call)
            operation = getattr(call.op, "name", "")
            if operation not in ("relax.sum", "relax.mean"):
                return call
            x = call.args[0]
            shape = [getattr(n, "value", 0) for n in getattr(x.ty.shape, "values", ())]
            if str(x.ty.dtype) != "float32" or not shape:
                return call
            reduced_axes = range(len(shape)) if call.attrs.axis is None else call.attrs.axis
            axes = sorted(int(axis) % len(shape) for axis in reduced_axes)
            count = prod(shape[axis] for axis in axes)
            if count <= SHORT_REDUCTION:
                return call
            # Each stage shrinks the reduced axes, by replacing blocks of terms with their sums.
            while prod(shape[axis] for axis in axes) > _LAST_TERMS:
                blocks = _choose_block_sizes({axis: shape[axis] for axis in axes})
                x = self.builder_.emit_te(
                    _block_sums, x, blocks=list(blocks.items()), primfunc_attrs=_REDUCES
                )
                shape = [int(n) for n in x.ty.shape.values]
            total = relax.op.sum(x, axes, call.attrs.keepdims)
            if operation == "relax.sum":
                return total
            return relax.op.divide(self.builder_.emit(total), relax.const(count, "float32"))

    mutator = InBlocks(mod)
    for var, function in mod.functions_items():
        if isinstance(function, relax.Function):
            mutator.builder_.update_func(var, mutator.visit_expr(function))
    return mutator.builder_.get()


def _choose_block_sizes(lengths: Mapping[int, int]) -> dict[int, int]:
    """Choose the block size along each axis for one stage of a multi-stage summation."""
    # A block has about `_BLOCK` terms, or fewer if that would leave less than about four blocks.
    ideal_size = min(_BLOCK, -(-prod(lengths.values()) // 4))
    block_sizes = {}
    for axis, length in reversed(list(lengths.items())):
        if ideal_size > 1 and length > 1:
            # A size that divides the axis needs no test for its end in the inner loop.
            sizes = [n for n in range(max(ideal_size // 2, 2), 2 * ideal_size) if length % n == 0]
            size = min(sizes or [min(ideal_size, length)], key=lambda n: abs(n - ideal_size))
            block_sizes[axis] = size
            ideal_size = ideal_size // size
    return block_sizes


def _block_sums(x: Any, blocks: list[tuple[int, int]]) -> Any:
    """Return the sums of the blocks of `x`; `blocks` has axes with the size along each."""
    sizes = {int(axis): int(size) for axis, size in blocks}
    lengths = [int(n) for n in x.shape]
    axes_within_block = {
        axis: te.reduce_axis((0, size), f"k{axis}") for axis, size in sorted(sizes.items())
    }

    def block(*block_indices: Any) -> Any:
        indices = [
            i * sizes[a] + axes_within_block[a] if a in sizes else i
            for a, i in enumerate(block_indices)
        ]
        term = x(*indices)
        for axis, size in sizes.items():
            # The last block reaches beyond the axis. What is outside counts as 0.
            if lengths[axis] % size:
                term = tirx.if_then_else(
                    indices[axis] < lengths[axis], term, tirx.const(0, x.dtype)
                )
        return te.sum(term, axis=list(axes_within_block.values()))

    shape = [-(-length // sizes.get(axis, 1)) for axis, length in enumerate(lengths)]
    return te.compute(shape, block, name="block_sums")
