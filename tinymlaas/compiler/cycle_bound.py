"""Computes a lower bound on a module's cycles, to skip candidates that cannot be the fastest.

Only the generic int8 kernels count. Their inner loops are plain C that loads an input and a weight
for every MAC, so no C compiler can make them faster than those instructions are.
"""

from __future__ import annotations

from math import prod

from tinymlaas.compiler import layers
from tinymlaas.compiler.emit.source import ModuleSource
from tinymlaas.contract.device import CapabilityClass, Mve
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of

_GENERIC_KERNELS = {
    "arm_convolve_wrapper_s8.c",
    "arm_depthwise_conv_wrapper_s8.c",
    "arm_fully_connected_s8.c",
    "arm_fully_connected_per_channel_s8.c",
}


def min_cycles(module: ModuleSource, target: CapabilityClass) -> int:
    """Return a number of cycles that one inference certainly takes; 0 if nothing is certain."""
    generic = (s.layer for _, s, code in module.live_steps() if _GENERIC_KERNELS & {*code.library})
    return _cycles_per_mac(target) * sum(map(generic_macs, generic))


def _cycles_per_mac(target: CapabilityClass) -> int:
    """Return the fewest cycles of a multiply-accumulate (MAC); 0 if no bound is known."""
    core = record_of(target.core)
    if core.family is CoreFamily.RV32:
        return 6  # two loads, a multiplication, an addition, the next address and a branch
    if core.family is not CoreFamily.CORTEX_M:
        return 0
    if target.mve is not Mve.NONE:
        return 1  # if the loop is vectorised: two loads of two cycles for four MACs
    if core.thumb == 1:
        return 9  # as on RV32, but loads and branches take two cycles
    return 2 if core.dual_issue else 4  # two loads, a multiply-add and a branch


def generic_macs(layer: layers.Layer) -> int:
    """Return the MACs that a generic kernel computes. It skips those in the padding."""
    if isinstance(layer, layers.DenseLayer):
        return layer.batch * layer.weights.size
    if not isinstance(layer, layers.Convolution):
        return 0
    # A tap is one position of the filter's window, whose height and width are axes 1 and 2.
    for_each_tap = layer.weights.size // prod(layer.weights.shape[1:3])
    return layer.input_shape[0] * _count_taps(layer, 0) * _count_taps(layer, 1) * for_each_tap


def _count_taps(layer: layers.Convolution, axis: int) -> int:
    """Return how many taps of all windows along `axis` (0 is vertical) lie inside the input."""
    stride = layer.stride[axis]
    dilation = layer.dilation[axis]
    before = layer.padding[axis]
    return sum(
        0 <= position * stride + tap * dilation - before < layer.input_shape[axis + 1]
        for position in range(layer.output_shape[axis + 1])
        for tap in range(layer.weights.shape[axis + 1])
    )
