"""Which layers of a network get fast kernels."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, windows
from tinymlaas.compiler.kernels.choice.worth import is_worth_fast_kernel, small_layer_factor
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers import ConvLayer, DepthwiseLayer, TransposeConvLayer


def _separable(steps, channels):
    rng, shape = np.random.default_rng(0), (1, steps, 1, channels)
    along, across = np.ones((1, 7, 1, channels), np.int8), np.ones((channels, 1, 1, channels), "i1")
    numbers = windows.scaled(rng, across, channels)
    return [
        DepthwiseLayer(shape, shape, along, *numbers, padding=(3, 0, 3, 0)),
        ConvLayer(shape, shape, across, *numbers),
    ]


def _count_fast(network, board="m4", turns=1):
    target = firmware.BOARDS[board].target
    times = small_layer_factor(network, KernelContext(target), turns)
    return sum(is_worth_fast_kernel(layer, KernelContext(target), times) for layer in network)


@pytest.mark.parametrize(("board", "fast"), [("m4", 6), ("rv32", 6), ("m0plus", 0)])
def test_a_network_of_small_layers_gets_fast_kernels_where_they_gain(board, fast):
    assert _count_fast(_separable(12, 32) * 3, board) == fast


def test_a_tiny_network_keeps_its_compact_kernels():
    assert _count_fast(_separable(12, 32)) == 0


def test_small_layers_beside_large_ones_keep_their_compact_kernels():
    assert _count_fast(_separable(12, 32) * 3 + _separable(100, 64)) == 2


def test_the_layers_of_a_loop_count_for_each_turn():
    assert _count_fast(_separable(12, 32), turns=10) == 2


@pytest.mark.parametrize(
    ("board", "side", "fast"), [("m0plus", 2, 0), ("m0plus", 6, 1), ("m4", 2, 1)]
)
def test_without_simd_a_tiny_image_is_transposed_without_its_padding(board, side, fast):
    weights, shapes = np.ones((8, 4, 4, 8), np.int8), [(1, n, n, 8) for n in (side, 2 * side)]
    numbers = windows.scaled(np.random.default_rng(0), weights, 8)
    assert (
        _count_fast([TransposeConvLayer(*shapes, weights, *numbers, (2, 2), (1, 1))], board) == fast
    )
