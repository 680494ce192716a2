"""The kernels of a chain of element-wise layers. An int16 layer alone is a chain of one link.

All are generated from the chain's formula: as C for any core, and as assembly for Helium and for
the ESP32-S3's vector unit (PIE). They have their scales in their code, so an updatable module
cannot use them. Only `helium_curve` is a template, and serves such a module.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import NamedTuple

from tinymlaas.compiler import strides
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import FEW_ELEMENTS, KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pie.assembly import (
    FIND_TABLE_BASE,
    base_snippets,
    write_statement,
)
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets, types_snippet
from tinymlaas.compiler.kernels.common.templates import (
    render,
    render_body,
    render_kernel,
    render_shared,
)
from tinymlaas.compiler.kernels.elementwise.chains import helium, pie
from tinymlaas.compiler.kernels.elementwise.chains.curves import CURVES, MIDDLE
from tinymlaas.compiler.kernels.elementwise.chains.formula import (
    Linear,
    UnsuitedChain,
    build_formula,
)
from tinymlaas.compiler.kernels.elementwise.chains.scalar import ScalarWriter
from tinymlaas.compiler.kernels.elementwise.chains.tables import Tables
from tinymlaas.compiler.kernels.elementwise.runs import choose_run_length, find_broadcast_runs
from tinymlaas.compiler.layers import SigmoidS16Layer
from tinymlaas.compiler.layers.element_chains import ElementChainLayer, Linkable, as_chain
from tinymlaas.compiler.packers.pie import VECTOR_BYTES

_Chain = ElementChainLayer | Linkable
_MAX_SHORT_STATEMENTS = 10  # for an element; on Arm a turn then has eight of them, otherwise four
_MAX_FIXED_REGISTERS = 7
_MIN_TILE_PIXELS = 16  # that repay a loop of their own for each channel
_TILE_BYTES = 8192  # each channel passes through a whole tile, which should stay in a data cache


class _Lane(NamedTuple):
    """The C of one element, whose variables end in `suffix`."""

    suffix: str
    statements: list[str]
    result: str


def compact_kernel(layer: ElementChainLayer, function: str, context: KernelContext) -> KernelCode:
    """Return C that computes one element a turn."""
    return _write_scalar(layer, function, context, unrolls=False)


def scalar_kernel(layer: _Chain, function: str, context: KernelContext) -> KernelCode | None:
    """Return C that computes several elements a turn; None if the layer or core is unsuited."""
    if not context.isa.long_multiply or context.isa.family is Family.MVE:
        return None
    try:
        return _write_scalar(as_chain(layer), function, context, unrolls=True)
    except UnsuitedChain as reason:
        return context.decline(str(reason))


def vector_kernel(layer: _Chain, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel for Helium or PIE; None if it is unsuited or over the budget."""
    chain = as_chain(layer)
    has_helium = context.isa.family is Family.MVE
    lanes = helium.LANES if has_helium else pie.LANES
    if (runs := find_broadcast_runs(chain.shape, chain.strides, chain.dtype, lanes)) is None:
        return context.decline(FEW_ELEMENTS)
    if (runs := choose_run_length(runs, context.budget.max_bytes)) is None:
        return None
    tables = Tables(function)
    try:
        formula = build_formula(chain)
        helium_loop = helium.write_loop(formula, chain.dtype, tables) if has_helium else None
        pie_loop = "" if has_helium else pie.write_loop(formula, tables)
    except UnsuitedChain as reason:
        return context.decline(str(reason))
    lane = _write_lane(formula, ScalarWriter(tables, by_intercepts=has_helium))
    routine = render(
        "elementwise/chains/fast_run.c.j2",
        name=f"{function}_run",
        chain=chain,
        has_ends=not runs.has_whole_vectors,
        helium=helium_loop,
        pie=pie_loop,
        lane=lane,
        tables=tables.entries,
    )
    addresses = "".join(f", {table.address}" for table in tables.entries)
    code = KernelCode(
        function,
        replace(runs.call_on_each(f"{function}_run", addresses), helpers=routine),
        tuple(table.constant for table in tables.entries),
        scratch_bytes=runs.scratch_bytes,
        snippets=_arithmetic_snippets(),
        in_place=True,
    )
    if has_helium:
        return replace(code, includes=HELIUM)
    skew = (_skew_snippet(),) if "skew" in pie_loop else ()
    snippets = (*code.snippets, *base_snippets(), *skew)
    # The ends of a run that is not aligned are plain C, which counts if there are many runs.
    alignment = VECTOR_BYTES if runs.copies or runs.outer else code.alignment
    return replace(code, snippets=snippets, alignment=alignment)


def helium_curve(layer: SigmoidS16Layer, function: str, context: KernelContext) -> KernelCode:
    """Return Helium's kernel of one curve, which can read its scale at run time.

    On other cores, such a kernel would gain at most a fifth over the generic one.
    """
    template = "elementwise/chains/fast_helium_curve.c.j2"
    curve = CURVES[layer.kind]
    code = render_kernel(template, layer, function, in_place=True, curve=curve, middle=MIDDLE)
    return replace(code, includes=HELIUM)


def _write_scalar(
    chain: ElementChainLayer, function: str, context: KernelContext, *, unrolls: bool
) -> KernelCode:
    formula = build_formula(chain)
    counts, steps = _order_loops(chain)
    fixed_inputs = {position for position, step in enumerate(steps[1:]) if not step[-1]}
    has_dsp = context.isa.family is not Family.PLAIN
    tables = Tables(function)
    invariants: dict[str, str] = {}
    lanes = [
        _write_lane(formula, ScalarWriter(tables, invariants, suffix, fixed_inputs, has_dsp))
        for suffix in "abcdefgh"
    ]
    is_short = has_dsp and len(lanes[0].statements) <= _MAX_SHORT_STATEMENTS
    lane_count = 1 if not unrolls else len(lanes) if is_short else len(lanes) // 2
    # Two elements at once hide each other's waits, unless their values would go to the stack.
    pointers = len(steps) - len(fixed_inputs) + len(tables.entries)
    has_registers = context.isa.rv32 or len(invariants) + pointers <= _MAX_FIXED_REGISTERS
    body = render_body(
        "elementwise/chains/scalar.c.j2",
        chain=chain,
        counts=counts,
        steps=steps,
        invariants=invariants,
        lanes=lanes[:lane_count],
        together=2 if has_registers or context.isa.dual_issue else 1,
        tables=tables.entries,
    )
    return KernelCode(
        function,
        body,
        tuple(table.constant for table in tables.entries),
        snippets=(*_arithmetic_snippets(), *(dsp_snippets() if has_dsp else ())),
        in_place=True,
    )


def _order_loops(chain: ElementChainLayer) -> tuple[strides.Shape, list[strides.Shape]]:
    """Return the loops' counts, and the strides of the result and of each input.

    If operands repeat from pixel to pixel, the pixels of a tile are the innermost loop. Those
    operands then stay in registers.
    """
    counts, steps = strides.merge(chain.shape, strides.contiguous(chain.shape), *chain.strides)
    if not counts:
        return (1,), [(1,)] * len(steps)
    planes = {step[-2:] for step in steps}
    if not (0, 1) in planes <= {(counts[-1], 1), (0, 1), (0, 0)}:
        return counts, steps
    *outer, pixels, channels = counts
    if not (tiles := [n for n in range(_MIN_TILE_PIXELS, pixels + 1) if pixels % n == 0]):
        return counts, steps
    max_pixels = _TILE_BYTES // (channels * chain.dtype.itemsize)
    tile = max((n for n in tiles if n <= max_pixels), default=tiles[0])
    tiled_steps = [(*step[:-2], step[-2] * tile, step[-1], step[-2]) for step in steps]
    return strides.merge((*outer, pixels // tile, channels, tile), *tiled_steps)


def _write_lane(formula: Linear, writer: ScalarWriter) -> _Lane:
    result = writer.write(formula)
    return _Lane(writer.lane, writer.statements, result)


@cache
def _arithmetic_snippets() -> tuple[Snippet, ...]:
    return types_snippet(), render_shared("elementwise/chains/arithmetic.c.j2", "tk_add_high")


@cache
def _skew_snippet() -> Snippet:
    statement = write_statement(FIND_TABLE_BASE, a6="words", a10=0)
    template = "elementwise/chains/fast_pie_skew.c.j2"
    return render_shared(template, "tk_pie_find_skew", statement=statement)
