"""Generates the CMSIS-NN calls that copy, pad, transpose and concatenate int8 tensors.

Our compiler lowers pads, transposes and concatenations alike to a `MoveLayer`: a list of regions,
each a strided copy from an input to the output. This module recovers the operator from them.
Only a pad has a `fill` value. `merge(counts, *strides)` joins a copy's nested loops where it can,
and returns the new counts and a list of the new strides.
"""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import dims_structs
from tinymlaas.compiler.kernels.common.code import braces
from tinymlaas.compiler.strides import Shape, contiguous, merge, permute_axes
from tinymlaas.workers.compilers.cmsis_nn.calls.call import Call, CallSite, NoKernel

_RANK = 4  # the axes of CMSIS-NN's tensors
_MAX_CONCAT_SIZE = 65_535  # sizes of a concatenation have 16 bits
# A transpose gathers eight lanes by 16-bit offsets, of which the last is 7 times the size.
_MAX_GATHER_SIZE = _MAX_CONCAT_SIZE // 7


def reshape(layer: layers.ReshapeLayer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for a reshape whose tensor has to be copied."""
    return Call([f"{site.require('arm_reshape_s8')}(in, out, {layer.nbytes}u);"])


def pad_concat_or_transpose(layer: layers.MoveLayer, site: CallSite) -> Call:
    """Generate CMSIS-NN calls for an 8-bit pad, concatenation or transpose.

    CMSIS-NN has no kernel for a slice, so a region that starts inside its input raises NoKernel.
    """
    if layer.itemsize != 1 or any(region.source_offset for region in layer.regions):
        raise NoKernel
    # A source is read in order if its loops merge into at most one loop, with a stride of 1.
    reads_in_order = all(
        merge(r.counts, r.source_strides)[1][0] in ((), (1,)) for r in layer.regions
    )
    if reads_in_order and layer.fill is None:
        calls = [_concatenation_call(region, site) for region in layer.regions]
        return Call(calls, inputs=len(calls))
    if len(layer.regions) > 1 or (layer.fill is not None and not reads_in_order):
        raise NoKernel
    return _transpose(layer.regions[0], site) if layer.fill is None else _pad(layer, site)


def _concatenation_call(region: layers.Region, site: CallSite) -> str:
    """Return the call that copies one input into the output, as `rows` runs of equal length."""
    counts, (strides,) = merge(region.counts, region.target_strides)
    # The innermost loop must write consecutive bytes. If it does not, a run is one element.
    if not strides or strides[-1] != 1:
        counts = (*counts, 1)
        strides = (*strides, 1)
    if len(counts) > 2:
        raise NoKernel
    rows, run = (1, *counts)[-2:]
    # The distance between the runs in the output.
    width = strides[0] if rows > 1 else run
    if max(rows, width) > _MAX_CONCAT_SIZE:
        raise NoKernel(f"Arm's concatenation takes rows of at most {_MAX_CONCAT_SIZE:,} elements")
    source = f"in{region.source + 1}" if region.source else "in"
    kernel = site.require("arm_concatenation_s8_x")
    return f"{kernel}({source}, {run}, {rows}, 1, 1, out, {width}, {region.target_offset});"


def _pad(layer: layers.MoveLayer, site: CallSite) -> Call:
    """Return the call that pads a tensor. The padding is recovered from the region's strides."""
    kernel = site.require("arm_pad_s8")
    (region,) = layer.regions
    strides = region.target_strides
    # In a dense tensor, an axis's size is the stride of the axis before it divided by its own.
    padded_shape = tuple(a // b for a, b in zip((layer.size, *strides), strides, strict=False))
    if (
        len(padded_shape) > _RANK
        or contiguous(padded_shape) != strides
        or prod(padded_shape) != layer.size
    ):
        raise NoKernel(f"{kernel} takes at most {_RANK} dimensions")
    before = tuple(map(int, np.unravel_index(region.target_offset, padded_shape)))
    after = tuple(o - b - n for o, b, n in zip(padded_shape, before, region.counts, strict=True))
    structs = dims_structs(
        input=_pad_left(region.counts, 1), before=_pad_left(before, 0), after=_pad_left(after, 0)
    )
    # `layer.fill` is an unsigned bit pattern, and the kernel takes an int8.
    fill = int(np.uint8(layer.fill or 0).view(np.int8))
    return Call([f"{kernel}(in, out, {fill}, &input, &before, &after);"], structs)


def _pad_left(numbers: Shape, filler: int) -> Shape:
    return (filler,) * (_RANK - len(numbers)) + numbers


def _transpose(region: layers.Region, site: CallSite) -> Call:
    """Return the call that transposes a tensor, whose axes are recovered from the strides."""
    counts, (strides, target_strides) = merge(
        region.counts, region.source_strides, region.target_strides
    )
    # The loops are in the output's order. Sorted by falling source stride, they are the input's
    # axes. `order` then says which input axis each output axis is.
    source_axes = tuple(sorted(range(len(counts)), key=lambda axis: -strides[axis]))
    shape = permute_axes(counts, source_axes)
    order = tuple(map(source_axes.index, range(len(counts))))
    if (
        contiguous(shape) != permute_axes(strides, source_axes)
        or contiguous(counts) != target_strides
    ):
        raise NoKernel
    kernel = site.require("arm_transpose_s8")
    missing_axes = _RANK - len(counts)
    if missing_axes < 0:
        raise NoKernel(f"{kernel} takes at most {_RANK} dimensions")
    # The kernel takes four axes, so axes of size 1 are added.
    # Its quick loops are for a matrix, and on Helium for the last two of four axes.
    allows_quick_loops = max(counts) <= _MAX_GATHER_SIZE
    rank = 2 if allows_quick_loops and len(counts) == 2 else _RANK
    if allows_quick_loops and rank == _RANK:
        shape = _pad_left(shape, 1)
        order = (*range(missing_axes), *(axis + missing_axes for axis in order))
    else:
        shape = shape + (1,) * missing_axes
        order = (*order, *range(len(counts), _RANK))
    structs = [
        f"static const uint32_t order[] = {braces(*order)};",
        f"static const cmsis_nn_transpose_params params = {braces(rank, 'order')};",
        *dims_structs(input=shape, output=permute_axes(shape, order)),
    ]
    return Call([f"{kernel}(in, out, &input, &output, &params);"], structs)
