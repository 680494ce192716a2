"""BATCH_MATMUL of integers: the operands go to scratch as int16, less their zero points.

A band of columns stays there while the rows pass. Operands of int16 that already have this form
are not copied.

The *depth* is the number of products in one sum, and `width` is the depth padded to whole
instructions. A *tile* is the results whose sums are in registers together. `layer.factor` is the
output's multiplier and its shift, which is negative if it is to the right.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

from tinymlaas.compiler.kernels.common.any_weights import with_general_kernel
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import short_factor
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.masked_fields import mask_fields
from tinymlaas.compiler.kernels.common.pack import round_up, unroll_factor
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import from_template, render_kernel
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.contract.tensors import DType

MAX_INNER_DIM = (1 << 30) // 255**2  # so that twice a sum fits
_BANDS = (2048, 512)  # the bytes of scratch for a band of columns, in the two variants
_MIN_REGISTERS = 8
# With so many registers, the int16 kernel has a tile of two rows.
_MANY_REGISTERS = 24
_TAPS = {Family.PLAIN: 1, Family.DSP: 2, Family.MVE: 8}  # of one instruction


def kernels(layer: MatMulLayer, function: str, context: KernelContext) -> Iterator[KernelCode]:
    """Yield BATCH_MATMUL kernels with a large and a small scratch buffer, if the layer suits."""
    if context.isa.registers < _MIN_REGISTERS or context.saves_flash:
        return
    width = round_up(layer.depth, _TAPS[context.isa.family])
    includes = requant.HELIUM if context.isa.family is Family.MVE else ("<stdint.h>",)
    # The int8 kernel needs a shift to the right. An updatable module checks that at run time.
    shifts_right = context.updatable or layer.factor[1] < 0
    if layer.dtype is DType.INT8 and shifts_right and layer.depth <= MAX_INNER_DIM:
        yield from (replace(k, includes=includes) for k in _int8(layer, function, width, context))
    if layer.dtype is DType.INT16 and layer.depth <= MAX_INNER_DIM and not any(layer.zero_points):
        yield from (replace(k, includes=includes) for k in _int16(layer, function, width, context))


def _choose_bands(layer: MatMulLayer, width: int, columns: int) -> Iterable[int]:
    """Return how many columns the scratch may hold, which are at least those of a tile."""
    # Each size in `_BANDS` gives equal bands of at most as many columns as fit it, or eight if
    # fewer fit.
    widest = (max(unroll_factor(layer.columns, max(n // (2 * width), 8)), columns) for n in _BANDS)
    return dict.fromkeys(widest)


def _int8(
    layer: MatMulLayer, function: str, width: int, context: KernelContext
) -> Iterator[KernelCode]:
    """Yield the int8 kernel for each size of band."""
    rows, columns = min(layer.rows, 2), min(layer.columns, 2)
    if context.isa.family is Family.MVE:
        rows, columns = 1, min(layer.columns, 4)
    needed = (
        *(dsp_snippets() if context.isa.family is Family.DSP else ()),
        *requant.snippets(True, context.isa),
    )
    values: dict[str, Any] = {"family": context.isa.family, "tile": (rows, columns), "width": width}
    masked, numbers = mask_fields(layer, function, context)
    generic = from_template("matmul/matmul.c.j2", tile=(1, 1), short=(), vectors=False)
    for band in _choose_bands(layer, width, columns):
        code = render_kernel("matmul/matmul_s8.c.j2", masked, function, band=band, **values)
        scratch = 2 * width * (band + rows)
        code = replace(code, constants=numbers, snippets=needed, scratch_bytes=scratch)
        # An updatable module, which alone has `numbers`, runs the generic kernel if this is true.
        large_scale = f"{masked.factor[1]} >= 0"
        yield with_general_kernel(code, layer, generic, large_scale, context) if numbers else code


def _int16(
    layer: MatMulLayer, function: str, width: int, context: KernelContext
) -> Iterator[KernelCode]:
    """Yield the int16 kernel for each size of band; only one if its columns need no copy."""
    # A sum takes two registers.
    rows, columns = (2, 2) if context.isa.registers >= _MANY_REGISTERS else (1, 2)
    if not context.isa.long_multiply:
        columns = 1
    rows, columns = min(layer.rows, rows), min(layer.columns, columns)
    multiplier_and_shift, constants = short_factor(layer, function, context)
    # An operand is copied if its rows need padding, or its elements are not adjacent.
    copied = [width > layer.depth or layer.steps(n)[1] > 1 for n in (0, 1)]
    values: dict[str, Any] = {
        "family": context.isa.family,
        "tile": (rows, columns),
        "width": width,
        "copied": copied,
        "long_multiply": context.isa.long_multiply,
        "short": multiplier_and_shift,
        "updatable": context.updatable,
    }
    for band in _choose_bands(layer, width, columns) if copied[1] else (layer.columns,):
        code = render_kernel("matmul/matmul_s16.c.j2", layer, function, band=band, **values)
        scratch = 2 * width * (rows * copied[0] + band * copied[1])
        needed = requant.int16_snippets()
        yield replace(code, constants=constants, snippets=needed, scratch_bytes=scratch)
