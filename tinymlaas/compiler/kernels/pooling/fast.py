"""AVERAGE_POOL_2D and MAX_POOL_2D of int8 and int16, with several channels in a word or a vector.

An average of c values multiplies their sum by floor(2^n / c) + 1, and rounds halves upwards. That
factor is a little too large, so that halves in fact go away from zero, as in TFLM. No other
quotient changes as long as the largest sum is below 2^n / 2c.

The True that is passed to `requant` selects its short form.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from math import prod

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import with_general_kernel
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets, types_snippet
from tinymlaas.compiler.kernels.common.templates import render_kernel, render_shared
from tinymlaas.compiler.kernels.pooling.generic import pool_s16
from tinymlaas.compiler.kernels.pooling.specialised import has_empty_windows, with_any_bounds
from tinymlaas.compiler.layers import PoolLayer, PoolS16Layer
from tinymlaas.models.arrays import Array

_MAX_UNROLLED_TAPS = 9
# From this many reads of inputs on, a pool is worth the fast kernel; with Helium, from an eighth.
_MIN_READS = 1024
_MIN_VECTOR_CHANNELS = 4
# The n of that factor: if the product must fit 32 bits, and if a high multiplication is used.
_SHORT_BITS = 23
_LONG_BITS = 31


def is_worth_fast_kernel(layer: PoolLayer | PoolS16Layer, isa: Isa, times: int) -> bool:
    """Return whether a pool of `times` the size gains by the fast kernel."""
    if isinstance(layer, PoolS16Layer):
        return True  # its other kernel is no smaller
    taps = prod(layer.window)
    reads = times * taps * prod(layer.output_shape)
    if isa.family is Family.MVE:
        return reads >= _MIN_READS // 8
    return reads >= _MIN_READS or taps > 4  # gcc unrolls the compact kernel's tiny windows


def pool(
    pool_layer: PoolLayer | PoolS16Layer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the fast kernel of a pool; None if a window lies wholly in the padding."""
    if isinstance(pool_layer, PoolLayer):
        write = partial(_write, isa=context.isa, function=function)
        return with_any_bounds(write, pool_layer, context)
    if not context.updatable:
        return _write(pool_layer, context.isa, function)
    # The kernel is written without an activation. Its constants depend on no trained value.
    unclamped = PoolS16Layer(replace(pool_layer.pool, activation_min=-32768, activation_max=32767))
    if (code := _write(unclamped, context.isa, function)) is None:
        return None
    code = replace(
        code, constants=tuple(replace(constant, fixed=True) for constant in code.constants)
    )
    bounds = f"{function}_general_ints"  # an activation is rare here, and takes the generic kernel
    return with_general_kernel(
        code, pool_layer, pool_s16, f"{bounds}[0] > -32768 || {bounds}[1] < 32767", context
    )


def _write(pool_layer: PoolLayer | PoolS16Layer, isa: Isa, function: str) -> KernelCode | None:
    """Return the fast kernel with the pool's bounds as constants; None if a window is empty."""
    layer, itemsize = (
        (pool_layer.pool, 2) if isinstance(pool_layer, PoolS16Layer) else (pool_layer, 1)
    )
    if has_empty_windows(layer):
        return None
    layer = with_whole_rows_joined(layer)
    taps = prod(layer.window)
    unit, lanes = _choose_unit(layer, isa, itemsize)
    choices = (_LONG_BITS,) if unit == "vector" else (_SHORT_BITS, _LONG_BITS)
    # The n of the module's docstring; 0 if no such factor is exact.
    bits = next((n for n in choices if _is_exact(taps, itemsize, n)), 0)
    code = render_kernel(
        "pooling/fast_pool.c.j2",
        layer,
        function,
        itemsize=itemsize,
        unit=unit,
        lanes=lanes,
        dsp=isa.family is not Family.PLAIN,
        fewest=find_min_window(layer),
        unrolled=taps <= _MAX_UNROLLED_TAPS,
        bits=bits,
        inverses=np.minimum((1 << bits) // count_taps(layer) + 1, (1 << 31) - 1).astype(np.int32),
    )
    if unit == "vector":
        return replace(code, includes=requant.HELIUM, snippets=(types_snippet(),))
    uses_high_multiply = layer.kind == "average" and bits == _LONG_BITS
    snippets = requant.snippets(True, isa) if uses_high_multiply else (types_snippet(),)
    if unit == "scalar":
        return replace(code, snippets=snippets)
    words = render_shared("pooling/fast_words.c.j2", "tk_pool_words")
    return replace(code, snippets=(*snippets, *dsp_snippets(), words))


def _is_exact(taps: int, itemsize: int, bits: int) -> bool:
    """Return whether a factor of `bits` gives each average exactly, and the product fits."""
    # A sum is at most taps × 2^(8 × itemsize − 1), and must be below 2^bits / (2 × taps).
    return (itemsize == 1 or bits == _LONG_BITS) and taps * taps << 8 * itemsize < 1 << bits


def _choose_unit(layer: PoolLayer, isa: Isa, itemsize: int) -> tuple[str, int]:
    """Return what holds the channels that are computed together, and how many they are."""
    channels = layer.input_shape[3]
    taps = prod(layer.window)
    average = layer.kind == "average"
    if isa.family is Family.MVE and channels >= _MIN_VECTOR_CHANNELS:
        # A vector has 16 bytes. An average needs lanes of 32 bits for its sums.
        return "vector", 4 if average else 16 // itemsize
    dsp = isa.family is not Family.PLAIN
    pixel_bytes = channels * itemsize
    # Only the DSP extension adds or compares the int16 in a word without taking it apart.
    gains_from_words = dsp if itemsize == 2 else not average or _is_exact(taps, 1, _SHORT_BITS)
    if average and itemsize == 2 and channels % 2:
        gains_from_words = False  # the channel that is computed twice would undo the small gain
    if gains_from_words and (pixel_bytes % 4 == 0 or (dsp and pixel_bytes > 4)):
        return "word", 4 // itemsize
    return "scalar", 1 if taps <= _MAX_UNROLLED_TAPS else min(channels, 4)


def find_min_window(layer: PoolLayer) -> tuple[int, int]:
    """Return how many rows and columns of the input every window has; padding cuts some short."""
    return _fewest_taps(layer, 0), _fewest_taps(layer, 1)


def count_taps(layer: PoolLayer) -> Array:
    """Return the taps of each size of a window, by its rows and columns from the fewest on."""
    rows, columns = find_min_window(layer)
    return np.outer(range(rows, layer.window[0] + 1), range(columns, layer.window[1] + 1))


def _fewest_taps(layer: PoolLayer, axis: int) -> int:
    """Return how many rows (axis 0) or columns of the input every window has."""
    size = layer.input_shape[1 + axis]
    window = layer.window[axis]
    starts = np.arange(layer.output_shape[1 + axis]) * layer.stride[axis] - layer.padding[axis]
    return int((np.minimum(starts + window, size) - np.maximum(starts, 0)).min())


def with_whole_rows_joined(layer: PoolLayer) -> PoolLayer:
    """Reshape a pool whose windows span the image's width into a 1-D pool; leave others alone."""
    images, height, width, channels = layer.input_shape
    if layer.output_shape[2] > 1 or layer.padding[1] or layer.window[1] != width:
        return layer
    return replace(
        layer,
        input_shape=(images, 1, height * width, channels),
        output_shape=(images, 1, layer.output_shape[1], channels),
        window=(1, layer.window[0] * width),
        stride=(1, layer.stride[0] * width),
        padding=(0, layer.padding[0] * width, 0, layer.padding[2] * width),
    )
