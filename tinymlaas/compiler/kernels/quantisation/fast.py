"""QUANTIZE of floats to int8 with Helium.

Helium is Arm's vector extension. The kernel suits the scales within `USUAL_SCALES`.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.masked_fields import RuntimeNumber
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers import QuantizeLayer

USUAL_SCALES = (2.0**-60, 2.0**60)  # Helium takes subnormal numbers for zero


def quantize(layer: QuantizeLayer, function: str, context: KernelContext) -> KernelCode:
    """Return a kernel that multiplies by the scale's inverse, since Helium cannot divide."""
    inverse: object
    if context.updatable:
        inverse = RuntimeNumber(f"(1.0f / {layer.scale})")
    else:
        inverse = float(np.float32(1) / np.float32(layer.scale))
    code = render_kernel(
        "quantisation/fast_quantize_f32.c.j2",
        layer,
        function,
        inverse=inverse,
        usual=USUAL_SCALES,
        updatable=context.updatable,
    )
    return replace(code, includes=HELIUM)
