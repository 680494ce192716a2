"""MEAN and SUM over adjacent axes on the vector unit of an ESP32-S3 or P4, 16 bytes at a time.

The input is seen as three axes: [outer, terms, results], of which the second is summed. The sums of
int8 are also rescaled by the unit, and those of int16 by scalar code. The P4 takes only int8, and
only results that fill whole vectors.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from math import prod

import numpy as np

from tinymlaas.compiler import strides
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pie.assembly import (
    load_unaligned,
    repeat,
    vector_constants,
    write_statement,
)
from tinymlaas.compiler.kernels.common.pie.rescale import rescale_snippets
from tinymlaas.compiler.kernels.common.pie.units import Unit
from tinymlaas.compiler.kernels.common.templates import render_kernel, render_shared
from tinymlaas.compiler.layers import ReduceLayer
from tinymlaas.compiler.packers.pie import VECTOR_BYTES, pack_scale, requantisation_of

_MIN_INPUTS = 96  # of 16 results; fewer do not repay the calls
_MIN_COLUMNS = 3
_SUM_BYTES = 4  # of each result, in scratch


def reduce(layer: ReduceLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel for int8, or None if it is unsuited or over the budget."""
    rescale = rescale_snippets(requantisation_of(layer), context)
    if (code := _write(layer, function, context, rescale)) is None:
        return None
    scale = vector_constants(function, pack_scale, layer, context)
    return replace(code, constants=(*scale, *code.constants))


def reduce_s16(layer: ReduceLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel for int16, or None if it is unsuited or over the budget."""
    return _write(layer, function, context, rescale=())


def _write(
    layer: ReduceLayer, function: str, context: KernelContext, rescale: tuple[Snippet, ...]
) -> KernelCode | None:
    """Return the kernel, without the constants of the unit's `rescale`."""
    if (shape := _find_shape(layer)) is None:
        return context.decline("its axes are not adjacent")
    outer, terms, results = shape
    # If axes follow the reduced ones, each lane sums a column. Otherwise a result's terms are
    # adjacent, and each such row is summed by a dot product with ones.
    sums_columns = results > 1
    unit = Unit.of(context)
    if unit is Unit.P4 and results % VECTOR_BYTES:
        return context.decline("its channels fill no whole vectors")
    if not sums_columns:
        outer, results = 1, outer
    # A whole vector of results gains so much in its rescaling that it needs fewer terms.
    fills_vectors = sums_columns and results >= VECTOR_BYTES and context.switches.for_speed
    fills_vectors = fills_vectors and bool(rescale)
    min_inputs = _MIN_INPUTS // 2 if fills_vectors else _MIN_INPUTS
    few_inputs = min(results, VECTOR_BYTES) * terms < min_inputs
    if few_inputs or (sums_columns and results < _MIN_COLUMNS):
        return context.decline("it has too few channels, or too few terms")
    itemsize = layer.dtype.itemsize
    lanes = VECTOR_BYTES // itemsize
    scratch_bytes = _SUM_BYTES * lanes
    if context.budget.max_bytes < scratch_bytes:
        return None
    constants: tuple[Constant, ...] = ()
    if not sums_columns:
        # A whole vector of ones, and one that has ones only for the terms of a row's last vector.
        ones = (np.arange(2 * lanes) <= lanes + (terms - 1) % lanes).astype(layer.dtype.value)
        constants = (Constant(f"{function}_ones", ones, alignment=VECTOR_BYTES, fixed=True),)
    summing = _columns_snippet(itemsize, unit) if sums_columns else _rows_snippet(itemsize)
    code = render_kernel(
        "reduction/fast_pie.c.j2",
        layer,
        function,
        outer=outer,
        terms=terms,
        results=results,
        columns=sums_columns,
        add_up=summing.name,
        rescale=rescale[-1].name if rescale else "",
    )
    snippets = (*unit.base_snippets(), *rescale, summing)
    code = replace(code, constants=constants, snippets=snippets, scratch_bytes=scratch_bytes)
    return replace(code, alignment=VECTOR_BYTES) if unit is Unit.P4 else code


def _find_shape(layer: ReduceLayer) -> tuple[int, int, int] | None:
    """Return the input's shape in three axes, of which the second is reduced; None if none fits."""
    # `reduced` and `kept` have a count and a stride for each axis. The reduced ones must merge into
    # one loop, and the kept ones must be just the axes before and after it.
    counts, (steps,) = strides.merge([n for n, _ in layer.reduced], [s for _, s in layer.reduced])
    if len(counts) != 1:
        return None
    terms = counts[0]
    inner = steps[0]
    kept_loops = strides.merge([n for n, _ in layer.kept], [s for _, s in layer.kept])
    outer = prod(kept_loops[0]) // inner
    in_order = kept_loops == strides.merge((outer, inner), (terms * inner, 1))
    return (outer, terms, inner) if in_order else None


@cache
def _columns_snippet(itemsize: int, unit: Unit) -> Snippet:
    """Return the C function that adds rows of up to 16 bytes to the sums of their columns."""
    statement = unit.write_statement(
        _add_int8_columns(unit) if itemsize == 1 else _add_int16_columns(),
        a2="from",
        a3="sums",
        a4="rows",
        a5="bytes - 1",
        a6="step - (bytes - 1)" if unit is Unit.S3 else "step",
    )
    name = "tk_pie_sum_columns" if itemsize == 1 else "tk_pie_sum_columns_s16"
    return render_shared(
        "reduction/fast_pie_columns.c.j2", name, itemsize=itemsize, statement=statement
    )


def _add_int8_columns(unit: Unit) -> list[str]:
    # Comparing with the zeros in q4 and zipping widens a row to 16 bits. q2 and q3 have the sums.
    load = load_unaligned("a2", "a5", "a6") if unit is Unit.S3 else ["ee.vld.128.xp q0, a2, a6"]
    row = [*load, "ee.vcmp.lt.s8 q1, q0, q4", "ee.vzip.8 q0, q1"]
    row += ["ee.vadds.s16 q2, q2, q0", "ee.vadds.s16 q3, q3, q1"]
    lines = ["ee.zero.q q2", "ee.zero.q q3", "ee.zero.q q4", *unit.repeat("a4", row)]
    for half in ("q2", "q3"):  # widen these sums of 16 bits, and add them to those in memory
        lines += ["ee.vld.128.ip q0, a3, 16", "ee.vld.128.ip q1, a3, -16"]
        lines += [f"ee.vcmp.lt.s16 q5, {half}, q4", f"ee.vzip.16 {half}, q5"]
        lines += [f"ee.vadds.s32 q0, q0, {half}", "ee.vadds.s32 q1, q1, q5"]
        lines += ["ee.vst.128.ip q0, a3, 16", "ee.vst.128.ip q1, a3, 16"]
    return lines


def _add_int16_columns() -> list[str]:
    # A row is widened to 32 bits in q5 and q6, and added to q2 and q3 during the next row's load.
    additions = ["ee.vadds.s32 q2, q2, q5", "ee.vadds.s32 q3, q3, q6"]
    row = ["ee.ld.128.usar.xp q0, a2, a5", "ee.vld.128.xp q1, a2, a6", *additions]
    row += ["ee.src.q q5, q0, q1", "ee.vcmp.lt.s16 q6, q5, q4", "ee.vzip.16 q5, q6"]
    lines = ["ee.vld.128.ip q2, a3, 16", "ee.vld.128.ip q3, a3, -16"]
    lines += ["ee.zero.q q4", "ee.zero.q q5", "ee.zero.q q6", *repeat("a4", row), *additions]
    return [*lines, "ee.vst.128.ip q2, a3, 16", "ee.vst.128.ip q3, a3, 16"]


@cache
def _rows_snippet(itemsize: int) -> Snippet:
    """Return the C function that sums each row, by a dot product with ones.

    q2 has a whole vector of ones. q3 has ones only for the terms of a row's last vector.
    """
    # This loads the same last vector each time.
    add = f"ee.vmulas.s{8 * itemsize}.accx.ld.ip q3, a10, 0, q0"
    row = ["ee.zero.accx", "loopnez a5, 1f", *load_unaligned("a2", "a8", "a9"), f"{add}, q2", "1:"]
    row += [*load_unaligned("a2", "a6", "a9"), f"{add}, q3"]
    row += ["ee.srs.accx a12, a11, 0", "s32i a12, a3, 0", "addi a3, a3, 4"]
    statement = write_statement(
        ["ee.vld.128.ip q2, a10, 16", "ee.vld.128.ip q3, a10, 0", *repeat("a4", row)],
        a2="from",
        a3="sums",
        a4="rows",
        a5="(bytes - 1) >> 4",  # the vectors before the last
        a6="(bytes - 1) & 15",
        a8=15,
        a9=1,
        a10="ones",
        a11=0,
        a12=0,
    )
    name = "tk_pie_sum_rows" if itemsize == 1 else "tk_pie_sum_rows_s16"
    return render_shared(
        "reduction/fast_pie_rows.c.j2", name, itemsize=itemsize, statement=statement
    )
