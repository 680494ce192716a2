"""Derives the FPGA requantiser's parameters, so that it rounds as TFLite Micro does.

The requantiser is the circuit that turns a layer's integer sums into int8 results.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from tinymlaas.workers.compilers.fpga.tflite_file import EngineRefusal, FileTensor

_ADD_SHIFT = 20  # TFLite's, for int8
# By the codes of TFLite's schema: NONE, RELU, RELU_N1_TO_1 and RELU6.
_ACTIVATION_RANGES = {0: (-math.inf, math.inf), 1: (0, math.inf), 2: (-1, 1), 3: (0, 6)}
RELU = 1
RELU6 = 3
ADD_WEIGHTS = ((1, 0, 0, 0), (64, 64, 64, 64))
"""The weights with which an ADD's sum becomes finer + 256 × coarser.

The coarser input has the larger scale. 256 is no int8, so it is written as 4 × 64. The sum's low
byte is then the finer input, and selects the requantiser's parameters.
"""


class RequantParams(NamedTuple):
    """The FPGA requantiser's parameters for one accumulator.

    A sum becomes ((sum << `left`) + `bias`) × `multiplier` / 2^31 / 2^`right`, rounded twice.
    """

    bias: int
    multiplier: int
    left: int
    right: int


SAME = RequantParams(0, 1 << 30, 1, 0)  # leaves a sum unchanged


def to_fixed_point(real: float, max_shift: int = 30) -> tuple[int, int]:
    """Return (multiplier, shift) with `real` = multiplier / 2^31 × 2^shift."""
    if not 0 <= real < 2.0**max_shift:
        raise EngineRefusal(f"the ratio of its scales is {real:g}, which the FPGA cannot represent")
    fraction, shift = math.frexp(real)
    multiplier = math.floor(fraction * 2**31 + 0.5)
    # Rounding has reached 1.0, which does not fit in 31 bits.
    if multiplier == 1 << 31:
        multiplier = 1 << 30
        shift = shift + 1
    return (0, 0) if shift < -31 else (multiplier, shift)


def make_scale(bias: int, multiplier: int, shift: int) -> RequantParams:
    """Return the parameters that compute TFLite's MultiplyByQuantizedMultiplier(sum + `bias`)."""
    left = max(shift, 0)
    return RequantParams(bias << left, multiplier, left, left - shift)


def clamp_range(activation: int, output: FileTensor) -> tuple[int, int]:
    """Return the int8 range to which a TFLite fused activation clamps the tensor `output`."""
    if activation not in _ACTIVATION_RANGES:
        raise EngineRefusal("its fused activation is not supported")
    steps = [
        float(np.float32(real) / np.float32(output.scale))
        for real in _ACTIVATION_RANGES[activation]
    ]
    # Halves round away from zero. 512 is beyond any int8 range, and keeps infinity from `floor`.
    rounded = (math.copysign(math.floor(min(abs(step), 512) + 0.5), step) for step in steps)
    low, high = (int(min(max(output.zero + bound, -128), 127)) for bound in rounded)
    return low, high


def average_params(count: int) -> RequantParams:
    """Return requantiser parameters that divide a sum by `count`, rounding halves away from zero.

    The sum is shifted as far as it goes, and the multiplier rounded up: then neither rounding moves
    a quotient across a half.
    """
    bits = count.bit_length()
    # A sum of `count` int8 values has a magnitude below 2^(7 + bits), and below 2^30 once shifted.
    left = 23 - bits
    if left < 3:
        raise EngineRefusal(f"a window of {count:,} elements is too large")
    # The multiplier is 2^(29 + bits) / count. The two shifts and 2^31 cancel that power of 2.
    return RequantParams(0, -(-(1 << (29 + bits)) // count), left, left + bits - 2)


def mean_params(count: int, source: FileTensor, output: FileTensor) -> RequantParams:
    """Return requantiser parameters for MEAN; as in TFLite, 1/`count` goes into the multiplier."""
    multiplier, shift = to_fixed_point(source.scale / output.scale)
    # Scaling up by 2^bits before the division keeps the multiplier's precision.
    bits = min(count.bit_length() - 1, 31 + shift)
    return make_scale(-count * source.zero, (multiplier << bits) // count, shift - bits)


def addition_params(
    coarser: FileTensor, finer: FileTensor, output: FileTensor
) -> list[RequantParams]:
    """Return the 256 requantiser settings, one per value of `finer`, for an int8 ADD on the FPGA.

    They apply to sums made with `ADD_WEIGHTS`.

    TFLite rescales both inputs before it adds them. For the coarser that is a plain shift; the
    finer's 256 results are in the biases.
    """
    common_scale = 2 * coarser.scale
    multiplier, shift = to_fixed_point(finer.scale / common_scale)
    output_multiplier, output_shift = to_fixed_point(
        common_scale / (output.scale * (1 << _ADD_SHIFT)), max_shift=0
    )
    # The coarser input is halved (1 bit), and the sum already has it times 256 (8 bits).
    left = _ADD_SHIFT - 1 - 8
    scales = []
    for finer_value in np.arange(256).astype(np.int8).tolist():
        # TFLite's two roundings: the high word of the doubled product, then a rounding right shift.
        high = (((finer_value - finer.zero) << _ADD_SHIFT) * multiplier + (1 << 30)) >> 31
        rescaled = (abs(high) + (1 << -shift >> 1)) >> -shift
        # The bias swaps the raw finer value for the rescaled one, and removes the coarser's zero.
        bias = (rescaled if high >= 0 else -rescaled) - ((256 * coarser.zero + finer_value) << left)
        scales.append(RequantParams(bias, output_multiplier, left, -output_shift))
    return scales
