"""The kernel for those channels of a uint8 layer whose weights, less the zero point, need nine
bits.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.unsigned import NineBitWeightsLayer

_LANES = 4  # channels that share the loads of an input


def nine_bit_weights_kernel(
    layer: NineBitWeightsLayer, prefix: str, context: KernelContext
) -> KernelCode:
    """Return the kernel for uint8 channels with 9-bit weights, computed in blocks of channels."""
    count = len(layer.channels)
    # Blocks are as even as possible. The last is filled up by repeating the last channel.
    lanes = 1 if layer.depthwise else -(-count // -(-count // _LANES))
    blocks = np.arange(count + -count % lanes).clip(max=count - 1).reshape(-1, lanes)
    arrays = {
        "weights": np.moveaxis(layer.weights[blocks], 1, -1),
        "channels": layer.channels[blocks],
        "bias": layer.bias[blocks],
    }
    code = render_kernel("unsigned/wide_weights_s8.c.j2", layer, prefix, lanes=lanes, **arrays)
    # With `residual`, the step's second input has the results of all other channels, and is
    # completed in place. The output must never overlap input 0.
    return replace(code, in_place=layer.residual, preserved=(0,))
