"""Makes int8 convolutions call Espressif's esp-nn, which has kernels for the S3's vector unit.

Only the user's ESP-IDF build has that library, and no simulator runs those kernels. So each such
layer is our generic kernel, which is what a job verifies, with the call of esp-nn before it under
`ESP_NN_MACRO`. The generic kernel's constants are in TFLite's layout, as esp-nn wants them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TypeGuard

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.templates import render, render_shared
from tinymlaas.compiler.layers import ConvLayer, DepthwiseLayer, Layer
from tinymlaas.contract.module.stand_in import ESP_NN_MACRO

_ALIGNMENT = 16  # of the S3's vector loads
_MAX_DIMENSION = 0xFFFF  # esp-nn keeps sizes in 16 bits
# If its padded or widened copy of the data would be larger than this, esp-nn works row by row.
_MAX_PADDED_BYTES = 40 << 10
_MAX_WIDENED_BYTES = 48 << 10


def is_supported(layer: Layer) -> TypeGuard[ConvLayer | DepthwiseLayer]:
    """Return whether `layer` is one that Espressif's own port of TFLM would pass to esp-nn.

    Its kernels ignore batches and dilation, and know only TFLite's two kinds of padding.
    Layers that the oldest release which the export accepts gets wrong are not supported either.
    """
    if not isinstance(layer, ConvLayer | DepthwiseLayer):
        return False
    g = geometry_of(layer)
    grouped = isinstance(layer, ConvLayer) and layer.weights.shape[3] != g.channels
    if grouped or g.batch != 1 or layer.dilation != (1, 1):
        return False
    # Whether the output size and the padding are those of TFLite's SAME, along both axes. `reach`
    # is the rows or columns that the windows cover, padding included.
    same = all(
        out == -(-size // step) and before == max(0, reach - size) // 2
        for size, out, step, before, reach in (
            (g.height, g.out_height, g.step_y, g.top, g.reach_y),
            (g.width, g.out_width, g.step_x, g.left, g.reach_x),
        )
    )
    if (g.padded and not same) or max(*layer.input_shape, g.out_channels) > _MAX_DIMENSION:
        return False
    is_faulty = _is_faulty_depthwise if isinstance(layer, DepthwiseLayer) else _is_faulty_conv
    return not is_faulty(g)


def _is_faulty_conv(g: Geometry) -> bool:
    """Return whether esp-nn 1.2.3 computes wrong borders on the S3 (espressif/esp-nn#31).

    With any padding before the image, it adds only as much after it.
    """
    more_after = g.reach_y > g.height + 2 * g.top or g.reach_x > g.width + 2 * g.left
    return bool(g.top or g.left) and more_after


def _is_faulty_depthwise(g: Geometry) -> bool:
    """Return whether esp-nn 1.2.3 overruns its scratch or pads wrongly on the S3.

    The first case is espressif/esp-nn#30; all follow from esp_nn_depthwise_conv_s8_esp32s3.c.
    """
    # The faults below need a multiple of eight channels, and no depth multiplier.
    if g.channels != g.out_channels or g.channels % 8:
        return False
    taps = g.window_height * g.window_width
    if (g.window_height, g.window_width) != (3, 3):  # row by row, it pads with the input's offset
        large = 2 * g.channels * (taps + g.height * g.width) > _MAX_WIDENED_BYTES
        return large and (g.top > 0 or g.reach_y > g.height)
    if g.channels % 16:
        return False
    if g.top or g.left:
        return g.top != g.left
    # It asks for the scratch of three rows, and copies the whole image into it.
    height, width = g.out_height * g.step_y + 2, g.out_width * g.step_x + 2
    copies = (height, width) != (g.height, g.width)
    return copies and height * width * g.channels > _MAX_PADDED_BYTES


def with_esp_nn(layer: ConvLayer | DepthwiseLayer, generic: KernelCode) -> KernelCode:
    """Return the `generic` kernel of `layer`, preceded by a call of esp-nn under the macro."""
    call = render(
        "convolution/esp_nn_call.c.j2",
        macro=ESP_NN_MACRO,
        function=generic.function,
        g=geometry_of(layer),
        quant=layer.quant,
        depthwise=isinstance(layer, DepthwiseLayer),
    )
    return replace(
        generic,
        body=replace(generic.body, statements=call + generic.body.statements),
        # A `lined` constant begins at a cache line.
        constants=tuple(replace(constant, lined=True) for constant in generic.constants),
        snippets=(
            *generic.snippets,
            render_shared("convolution/esp_nn.c.j2", "esp_nn", macro=ESP_NN_MACRO),
        ),
        alignment=_ALIGNMENT,
    )


def has_esp_nn_call(code: KernelCode) -> bool:
    """Return whether the kernel `code` contains a call of esp-nn."""
    return any(snippet.name == "esp_nn" for snippet in code.snippets)
