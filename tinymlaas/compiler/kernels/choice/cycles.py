"""Guesses a layer's cycles from its shapes, to compare schedules before kernels are chosen."""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.choice.conditions import has_soft_float_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.banded import BandedProduct
from tinymlaas.compiler.layers.element_chains import ElementChainLayer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.contract.device import Fpu

_CALL = 60  # cycles for a call of a kernel
_BAND = 30  # cycles for each result of a banded product
_BAND_MAC = 5  # the fewest cycles for one of its multiply-accumulates (MACs)
_FLASH = 0.5  # cycles for each byte of weights that a call reads first


@dataclass(frozen=True)
class _Costs:
    """The cycles of one MAC (`product`), depthwise MAC, output element (`result`) and copied
    element.
    """

    product: float
    depthwise: float
    result: float
    copy: float


# The keys are the core's instructions: Arm's DSP extension, Helium (MVE), or plain C.
_INT8 = {
    Family.DSP: _Costs(1.15, 1.3, 9, 3),
    Family.MVE: _Costs(0.25, 1.0, 4, 0.5),
    Family.PLAIN: _Costs(3.2, 5.0, 16, 4),
}
# For int8 on a core without a 64-bit multiplication, such as the Cortex-M0.
_THUMB1 = _Costs(4.5, 7.0, 35, 6)
# For floats: with an FPU, in the C library's software, and in our own integer arithmetic.
_FLOAT = _Costs(4, 6, 6, 0)
_SOFT_FLOAT = _Costs(80, 80, 60, 0)
_FLOAT_IN_INTEGERS = _Costs(7, 45, 90, 0)
_THUMB1_FLOAT_IN_INTEGERS = _Costs(20, 95, 130, 0)
_DEPTHWISE = (layers.DepthwiseLayer, layers.DepthwiseS16Layer, f32.DepthwiseF32Layer)
_IMAGES = (layers.Convolution, layers.ConvolutionS16, f32.ConvolutionF32)
GUESSED_BY_PRODUCTS = (*_IMAGES, layers.DenseLayer, BandedProduct, ElementChainLayer, LoopLayer)
"""The layers whose guess counts their multiplications. That of any other counts only results."""


def cycles_of(layer: layers.Layer, elements: int, context: KernelContext) -> float:
    """Estimate the cycles of the fastest kernel of `layer`; `elements` is its largest tensor's
    size.
    """
    # A loop in the model runs the steps of its body `turns` times.
    if isinstance(layer, LoopLayer):
        sizes = {number: prod(value.shape) for number, value in layer.body.values.items()}
        steps = (step for step in layer.body.steps if step.outputs)
        return layer.turns * sum(cycles_of(s.layer, sizes[s.outputs[0]], context) for s in steps)
    isa = context.isa
    target = context.target
    prices = _INT8[isa.family] if isa.long_multiply else _THUMB1
    if isinstance(layer, f32.FloatLayer):
        # A `hosted` core runs an operating system, and is taken to have an FPU.
        prices = _SOFT_FLOAT if target.fpu is Fpu.NONE and not target.core.hosted else _FLOAT
    if has_soft_float_kernel(layer, context):
        prices = _FLOAT_IN_INTEGERS if isa.long_multiply else _THUMB1_FLOAT_IN_INTEGERS
    # A MAC of a dense layer is priced at one and a half times that of a convolution.
    if isinstance(layer, layers.DenseLayer):
        pixel_cycles = 1.5 * prices.product * layer.weights.size + prices.result * len(
            layer.weights
        )
        return _CALL + _FLASH * layer.weights.size + layer.batch * pixel_cycles
    # A banded product stores only one run of nonzero weights for each output channel.
    if isinstance(layer, BandedProduct):
        results = layer.channels * prod(layer.vectors.counts)
        return _CALL + max(prices.product, _BAND_MAC) * layer.macs + _BAND * results
    if isinstance(layer, ElementChainLayer):
        elements *= len(layer.links)
    if not isinstance(layer, _IMAGES):
        return 0 if isinstance(layer, layers.ReshapeLayer) else _CALL + prices.result * elements
    *sides, channels = layer.output_shape
    pixels = prod(sides)
    weights = layer.weights.size
    if isinstance(layer, _DEPTHWISE):  # a channel at a time, from a copy
        pixel_cycles = prices.depthwise * weights + prices.result * channels
        return _CALL * channels + pixels * pixel_cycles + prices.copy * prod(layer.input_shape)
    # A pixel takes its MACs, its results, and a copy of its window, counted as two inputs at a
    # time.
    pixel_cycles = (
        prices.product * weights + prices.result * channels + prices.copy * weights / channels / 2
    )
    # Pixels are computed four at a time, so a last, partial group costs as much as a full one.
    return _CALL + _FLASH * weights + (round_up(pixels, 4) if pixels > 4 else pixels) * pixel_cycles
