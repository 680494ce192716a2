"""Decodes the indices of TFLite's sparse tensors, and checks them against the tensor's shape.

The layout is ``SparsityParameters`` in TensorFlow's schema.fbs: the dimensions of the tensor and of
its blocks in stored order, each dense or as compressed rows (the indices of row i are those from
segments[i] to segments[i + 1]).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from math import prod

import numpy as np

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.tflite.model import TfliteDimension, TfliteSparsity, TfliteTensor


def check_sparsity(tensor_label: str, tensor: TfliteTensor, sparsity: TfliteSparsity) -> None:
    """Check that `sparsity` matches the tensor's stored elements, and that all lie inside it.

    Raises:
        InvalidModel: it does not; `tensor_label` names the tensor.
    """
    rank = len(tensor.shape)
    blocks = len(sparsity.blocks)
    if (
        tensor.data_bytes is None
        or len(sparsity.dimensions) != rank + blocks
        or sorted(sparsity.order[:rank]) != list(range(rank))
        or sorted(sparsity.order[rank:]) != list(range(rank, rank + blocks))
        or any(not 0 <= dim < rank for dim in sparsity.blocks)
        or len(set(sparsity.blocks)) != blocks
    ):
        raise _error(tensor_label, "an invalid order of dimensions")
    sizes = _block_sparse_dims(tensor_label, tensor.shape, sparsity)
    stored = 1
    for position, dimension in zip(sparsity.order, sparsity.dimensions, strict=True):
        stored = _check_sparse_dimension(tensor_label, stored, sizes[position], dimension)
        if stored > tensor.size:
            raise _error(tensor_label, "more elements than its shape")
    if tensor.nbytes and tensor.size:
        width, odd = divmod(tensor.nbytes, tensor.size)
        if odd or tensor.data_bytes != stored * width:
            raise _error(tensor_label, f"{tensor.data_bytes} bytes for {stored} elements")


def dense_positions(shape: Sequence[int], sparsity: TfliteSparsity) -> Array:
    """Return where each stored element of a checked sparse tensor lies in the flat dense one."""
    sizes = _block_sparse_dims("a tensor", shape, sparsity)
    rank = len(shape)
    # How far apart neighbours are in the dense tensor, along each stored dimension.
    strides = [prod(shape[axis + 1 :]) for axis in range(rank)]
    for block, axis in enumerate(sparsity.blocks):
        strides.append(strides[axis])
        strides[axis] *= sizes[rank + block]
    # Expand the positions one stored dimension at a time. A dense one gives each position all its
    # indices, and a compressed one only those of that position's segment.
    flat_indices = np.zeros(1, np.int64)
    for position, dimension in zip(sparsity.order, sparsity.dimensions, strict=True):
        if dimension.dense:
            flat_indices = np.add.outer(
                flat_indices, np.arange(dimension.size) * strides[position]
            ).ravel()
        else:
            flat_indices = np.repeat(flat_indices, np.diff(dimension.segments))
            flat_indices += np.array(dimension.indices, np.int64) * strides[position]
    return flat_indices


def _block_sparse_dims(
    tensor_label: str, shape: Sequence[int], sparsity: TfliteSparsity
) -> list[int]:
    """Return the dimensions of a block-sparse tensor: its grid of blocks, then one block."""
    rank = len(shape)
    outer = list(shape)
    inner = []
    for block, dim in enumerate(sparsity.blocks):
        stored_position = sparsity.order.index(rank + block)
        size = sparsity.dimensions[stored_position].size
        if size < 1 or outer[dim] % size:
            raise _error(tensor_label, f"blocks of {size} in a dimension of {shape[dim]}")
        outer[dim] //= size
        inner.append(size)
    if prod(outer) * prod(inner) != prod(shape):
        raise _error(tensor_label, "blocks that do not fill it")
    return [*outer, *inner]


def _check_sparse_dimension(
    tensor_label: str, rows: int, size: int, dimension: TfliteDimension
) -> int:
    """Check one dimension of a sparse tensor; return the element count that it expands to."""
    if dimension.dense:
        if dimension.size != size:
            raise _error(tensor_label, f"a dense dimension of {dimension.size}, not {size}")
        return rows * size
    segments = dimension.segments
    indices = dimension.indices
    if len(segments) != rows + 1 or segments[0] != 0 or segments[-1] != len(indices):
        raise _error(tensor_label, "segments that do not match its rows")
    if any(after < before for before, after in pairwise(segments)):
        raise _error(tensor_label, "decreasing segments")
    if any(not 0 <= index < size for index in indices):
        raise _error(tensor_label, "an index outside its shape")
    return len(indices)


def _error(tensor_label: str, problem: str) -> InvalidModel:
    return InvalidModel(
        f"damaged TFLite model: {tensor_label} is sparse with {problem}. Export the model again"
    )
