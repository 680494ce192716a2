"""FULLY_CONNECTED of int8 as a call of the kernel library."""

from __future__ import annotations

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import CmsisCall, params_struct, weighted_call


def dense_s8(layer: layers.DenseLayer, prefix: str, *, updatable: bool = False) -> CmsisCall:
    """Return `layer` as a call of ``arm_fully_connected_s8``, or of its per-channel variant."""
    (channels, depth) = layer.weights.shape
    quant = layer.quant
    call = f"arm_fully_connected{'_per_channel' if len(quant.multipliers) > 1 else ''}_s8"
    params = params_struct(
        "fc", quant, -quant.input_zero_point, 0, quant.output_zero_point, updatable=updatable
    )
    shapes = (layer.batch, 1, 1, depth), (depth, 1, 1, channels), (layer.batch, 1, 1, channels)
    return weighted_call(layer, prefix, call, params, shapes, updatable=updatable)
