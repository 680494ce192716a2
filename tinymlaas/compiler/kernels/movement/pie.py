"""Copies whole vectors on an ESP32-S3 or P4: for joins and slices, and for nearest neighbours."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from math import prod

from tinymlaas.compiler import strides
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet, body_of, parameter_names
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pie.units import Unit
from tinymlaas.compiler.kernels.common.templates import render_kernel, render_shared
from tinymlaas.compiler.layers import MoveLayer, Region, ResizeNearestLayer
from tinymlaas.compiler.packers.pie import VECTOR_BYTES


def has_whole_vectors(layer: MoveLayer | ResizeNearestLayer, context: KernelContext) -> bool:
    """Return whether the target has a vector unit, and `layer` copies only aligned vectors."""
    if not context.isa.has_vector_unit:
        return False
    if isinstance(layer, ResizeNearestLayer):
        return layer.input_shape[3] % VECTOR_BYTES == 0
    return layer.fill is None and all(_find_rows(x, layer.itemsize) for x in layer.regions)


def move(layer: MoveLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a layer that `has_whole_vectors`."""
    sources, _ = parameter_names(len(layer.regions), 1)
    lines = []
    for region in layer.regions:
        layout = _find_rows(region, layer.itemsize)
        assert layout is not None  # noqa: S101 - for the type checker
        rows, size, source_step, target_step = layout
        source = f"{sources[region.source]} + {region.source_offset * layer.itemsize}"
        target = f"out + {region.target_offset * layer.itemsize}"
        lines.append(
            f"tk_pie_move({source}, {target}, {rows}, {size}, {source_step}, {target_step});"
        )
    code = KernelCode(function, body_of(lines, inputs=len(layer.regions)))
    return _with_vector_copies(code, context)


def resize_nearest(layer: ResizeNearestLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a layer that `has_whole_vectors`."""
    code = render_kernel("resize/nearest.c.j2", layer, function, vectors=True)
    return _with_vector_copies(code, context)


def _with_vector_copies(code: KernelCode, context: KernelContext) -> KernelCode:
    return replace(code, snippets=_move_snippets(Unit.of(context)), alignment=VECTOR_BYTES)


@cache
def _move_snippets(unit: Unit) -> tuple[Snippet, ...]:
    """Return the C of ``tk_pie_move``, and what it needs."""
    row = unit.repeat("a4", ["ee.vld.128.ip q0, a2, 16", "ee.vst.128.ip q0, a3, 16"])
    statement = unit.write_statement(
        unit.repeat("a5", [*row, "add a2, a2, a6", "add a3, a3, a8"]),
        a2="from",
        a3="to",
        a4="bytes >> 4",
        a5="rows",
        a6="from_step - bytes",
        a8="to_step - bytes",
    )
    routine = render_shared("movement/fast_pie.c.j2", "tk_pie_move", statement=statement)
    return *unit.base_snippets(), routine


def _find_rows(region: Region, itemsize: int) -> tuple[int, int, int, int] | None:
    """Return a region's rows, their bytes, and their steps; None unless all are whole vectors."""
    counts, steps = strides.merge(region.counts, region.source_strides, region.target_strides)
    if not 1 <= len(counts) <= 2 or any(step[-1] != 1 for step in steps):
        return None
    size, source_step, target_step = (itemsize * n for n in (counts[-1], steps[0][0], steps[1][0]))
    if len(counts) == 1:
        source_step = target_step = size
    offsets = (itemsize * region.source_offset, itemsize * region.target_offset)
    if any(number % VECTOR_BYTES for number in (size, source_step, target_step, *offsets)):
        return None
    return prod(counts[:-1]), size, source_step, target_step
