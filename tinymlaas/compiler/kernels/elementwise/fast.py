"""ADD as one weighted sum, if factors are found that give TFLite's result for all inputs."""

from __future__ import annotations

from itertools import product

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.snippets import dual_mac, words
from tinymlaas.compiler.kernels.common.templates import body
from tinymlaas.compiler.kernels.elementwise.specialised import usual
from tinymlaas.compiler.layers import AddLayer
from tinymlaas.compiler.layers.evaluation import combine

_NEAR = (0, -1, 1, -2, 2)
_INT8 = np.arange(-128, 128, dtype=np.int64)
_INT32 = 1 << 31


def add(layer: AddLayer, isa: Isa, function: str) -> KernelCode | None:
    """Return the kernel; None if no such factors are found."""
    found = _factors(layer) if usual(layer) else None
    if found is None:
        return None
    bounds = layer.activation_min, layer.activation_max
    saturates = isa.family is Family.DSP and bounds == (-128, 127)
    return KernelCode(
        function=function,
        body=body(
            "elementwise/fast_add_s8", function=function, layer=layer, saturates=saturates, **found
        ),
        snippets=dual_mac() if saturates else (words(),),
        in_place=True,
    )


def _factors(layer: AddLayer) -> dict[str, int] | None:
    """Try factors near the real ones. Each pair of inputs bounds the offset on both sides."""
    wanted = combine(layer, _INT8[:, None], _INT8)
    real = [m * 2.0 ** (s - 31) for m, s in zip(layer.multipliers, layer.shifts, strict=True)]
    slopes = [each * real[2] * 2**layer.left_shift for each in real[:2]]
    above, below = wanted > layer.activation_min, wanted < layer.activation_max
    centre = layer.output_zero_point - np.dot(slopes, layer.input_zero_points)
    shift = int(np.log2(_INT32 / (128 * sum(slopes) + abs(centre) + 2)))
    if shift < 1 or not (above.any() and below.any()):
        return None
    for steps in product(_NEAR, repeat=2):
        first, second = (round(a * 2**shift) + b for a, b in zip(slopes, steps, strict=True))
        least = (wanted << shift) - (first * _INT8[:, None] + second * _INT8)
        offset = int(least[above].max())
        fits = 128 * (abs(first) + abs(second)) + abs(offset) < _INT32
        if fits and offset < least[below].min() + (1 << shift):
            return {"first": first, "second": second, "offset": offset, "shift": shift}
    return None
