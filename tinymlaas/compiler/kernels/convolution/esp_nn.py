"""Makes int8 convolutions call Espressif's esp-nn, which has kernels for the S3's vector unit.

Only the user's ESP-IDF build has that library, and no simulator runs those kernels. So each such
layer is our generic kernel, which is what a job verifies, with the call of esp-nn before it under
`ESP_NN_MACRO`. The generic kernel's constants are in TFLite's layout, as esp-nn wants them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TypeGuard

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.templates import render, render_shared
from tinymlaas.compiler.layers import ConvLayer, DepthwiseLayer, Layer
from tinymlaas.contract.module.stand_in import ESP_NN_MACRO

_ALIGNMENT = 16  # of the S3's vector loads
_MAX_DIMENSION = 0xFFFF  # esp-nn keeps sizes in 16 bits


def is_supported(layer: Layer) -> TypeGuard[ConvLayer | DepthwiseLayer]:
    """Return whether `layer` is one that Espressif's own port of TFLM would pass to esp-nn.

    Its kernels ignore batches and dilation, and know only TFLite's two kinds of padding.
    """
    if not isinstance(layer, ConvLayer | DepthwiseLayer):
        return False
    g = geometry_of(layer)
    grouped = isinstance(layer, ConvLayer) and layer.weights.shape[3] != g.channels
    if grouped or g.batch != 1 or layer.dilation != (1, 1):
        return False
    same = all(
        out == -(-size // step) and before == max(0, reach - size) // 2
        for size, out, step, before, reach in (
            (g.height, g.out_height, g.step_y, g.top, g.reach_y),
            (g.width, g.out_width, g.step_x, g.left, g.reach_x),
        )
    )
    return (same or not g.padded) and max(*layer.input_shape, g.out_channels) <= _MAX_DIMENSION


def with_esp_nn(layer: ConvLayer | DepthwiseLayer, generic: KernelCode) -> KernelCode:
    """Return the `generic` kernel of `layer`, preceded by a call of esp-nn under the macro."""
    call = render(
        "convolution/esp_nn_call",
        macro=ESP_NN_MACRO,
        function=generic.function,
        g=geometry_of(layer),
        quant=layer.quant,
        depthwise=isinstance(layer, DepthwiseLayer),
    )
    return replace(
        generic,
        body=replace(generic.body, statements=call + generic.body.statements),
        constants=tuple(replace(each, lined=True) for each in generic.constants),
        snippets=(
            *generic.snippets,
            render_shared("convolution/esp_nn", "esp_nn", macro=ESP_NN_MACRO),
        ),
        alignment=_ALIGNMENT,
    )


def has_esp_nn_call(code: KernelCode) -> bool:
    """Return whether the kernel `code` contains a call of esp-nn."""
    return any(snippet.name == "esp_nn" for snippet in code.snippets)
