"""The sizes of a convolution: image, window, steps and padding."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas.compiler.layers import Convolution, ConvolutionS16, PoolLayer
from tinymlaas.compiler.layers.float32 import ConvolutionF32


@dataclass(frozen=True)
class Geometry:
    """The sizes of a convolution's input, output and window, with its strides and padding.

    Attributes:
        batch: The number of images.
        height: The rows of an input image.
        width: The pixels of an input row.
        channels: The elements of an input pixel.
        out_height: The rows of an output image.
        out_width: The pixels of an output row.
        out_channels: The elements of an output pixel.
        window_height: The window's taps from top to bottom.
        window_width: The window's taps from left to right.
        step_y: The vertical stride, in input rows.
        step_x: The horizontal stride, in input pixels.
        dilation_y: The input rows from one tap to the one below it.
        dilation_x: The input pixels from one tap to the one beside it.
        top: The rows of padding above the input.
        left: The pixels of padding to its left.
    """

    batch: int
    height: int
    width: int
    channels: int
    out_height: int
    out_width: int
    out_channels: int
    window_height: int
    window_width: int
    step_y: int
    step_x: int
    dilation_y: int
    dilation_x: int
    top: int
    left: int

    @classmethod
    def for_dense_layer(cls, count: int, channels: int, out_channels: int) -> Geometry:
        """Return the geometry of a 1×1 convolution that equals a dense layer on `count` rows."""
        return cls(
            batch=1,
            height=1,
            width=count,
            channels=channels,
            out_height=1,
            out_width=count,
            out_channels=out_channels,
            window_height=1,
            window_width=1,
            step_y=1,
            step_x=1,
            dilation_y=1,
            dilation_x=1,
            top=0,
            left=0,
        )

    def turned(self) -> Geometry:
        """Return the geometry with rows and columns exchanged."""
        return replace(
            self,
            height=self.width,
            width=self.height,
            out_height=self.out_width,
            out_width=self.out_height,
            window_height=self.window_width,
            window_width=self.window_height,
            step_y=self.step_x,
            step_x=self.step_y,
            dilation_y=self.dilation_x,
            dilation_x=self.dilation_y,
            top=self.left,
            left=self.top,
        )

    @property
    def pixels(self) -> int:
        """The number of output pixels that the convolution computes for one image."""
        return self.out_height * self.out_width

    @property
    def reach_y(self) -> int:
        """The number of input rows, padding included, that the convolution reads."""
        return (self.out_height - 1) * self.step_y + (self.window_height - 1) * self.dilation_y + 1

    @property
    def reach_x(self) -> int:
        """The number of input columns, padding included, that the convolution reads."""
        return (self.out_width - 1) * self.step_x + (self.window_width - 1) * self.dilation_x + 1

    @property
    def padded(self) -> bool:
        """True if a window reaches beyond the input."""
        return (
            self.top > 0 or self.left > 0 or self.reach_y > self.height or self.reach_x > self.width
        )

    @property
    def pointwise(self) -> bool:
        """True if output pixel i sees input pixel i and nothing else."""
        window = (self.window_height, self.window_width, self.step_y, self.step_x)
        same = (self.height, self.width) == (self.out_height, self.out_width)
        return window == (1, 1, 1, 1) and same and not self.padded

    @property
    def output_fits(self) -> bool:
        """True if a channel's output is no larger than its input, so that it fits in its place."""
        return self.channels == self.out_channels and self.pixels <= self.height * self.width

    @property
    def whole(self) -> bool:
        """True if a single window covers the whole input: the layer is a matrix product."""
        return (
            self.pixels == 1
            and not self.padded
            and (self.window_height, self.window_width) == (self.height, self.width)
        )


def geometry_of(layer: Convolution | ConvolutionS16 | ConvolutionF32) -> Geometry:
    """Return the geometry of a convolution (weights' second and third axis are the window)."""
    return window_geometry(layer, layer.weights.shape[1:3], layer.dilation)


def window_geometry(
    layer: Convolution | ConvolutionS16 | ConvolutionF32 | PoolLayer,
    window: Sequence[int],
    dilation: Sequence[int] = (1, 1),
) -> Geometry:
    """Return the geometry of a convolution or pool whose window has this height and width."""
    batch, height, width, channels = layer.input_shape
    _, out_height, out_width, out_channels = layer.output_shape
    return Geometry(
        batch=batch,
        height=height,
        width=width,
        channels=channels,
        out_height=out_height,
        out_width=out_width,
        out_channels=out_channels,
        window_height=window[0],
        window_width=window[1],
        step_y=layer.stride[0],
        step_x=layer.stride[1],
        dilation_y=dilation[0],
        dilation_x=dilation[1],
        top=layer.padding[0],
        left=layer.padding[1],
    )
