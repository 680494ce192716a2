"""Quantisation parameters of operators, derived as TFLite Micro derives them.

The result depends on which products are float32 and which float64. So the types here follow
TFLite's kernels: do not tidy them.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from tinymlaas.compiler.layers.arithmetic import round_half_away
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Affine

RANGES = {
    **{DType.INT8: (-128, 127), DType.INT16: (-32768, 32767)},
    **{DType.UINT8: (0, 255), DType.INT32: (-(1 << 31), (1 << 31) - 1)},
}


def ratio(source: Affine, target: Affine, times: float | np.float32 = 1.0) -> float:
    """Return the requantisation factor ``source.scale × times / target.scale``, in float64.

    Older versions of TFLM rounded a dense layer's product to float32 (in kernel_util.cc,
    ``GetQuantizedConvolutionMultipler``), which moves a few results in a million by one step.
    """
    return float(source.scale) * float(times) / float(target.scale)


def quantised(real: float | Array, affine: Affine) -> Any:
    """Quantise `real` with the scale and zero point of `affine`, dividing in float32, unclamped."""
    return affine.zero_point + round_half_away(np.asarray(real, np.float32) / affine.scale)


def input_radius(integer_bits: int, left_shift: int) -> int:
    """Return the largest input whose rescaled value still fits Q`integer_bits`."""
    top = ((1 << integer_bits) - 1) * (1 << (31 - integer_bits))
    return math.floor(float(top) / float(1 << left_shift))
