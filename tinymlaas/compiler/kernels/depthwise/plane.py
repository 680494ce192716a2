"""The padded image of one channel, which every depthwise kernel works on.

`reach_y` and `reach_x` of a geometry are the rows and columns that its windows cover, padding
included.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import product

from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.pack import round_up


@dataclass(frozen=True)
class PaddedChannel:
    """The layout of one padded input channel in a depthwise kernel's scratch.

    Sizes are in elements; `width` is a multiple of `align`.
    """

    geometry: Geometry
    align: int = 1

    @property
    def width(self) -> int:
        """The row stride of the padded channel, in elements."""
        g = self.geometry
        return round_up(max(g.reach_x, g.left + g.width), self.align)

    @property
    def height(self) -> int:
        """The number of rows of the padded channel."""
        g = self.geometry
        return max(g.reach_y, g.top + g.height)

    @property
    def origin(self) -> int:
        """The index in the padded channel of the image's first real pixel."""
        return self.geometry.top * self.width + self.geometry.left

    @property
    def taps(self) -> list[int]:
        """The index in the padded channel of each element of the first convolution window."""
        g = self.geometry
        taps = product(range(g.window_height), range(g.window_width))
        return [y * g.dilation_y * self.width + x * g.dilation_x for y, x in taps]


def shape_suffix(g: Geometry, dtype: str = "s8") -> str:
    """Encode a depthwise layer's sizes for a C function name.

    The channel count is left out, so layers that differ only in it share a kernel.
    """
    # The depth multiplier.
    times = g.out_channels // g.channels
    words = (
        f"{g.window_height}x{g.window_width}_{dtype}_{g.height}x{g.width}",
        f"_to{g.out_height}x{g.out_width}"
        if (g.height, g.width) != (g.out_height, g.out_width)
        else "",
        f"_stride{g.step_y}x{g.step_x}" if g.step_y * g.step_x > 1 else "",
        f"_dilation{g.dilation_y}x{g.dilation_x}" if g.dilation_y * g.dilation_x > 1 else "",
        f"_pad{g.top}x{g.left}" if g.top + g.left > 0 else "",
        f"_times{times}" if times > 1 else "",
    )
    return "".join(words)
