"""What a module may rely on in a copy of CMSIS-NN whose release is not known."""

from __future__ import annotations

import re
from dataclasses import dataclass

from tinymlaas.compiler import layers
from tinymlaas.contract.device import CapabilityClass, Mve

COMMON_KERNELS = (
    "arm_avgpool_s8",
    "arm_convolve_wrapper_s8",
    "arm_depthwise_conv_wrapper_s8",
    "arm_elementwise_add_s8",
    "arm_fully_connected_s8",
    "arm_max_pool_s8",
    "arm_softmax_s8",
)
"""The kernels that have one signature from release 4.1 on, and that we have stand-ins for."""

_DENSE_KERNEL = "arm_fully_connected_s8"
_HELIUM_CHANNEL_BLOCK = 124  # CH_IN_BLOCK_MVE in arm_nnsupportfunctions.h


@dataclass(frozen=True)
class UsersCmsisNn:
    """Stands in for a CMSIS-NN source tree (`CmsisNnTree`), with answers true of every release."""

    target: CapabilityClass
    release = "in your SDK"

    @property
    def _has_helium(self) -> bool:
        return self.target.mve is not Mve.NONE

    def defines(self, function: str) -> bool:
        """Return whether the module may call `function`.

        With Helium, the dense kernel takes sums of the weights, whose meaning has changed in the
        releases 5 and 7. A 1×1 convolution computes such a layer instead.
        """
        return function in COMMON_KERNELS and not (function == _DENSE_KERNEL and self._has_helium)

    def has_parameter(self, function: str, word: str) -> bool:
        """Return False: no parameter that only some releases have is used."""
        return False

    def source_contains(self, function: str, word: str) -> bool:
        """Return False: no feature or bug fix of a later release is relied on."""
        return False

    def functions_in(self, text: str) -> set[str]:
        """Return the kernels that the C source `text` calls."""
        return set(re.findall(r"\w+", text)) & set(COMMON_KERNELS)

    def bound_scratch_bytes(self, layer: layers.Layer) -> int:
        """Return as much scratch memory as any release asks for, with any C compiler.

        The bounds cover Arm's ``*_get_buffer_sizes_s8.c`` from 4.1.0 to 8.1.0.
        """
        if isinstance(layer, layers.ConvLayer):
            return _bound_convolution(layer.weights[0].size)
        if isinstance(layer, layers.DenseLayer):
            is_per_tensor = len(layer.quant.multipliers) == 1
            has_kernel = is_per_tensor and self.defines(_DENSE_KERNEL)
            return 0 if has_kernel else _bound_convolution(layer.weights.shape[1])
        if isinstance(layer, layers.DepthwiseLayer):
            return self._bound_depthwise(layer)
        if isinstance(layer, layers.PoolLayer) and layer.kind == "average":
            return 4 * layer.input_shape[3]  # an int32 sum for each channel
        return 0

    def _bound_depthwise(self, layer: layers.DepthwiseLayer) -> int:
        """Return the most scratch bytes that any of the target's depthwise kernels asks for."""
        window: int = layer.weights.shape[1] * layer.weights.shape[2]
        channels = layer.input_shape[3]
        bounds = [2 * window * channels]  # DSP: one window, widened to int16
        if self._has_helium:
            bounds.append(4 * window * _HELIUM_CHANNEL_BLOCK)  # four windows of a block of channels
        if self._has_helium and channels == 1:
            # Release 7 transposes the weights into the buffer, and runs an ordinary convolution.
            # Release 8.1 adds a vector, which that may read beyond them.
            bounds.append(_bound_convolution(window) + layer.weights.size + 16)
        return max(bounds)


def _bound_convolution(taps: int) -> int:
    """Return the scratch bytes of a convolution whose filters have `taps` weights each.

    The kernel copies input windows into columns (im2col): two of int16, or with Helium four of
    int8, each rounded up to whole vectors of 16 bytes.
    """
    return 4 * -(-taps // 16) * 16
