"""Rewrites the ONNX operators DFT and STFT as multiplications by a constant matrix."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_ints,
    reshape,
    stack,
    unstack,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

# From this opset on, the axis of a DFT is an input and no longer an attribute.
_AXIS_INPUT_OPSET = 20


def dft(node: Node, rewriter: Rewriter) -> None:
    """DFT along one axis of a real or complex (last dimension 2) tensor (ONNX DFT-17, DFT-20).

    y[k] = Σ x[n] e^(-2πikn/N), the sum over n < N.
    """
    attrs = attributes(node)
    x = node.input[0]
    shape = rewriter.shape(x)
    axis = _dft_axis(node, rewriter) % len(shape)
    length = input_at(node, 1)
    size = shape[axis] if not length else _required_int(rewriter, length)
    if attrs.get("inverse", 0):
        # Its results are small differences of large terms, for which float32 is not precise enough.
        raise UnsupportedModel("DFT: the inverse transform is not supported")
    onesided = attrs.get("onesided", 0)
    bins = size // 2 + 1 if onesided else size
    sample_count = min(size, shape[axis])  # zero padding adds nothing to the sums
    cosine, sine = (rewriter.const(wave) for wave in _dft_matrices(size, sample_count, bins))
    parts = _split_real_imaginary(rewriter, x, axis, sample_count)
    # (a + ib)(cos − i sin) = (a cos + b sin) + i(b cos − a sin), where `parts` is [a] or [a, b].
    real = rewriter.add_op("MatMul", parts[0], cosine)
    imaginary = rewriter.add_op("MatMul", parts[0], sine)
    imaginary = rewriter.add_op("Neg", imaginary)
    if len(parts) > 1:
        real = rewriter.add_op("Add", real, rewriter.add_op("MatMul", parts[1], sine))
        imaginary = rewriter.add_op("Add", imaginary, rewriter.add_op("MatMul", parts[1], cosine))
    rank = len(shape) - 1
    back = [
        rewriter.add_op("Transpose", part, perm=_swap_order(rank, axis))
        for part in (real, imaginary)
    ]
    stack(rewriter, back, -1, node.output)


def stft(node: Node, rewriter: Rewriter) -> None:
    """STFT of a real signal [batch, length, 1] (ONNX STFT-17): frames, window, DFT of each."""
    signal, step_name = node.input[:2]
    batch, length, parts = rewriter.shape(signal)
    if parts != 1:
        raise UnsupportedModel("STFT: complex signals are not supported")
    window = input_at(node, 2)
    size_name = input_at(node, 3)
    size = _required_int(rewriter, size_name) if size_name else rewriter.shape(window)[0]
    step = _required_int(rewriter, step_name)
    count = (length - size) // step + 1
    sample_indices = np.arange(count)[:, None] * step + np.arange(size)[None, :]
    flat = reshape(rewriter, signal, [batch, length])
    frames = rewriter.add_op(
        "Gather", flat, rewriter.const(sample_indices.astype(np.int64)), axis=1
    )
    if window:
        frames = rewriter.add_op("Mul", frames, window)
    onesided = attributes(node).get("onesided", 1)
    bins = size // 2 + 1 if onesided else size
    cosine, sine = _dft_matrices(size, size, bins)
    halves = [rewriter.add_op("MatMul", frames, rewriter.const(wave)) for wave in (cosine, -sine)]
    stack(rewriter, halves, -1, node.output)


def _dft_matrices(size: int, sample_count: int, bins: int) -> tuple[Array, Array]:
    """Return cosine and sine of 2πkn/size, [sample_count, bins] each."""
    angles = 2 * np.pi * np.outer(np.arange(sample_count), np.arange(bins)) / size
    return np.cos(angles).astype(np.float32), np.sin(angles).astype(np.float32)


def _dft_axis(node: Node, rewriter: Rewriter) -> int:
    if rewriter.opset < _AXIS_INPUT_OPSET:
        return int(attributes(node).get("axis", 1))
    name = input_at(node, 2)
    return _required_int(rewriter, name) if name else -2


def _required_int(rewriter: Rewriter, name: str) -> int:
    value = rewriter.constant(name)
    if value is None:
        raise UnsupportedModel("DFT: its length, axis and step must be constants")
    return int(value.item())


def _split_real_imaginary(rewriter: Rewriter, x: str, axis: int, sample_count: int) -> list[str]:
    """Split a DFT's input into real and imaginary parts, with the DFT's axis cut and last."""
    shape = rewriter.shape(x)
    rank = len(shape) - 1

    if sample_count < shape[axis]:
        x = rewriter.add_op(
            "Slice",
            x,
            add_ints(rewriter, 0),
            add_ints(rewriter, sample_count),
            add_ints(rewriter, axis),
        )
    halves = unstack(rewriter, x, rank)
    return [rewriter.add_op("Transpose", half, perm=_swap_order(rank, axis)) for half in halves]


def _swap_order(rank: int, axis: int) -> list[int]:
    """Return the permutation of `rank` axes that exchanges `axis` with the last one."""
    order = list(range(rank))
    order[axis], order[-1] = order[-1], order[axis]
    return order
