"""Writes the GPU kernels that fetch each output from a computed place: copies and resizing."""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.indexing import GatherLayer
from tinymlaas.compiler.strides import contiguous
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.kernels.teams import Team, write_each_element
from tinymlaas.workers.compilers.gpu.language.expressions import (
    Expr,
    as_expr,
    clamp,
    is_below,
    offset,
    select,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor, constant, pack_elements
from tinymlaas.workers.compilers.gpu.regions import IndexMap

_FRACTION_BITS = 10  # of a bilinear layer's weights, in each direction


def write_move(
    k: GpuKernel, layer: layers.MoveLayer, epilogue: Epilogue, *inputs: GpuTensor
) -> None:
    """Write a step that copies regions. Of two that hold an element, the later one counts."""
    fill = np.array(layer.fill or 0, f"u{layer.itemsize}").view(epilogue.dtype.value)

    def fetch(index: Expr) -> Expr:
        element = as_expr(fill.item() if fill.dtype.kind == "f" else int(fill))
        for region in layer.regions:
            index_map = IndexMap.from_target(region, layer.size)
            if index_map is None:
                raise UnsupportedModel(
                    "a GPU module cannot copy to interleaved axes, which a layer of this model "
                    "needs to rearrange its tensor. Compile the model for a CPU instead"
                )
            source_index, guard = index_map.locate(k, index)
            element = k.let(select(guard, inputs[region.source].read(source_index, guard), element))
        return element

    write_each_element(k, epilogue, fetch)


def write_gather(
    k: GpuKernel, layer: GatherLayer, epilogue: Epilogue, x: GpuTensor, positions: GpuTensor
) -> None:
    """Write a step that takes blocks at the `positions`."""
    strides = contiguous((layer.batch, layer.outer, *layer.sizes, layer.block))

    def fetch(index: Expr) -> Expr:
        batch, outer, number, element = k.unravel_index(
            index, (layer.batch, layer.outer, layer.count, layer.block)
        )
        coordinates = []
        for axis, size in enumerate(layer.sizes):
            position = positions[(batch * layer.count + number) * len(layer.sizes) + axis]
            if layer.from_end:
                position = select(position < 0, position + size, position)
            coordinates.append(k.let(clamp(position, 0, size - 1)))
        return x[offset((batch, outer, *coordinates, element), strides)]

    write_each_element(k, epilogue, fetch)


def write_nearest_resize(
    k: GpuKernel, layer: layers.ResizeNearestLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write a resizing that takes the nearest pixel."""
    images, height, width, pixel_bytes = layer.input_shape
    channels = pixel_bytes // epilogue.dtype.itemsize
    rows = constant(k, layer.rows.astype(np.int32))
    columns = constant(k, layer.columns.astype(np.int32))

    def fetch(index: Expr) -> Expr:
        shape = (images, len(layer.rows), len(layer.columns), channels)
        image, row, column, channel = k.unravel_index(index, shape)
        coordinates = (image, rows[row], columns[column], channel)
        return x[offset(coordinates, contiguous((images, height, width, channels)))]

    write_each_element(k, epilogue, fetch)


def write_bilinear_resize(
    k: GpuKernel, layer: layers.BilinearLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write an int8 resizing that blends four pixels, and rounds halves away from zero."""
    images, _, _, channels = layer.input_shape
    tables = [table.reshape(-1, 3).astype(np.int32) for table in (layer.rows, layer.columns)]

    def list_neighbours(axis: int, position: Expr) -> list[tuple[Expr, Expr]]:
        table = constant(k, tables[axis])
        lower, upper, upper_weight = (table[position * 3 + field] for field in range(3))
        return [(lower, (1 << _FRACTION_BITS) - upper_weight), (upper, upper_weight)]

    def blend(index: Expr) -> Expr:
        image, row, column, channel = k.unravel_index(index, (images, *map(len, tables), channels))
        total = k.let(
            sum(
                x[offset((image, input_row, input_column, channel), contiguous(layer.input_shape))]
                * (row_weight * column_weight)
                for input_row, row_weight in list_neighbours(0, row)
                for input_column, column_weight in list_neighbours(1, column)
            )
        )
        bits = 2 * _FRACTION_BITS
        return total + (total >> 31) + (1 << bits - 1) >> bits

    write_each_element(k, epilogue, blend)


def write_packing(
    k: GpuKernel, x: GpuTensor, words: GpuTensor, shape: tuple[int, ...], itemsize: int
) -> None:
    """Write a kernel that stores `x` in `words` as the caller expects it, without gaps."""
    size = prod(shape)
    elements_per_word = max(4 // itemsize, 1)
    items = -(-size // elements_per_word)
    team = Team(k, items)
    indices = [team.item * elements_per_word + lane for lane in range(elements_per_word)]
    elements = [x.read(i, is_below(i, size, items * elements_per_word)) for i in indices]
    with k.branch(team.has_item):
        word = k.let(pack_elements(elements))
        if itemsize == 8:  # the upper word has the sign
            words.write([team.item * 2, team.item * 2 + 1], [word, word >> 31])
        else:
            words.write([team.item], [word])
