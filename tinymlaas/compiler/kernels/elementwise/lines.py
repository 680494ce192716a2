"""PRELU, MUL, ADD and SUB of int8 whose one operand repeats, such as a slope for each channel.

For each of its elements, the result is a pair of straight lines in the other operand
(`packers.int8_lines`). So the kernels walk down the columns that share such an element.

The *fixed* operand is the one that repeats. A kernel's *numbers* are the constants from which it
derives the lines; `LINES` names them. PIE is the ESP32-S3's vector unit.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cache
from math import lcm, prod

from tinymlaas.compiler import strides
from tinymlaas.compiler.kernels.common.any_weights import with_clamp_pass, with_general_kernel
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import FEW_ELEMENTS, UNSUITED_SCALES, KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pie.assembly import (
    base_snippets,
    load_unaligned,
    repeat,
    write_statement,
)
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets, types_snippet
from tinymlaas.compiler.kernels.common.templates import from_template, render_kernel, render_shared
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.kernels.elementwise.fast import MIN_RUN_OF_SUM
from tinymlaas.compiler.layers import ElementwiseLayer
from tinymlaas.compiler.packers.int8_lines import LINES, pack_lines
from tinymlaas.compiler.packers.pie import VECTOR_BYTES
from tinymlaas.contract.tensors import DType

# Maps a layer's kind to that of its kernel: a difference is a sum with a negative factor.
_KINDS = {"prelu": "prelu", "mul": "mul", "add": "add", "sub": "add"}
# The shortest column that repays deriving its lines in scalar code.
_MIN_SCALAR_ROWS = 8
_HELIUM_LANES = 4
_MAX_HELIUM_STEP = 127  # that a load can add to its address
# On the ESP32-S3, ADD has a kernel that is as fast, and MUL one that takes half as long again.
_MIN_PIE_ROWS = {"prelu": 4, "mul": 32}
# Scratch for the lines of a column, as the vectors that `_apply_lines` reads.
_PIE_TABLE_BYTES = 21 * VECTOR_BYTES
# Each column passes through a whole tile, which should therefore stay in a data cache.
_TILE_BYTES = 8192
_TILE_ROWS = range(64, 1025)


@dataclass(frozen=True)
class Columns:
    """Loops around a block of `rows` × `width` results, whose columns share a fixed element.

    Attributes:
        fixed: The position of the operand that repeats.
        outer: The counts of the loops.
        steps: The strides of that operand in those loops.
    """

    fixed: int
    outer: strides.Shape
    steps: strides.Shape
    rows: int
    width: int

    @property
    def size(self) -> int:
        """The elements of a block."""
        return self.rows * self.width

    def count_vectors(self, lanes: int) -> int:
        """Return how many vectors of a block have the same fixed elements in their `lanes`."""
        return self.size // lcm(self.width, lanes)

    def in_tiles(self, lanes: int) -> Columns:
        """Return these columns with a further loop over tiles of whole vectors, if any such fit."""
        rows_per_step = lcm(self.width, lanes) // self.width
        dividing_heights = [
            n * rows_per_step for n in _TILE_ROWS if self.rows % (n * rows_per_step) == 0
        ]
        if self.size <= _TILE_BYTES or self.width == 1 or not dividing_heights:
            return self
        rows = max(
            (n for n in dividing_heights if n * self.width <= _TILE_BYTES),
            default=dividing_heights[0],
        )
        if rows == self.rows:
            return self
        outer = (*self.outer, self.rows // rows)
        return replace(self, outer=outer, steps=(*self.steps, 0), rows=rows)


def helium_kernel(
    layer: ElementwiseLayer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel for Helium; None if the layer is unsuited."""
    if (columns := _find_columns(layer, context)) is None:
        return None
    kind = _KINDS[layer.kind]
    if columns.count_vectors(_HELIUM_LANES) < _count_least_helium_vectors(kind, columns.width):
        return None
    # With a width of 1, a column's elements are adjacent, and share one fixed element.
    if columns.width == 1:
        template = "elementwise/fast_lines_helium_runs.c.j2"
        code = render_kernel(template, layer, function, in_place=True, kind=kind, columns=columns)
        code = replace(code, snippets=_lines_snippets(kind))
    else:
        routine = _helium_snippet(kind, lcm(columns.width, _HELIUM_LANES))
        code = _call_routine(layer, function, columns.in_tiles(_HELIUM_LANES), routine)
    return _add_numbers(replace(code, includes=HELIUM), layer, columns, context)


def _count_least_helium_vectors(kind: str, width: int) -> int:
    """Return how many vectors a column needs to be faster than `fast.binary`."""
    if width == 1:
        return 3
    if kind == "add" and width >= MIN_RUN_OF_SUM:
        return 64  # the sum of two whole rows is nearly as fast
    return 4 if kind == "prelu" else 8


def scalar_kernel(
    layer: ElementwiseLayer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel for other microcontrollers; None if the layer is unsuited."""
    # Compilers for Linux make vectors of the loop that follows the elements' order.
    if context.isa.family is Family.MVE or context.target.core.hosted:
        return None
    columns = _find_columns(layer, context)
    if columns is None or columns.rows < _MIN_SCALAR_ROWS:
        return None
    kind = _KINDS[layer.kind]
    numbers = pack_lines(layer, fixed=columns.fixed)["numbers"]
    code = render_kernel(
        "elementwise/fast_lines_scalar.c.j2",
        layer,
        function,
        in_place=True,
        kind=kind,
        columns=columns.in_tiles(1),
        isa=context.isa,
        shift=None if context.updatable else numbers[LINES.index("shift")],
    )
    pairs = dsp_snippets() if context.isa.family is Family.DSP else ()
    code = replace(code, snippets=(*pairs, *_lines_snippets(kind), *code.snippets))
    return _add_numbers(code, layer, columns, context)


def vector_unit_kernel(
    layer: ElementwiseLayer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel for the ESP32-S3's vector unit; None if unsuited or over the budget."""
    # The other kernel of MUL keeps its speed with any later scales and bounds.
    if layer.kind not in _MIN_PIE_ROWS or (layer.kind == "mul" and context.updatable):
        return None
    columns = _find_columns(layer, context)
    if columns is None or context.budget.max_bytes < _PIE_TABLE_BYTES:
        return None
    if columns.count_vectors(VECTOR_BYTES) < _MIN_PIE_ROWS[layer.kind]:
        return context.decline(FEW_ELEMENTS) if layer.kind == "prelu" else None
    routine = render_shared(
        "elementwise/fast_lines_pie.c.j2", f"tk_pie_lines_{layer.kind}", kind=layer.kind
    )
    code = _call_routine(layer, function, columns, routine)
    code = replace(
        code,
        snippets=(*base_snippets(), _pie_column_snippet(), *code.snippets),
        scratch_bytes=_PIE_TABLE_BYTES,
        alignment=VECTOR_BYTES,
    )
    return _add_numbers(code, layer, columns, context)


def _find_columns(layer: ElementwiseLayer, context: KernelContext) -> Columns | None:
    """Return the columns of a layer whose one operand is whole, and whose other repeats."""
    is_int8 = layer.dtypes[0] is DType.INT8
    if layer.kind not in _KINDS or not is_int8 or not context.switches.for_speed:
        return None
    counts, steps = strides.merge(layer.shape, *layer.strides)
    # Only a PRELU's slopes, input 1, can be its fixed operand. Others try either input.
    for fixed in (1,) if layer.kind == "prelu" else (1, 0):
        if steps[1 - fixed] != strides.contiguous(counts):
            continue
        # A stride of 0 repeats the operand: either one element along the last axis, or a whole row
        # along the axis before it.
        if steps[fixed][-1:] == (0,):
            return Columns(fixed, counts[:-1], steps[fixed][:-1], rows=counts[-1], width=1)
        if steps[fixed][-2:] == (0, 1):
            return Columns(fixed, counts[:-2], steps[fixed][:-2], rows=counts[-2], width=counts[-1])
    return None


def _call_routine(
    layer: ElementwiseLayer, function: str, columns: Columns, routine: Snippet
) -> KernelCode:
    """Return the kernel that calls the shared vector `routine` for each block of `columns`."""
    code = render_kernel(
        "elementwise/fast_lines_vectors.c.j2",
        layer,
        function,
        in_place=True,
        columns=columns,
        routine=routine.name,
    )
    kind = _KINDS[layer.kind]
    ends = render_shared("elementwise/fast_lines_ends.c.j2", f"tk_lines_ends_{kind}", kind=kind)
    return replace(code, snippets=(*_lines_snippets(kind), ends, routine))


def _add_numbers(
    code: KernelCode, layer: ElementwiseLayer, columns: Columns, context: KernelContext
) -> KernelCode | None:
    """Give a kernel its numbers. An updatable module leaves odd scales to the generic kernel."""
    (numbers,) = packed_constants(code.function, pack_lines, layer, context, fixed=columns.fixed)
    code = replace(code, constants=(numbers,))
    # This number is 1 if the packer has found no exact lines.
    general = LINES.index("general")
    if not context.updatable:
        if (layer.activation_min, layer.activation_max) != (-128, 127):
            return None
        return context.decline(UNSUITED_SCALES) if numbers.data[general] else code
    count = columns.size * prod(columns.outer)
    code = with_clamp_pass(code, context.isa.family, count, numbers.name)
    write = from_template("elementwise/binary.c.j2")
    return with_general_kernel(code, layer, write, f"{numbers.name}[{general}]", context)


def _lines_snippets(kind: str) -> tuple[Snippet, ...]:
    return (
        types_snippet(),
        render_shared("elementwise/fast_lines_types.c.j2", "tk_lines", names=LINES),
        render_shared("elementwise/fast_lines_of.c.j2", f"tk_lines_of_{kind}", kind=kind),
    )


def _helium_snippet(kind: str, step: int) -> Snippet:
    """Return Helium's routine for columns whose vectors are `step` bytes apart."""
    literal = step if step <= _MAX_HELIUM_STEP else None
    name = f"tk_helium_lines_{kind}_{literal or 'any'}"
    return render_shared("elementwise/fast_lines_helium.c.j2", name, kind=kind, literal=literal)


@cache
def _pie_column_snippet() -> Snippet:
    """Return the ESP32-S3's C that applies the lines to a column, 16 elements at a time."""
    # The bytes are sign-extended into q0 and q1, and each half has its own part of the table. The
    # last step, −304 bytes, leads back to the first. Unzipping keeps the results' high bytes.
    *loads, align = load_unaligned("a2", "a8", "a9")
    vector = [*loads, "ee.zero.q q2", align, "ee.vcmp.lt.s8 q1, q0, q2", "ee.vzip.8 q0, q1"]
    vector += [*_apply_lines("q0", last_step=16), *_apply_lines("q1", last_step=-304)]
    vector += ["ee.vunzip.8 q0, q1", "ee.vst.128.xp q1, a3, a10"]
    setup = ["ee.vld.128.ip q4, a12, 0", *(f"ee.vld.128.ip q{n}, a5, 16" for n in (6, 7, 5))]
    statement = write_statement(
        [*setup, *repeat("a4", vector)],
        a2="from",
        a3="to",
        a4="vectors",
        a5="table",
        a6="shift - 8",
        a8=15,
        a9="step - 15",
        a10="step",
        a11=0,
        a12="table + 160",
    )
    return render_shared(
        "elementwise/fast_lines_pie_column.c.j2", "tk_pie_lines_column", statement=statement
    )


def _apply_lines(x: str, last_step: int) -> list[str]:
    """Return the assembly that turns eight lanes of `x` into 256 times their results, saturated.

    It begins and ends with the next three vectors of the table in q6, q7 and q5. The zero point is
    in q4. ``fast_lines_pie.c.j2`` explains the table. `last_step` leads to its other half.
    """
    mac = "ee.vmulas.s16.qacc.ld.ip"
    return [
        f"ee.vmax.s16 q2, {x}, q4",
        f"ee.vcmp.lt.s16 q3, {x}, q4",
        "ee.zero.qacc",
        f"{mac} q6, a5, 16, {x}, q6",
        f"{mac} q7, a5, 16, q2, q7",
        f"{mac} q6, a5, 16, q3, q6",
        f"{mac} q7, a5, 16, q5, q7",
        "ee.srcmb.s16.qacc q5, a6, 0",
        f"{mac} q6, a5, 16, {x}, q6",
        f"{mac} q7, a5, 16, q2, q7",
        f"ee.vld.128.ip q5, a5, {last_step}",
        f"{mac} q6, a5, 16, q3, q6",
        f"{mac} q7, a5, 16, q5, q7",
        "ee.vld.128.ip q5, a5, 16",
        f"ee.srcmb.s16.qacc {x}, a11, 0",
    ]
