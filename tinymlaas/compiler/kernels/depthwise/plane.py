"""The padded image of one channel, which every depthwise kernel works on."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import product

from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.pack import round_up


@dataclass(frozen=True)
class Plane:
    """One channel with its padding. Sizes are in elements; `width` is a multiple of `align`."""

    geometry: Geometry
    align: int = 1

    @property
    def width(self) -> int:
        """Elements from one row to the next."""
        g = self.geometry
        return round_up(max(g.reach_x, g.left + g.width), self.align)

    @property
    def height(self) -> int:
        """Rows."""
        g = self.geometry
        return max(g.reach_y, g.top + g.height)

    @property
    def origin(self) -> int:
        """Index of the image's first element."""
        return self.geometry.top * self.width + self.geometry.left

    @property
    def taps(self) -> list[int]:
        """Index of each tap of the first window."""
        g = self.geometry
        places = product(range(g.window_height), range(g.window_width))
        return [y * g.dilation_y * self.width + x * g.dilation_x for y, x in places]


def shape_name(g: Geometry, dtype: str = "s8") -> str:
    """Return a name for the sizes, without the number of channels: these share a kernel."""
    times = g.out_channels // g.channels
    words = (
        f"{g.window_height}x{g.window_width}_{dtype}_{g.height}x{g.width}",
        f"_to{g.out_height}x{g.out_width}" * ((g.height, g.width) != (g.out_height, g.out_width)),
        f"_stride{g.step_y}x{g.step_x}" * (g.step_y * g.step_x > 1),
        f"_dilation{g.dilation_y}x{g.dilation_x}" * (g.dilation_y * g.dilation_x > 1),
        f"_pad{g.top}x{g.left}" * (g.top + g.left > 0),
        f"_times{times}" * (times > 1),
    )
    return "".join(words)
