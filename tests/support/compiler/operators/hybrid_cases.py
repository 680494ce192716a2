"""Cases of hybrid operators, which have float activations and int8 weights."""

from __future__ import annotations

from typing import Any

import numpy as np

from tests.support.compiler.tflite_files import HybridFile

_RNG = np.random.default_rng(3)


_RELU, _RELU6 = 1, 3


def _int8(*shape: int) -> Any:
    return _RNG.integers(-127, 128, shape).astype(np.int8)


def _bias(count: int) -> Any:
    return _RNG.standard_normal(count).astype(np.float32)


def _scales(count: int) -> tuple[float, ...]:
    return tuple(float(s) for s in _RNG.uniform(0.001, 0.02, count).astype(np.float32))


CASES = {
    "conv": HybridFile(
        "CONV_2D", (1, 7, 6, 3), (1, 7, 6, 5), _int8(5, 3, 3, 3), (0.013,), _bias(5)
    ),
    "conv_batch_relu": HybridFile(
        "CONV_2D",
        (3, 9, 8, 4),
        (3, 5, 4, 6),
        _int8(6, 3, 2, 4),
        (0.0071,),
        _bias(6),
        _RELU,
        stride=(2, 2),
    ),
    "conv_valid_dilated": HybridFile(
        "CONV_2D",
        (1, 9, 9, 2),
        (1, 5, 7, 4),
        _int8(4, 3, 3, 2),
        (0.02,),
        _bias(4),
        _RELU6,
        same=False,
        dilation=(2, 1),
    ),
    "conv_equal_scales": HybridFile(
        "CONV_2D", (1, 4, 4, 3), (1, 4, 4, 2), _int8(2, 1, 1, 3), (0.5, 0.5), _bias(2)
    ),
    "conv_per_channel": HybridFile(
        "CONV_2D", (2, 7, 6, 3), (2, 7, 6, 5), _int8(5, 3, 3, 3), _scales(5), _bias(5), _RELU
    ),
    "depthwise": HybridFile(
        "DEPTHWISE_CONV_2D", (2, 7, 6, 4), (2, 7, 6, 4), _int8(1, 3, 3, 4), _scales(4), _bias(4)
    ),
    "depthwise_multiplier": HybridFile(
        "DEPTHWISE_CONV_2D",
        (1, 8, 8, 2),
        (1, 4, 4, 6),
        _int8(1, 2, 3, 6),
        _scales(6),
        _bias(6),
        _RELU6,
        stride=(2, 2),
    ),
    "dense": HybridFile(
        "FULLY_CONNECTED", (3, 20), (3, 7), _int8(7, 20), (0.011,), _bias(7), _RELU
    ),
    "dense_no_bias": HybridFile("FULLY_CONNECTED", (2, 33), (2, 4), _int8(4, 33), (0.011,)),
    "dense_asymmetric": HybridFile(
        "FULLY_CONNECTED", (3, 20), (3, 7), _int8(7, 20), (0.011,), _bias(7), asymmetric=True
    ),
    "dense_per_channel": HybridFile(
        "FULLY_CONNECTED", (3, 20), (3, 7), _int8(7, 20), _scales(7), _bias(7)
    ),
}
