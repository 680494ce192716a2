"""RESIZE_BILINEAR of int8 on the ESP32-S3's vector unit, for any number of channels.

Plain C interpolates within each row of the input, once and without rounding. The vector unit then
interpolates between two such lines, where all elements have the same weights.

A *line* is a row that has been interpolated so, for the `tile` output pixels that are computed at a
time. `layer.rows` and `layer.columns` have, for each output row or column, its two neighbours in
the input and the weight of the second.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from math import gcd

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import FEW_ELEMENTS, KernelContext
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.pie.assembly import base_snippets, repeat, write_statement
from tinymlaas.compiler.kernels.common.templates import render_kernel, render_shared
from tinymlaas.compiler.layers import BilinearLayer
from tinymlaas.compiler.packers.pie import LANES, VECTOR_BYTES

_WHOLE_WEIGHT = 1024  # the interpolation weight that stands for 1
# Scratch for the four vectors of weights that `_blend_snippet` loads.
_WEIGHT_BYTES = 4 * VECTOR_BYTES
_ELEMENT_BYTES = 9  # a word in each of two lines, and a result
# In elements: the shortest line that suits this kernel, and the longest for which it may enlarge
# the arena.
_MIN_LINE = 24
_WORTH_RAM_LINE = 128


def bilinear(layer: BilinearLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel, or None if it is unsuited or over the budget."""
    _, height, _, depth = layer.input_shape
    rows, columns = _normalise(layer.rows), _normalise(layer.columns)
    if len(layer.rows) < height:
        return context.decline("it makes the image smaller")
    if rows is None or columns is None:
        return context.decline("it does not interpolate between neighbours")
    if len(columns) * depth < _MIN_LINE:
        return context.decline(FEW_ELEMENTS)
    preferred_elements = max(_count_elements(context.budget.free_bytes), _WORTH_RAM_LINE, depth)
    tile = min(
        min(preferred_elements, _count_elements(context.budget.max_bytes)) // depth, len(columns)
    )
    if tile * depth < _MIN_LINE:
        return None
    aligned = LANES // gcd(LANES, depth)  # so many pixels are whole vectors
    if aligned < tile < len(columns):
        tile -= tile % aligned
    line = round_up(tile * depth, LANES)
    code = render_kernel(
        "resize/fast_pie.c.j2",
        replace(layer, rows=rows, columns=columns),
        function,
        tile=tile,
        line=line,
        unroll=max(n for n in range(1, LANES + 1) if depth % n == 0),
    )
    return replace(
        code,
        scratch_bytes=_WEIGHT_BYTES + _ELEMENT_BYTES * line,
        snippets=(*base_snippets(), _blend_snippet()),
        alignment=LANES,
    )


def _count_elements(scratch_bytes: int) -> int:
    """Return the length of the longest line that fits the scratch."""
    return (scratch_bytes - _WEIGHT_BYTES) // (_ELEMENT_BYTES * LANES) * LANES


def _normalise(neighbours: NDArray[np.int16]) -> NDArray[np.int16] | None:
    """Return `neighbours` with weights from 0 to 1024; None unless each pair is adjacent.

    At a border TFLite takes one pixel twice, with any weights.
    """
    lower, upper, weight = neighbours.T
    weight = weight * (lower != upper)
    between = (abs(upper - lower) <= 1) & (weight >= 0) & (weight <= _WHOLE_WEIGHT)
    return np.column_stack([lower, upper, weight]) if between.all() else None


@cache
def _blend_snippet() -> Snippet:
    """Return the C function that interpolates between two lines, eight elements at a time."""
    mac = "ee.vmulas.s16.qacc"
    load = "ee.vmulas.s16.qacc.ld.ip"
    # Each element of a line is a word, which unzipping splits into two digits of 16 bits. q4 to q7
    # hold the digits' weights. Two weights of 10 bits make the last shift, in a10, 20 bits.
    blend_vector = [
        *(f"ee.vld.128.ip q{n}, a{2 + n // 2}, 16" for n in range(4)),
        "ee.vunzip.16 q0, q1",
        "ee.vunzip.16 q2, q3",
        "ee.zero.qacc",
        f"{load} q0, a8, 16, q0, q4",
        f"{load} q1, a8, 16, q1, q5",
        f"{load} q2, a8, -32, q2, q6",
        f"{mac} q3, q7",
        f"{mac} q0, q1",
        "ee.srcmb.s16.qacc q0, a9, 0",
        "ee.vcmp.lt.s16 q0, q0, q2",
        f"{mac} q0, q2",  # takes 1 off negative sums, so that halves round away from zero
        "ee.srcmb.s16.qacc q0, a10, 0",
        "ee.vunzip.8 q0, q1",
        "ee.vst.l.64.xp q0, a4, a11",
    ]
    lines = [*(f"ee.vld.128.ip q{n}, a6, 16" for n in range(4, 8)), *repeat("a5", blend_vector)]
    registers = {"a2": "upper", "a3": "lower", "a4": "to", "a5": "(count + 7) >> 3"}
    statement = write_statement(
        lines, **registers, a6="weights", a8="constants", a9=0, a10=20, a11=LANES
    )
    return render_shared("resize/fast_pie_blend.c.j2", "tk_pie_blend", statement=statement)
