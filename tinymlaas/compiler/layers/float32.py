"""The layers that compute float32. Images are NHWC, as in the integer `layers`."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Flag, auto
from math import inf, prod
from typing import Literal

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.strides import Shape

Floats = NDArray[np.float32]
Bounds = tuple[float, float]  # a fused activation: the least and the largest result
UNBOUNDED: Bounds = (-inf, inf)

SHORT_SUM = 128
"""The most terms that a plain loop adds up. Its error is then about three units in the last place.
"""
SHORT_REDUCTION = 32
"""The same for MEAN and SUM. Variances are differences of these, which amplifies their error."""
TINY = 2.0**-100
"""The magnitude below which a float may be flushed to zero.

It is about 1e-30, so that its product with an ordinary weight or input is not subnormal either.
"""


class Sensitivity(Flag):
    """Which errors in a result would grow in a later step, however small they are beside the range.

    Attributes:
        ZEROS: An exact zero must stay one, as before a comparison.
        SMALL_VALUES: A pixel must be exact in proportion to its own size, as before a division.
    """

    NONE = 0
    ZEROS = auto()
    SMALL_VALUES = auto()


class FloatLayer(Layer):
    """A layer that computes float32.

    Layers with long sums say whether these are `pairwise`. With `in_order` they never are: the
    terms are added one by one, as in TFLite's reference kernels.
    """


@dataclass(frozen=True, eq=False)
class ConvolutionF32(FloatLayer):
    """The base class of float convolutions.

    Attributes:
        input_shape: The input's (images, height, width, channels).
        output_shape: The same for the output.
        weights: The filters. Their second and third axis are the window.
        bias: One number for each output channel.
        bounds: The smallest and the largest result.
        stride: The window's step, in pixels: (vertical, horizontal).
        dilation: The distance between its taps, in pixels: (vertical, horizontal).
        padding: The pixels around the input: (top, left, bottom, right).
        residual: Whether the step's last input is added to the result, before the `bounds`.
        scales: One scale for each channel, in TFLite's dynamic-range quantisation. The weights are
            then int8, and the step's first two inputs come from a `QuantizeRowsLayer`.
        in_turn: Whether a sum is multiplied by its channel's scale and then by the input's, and not
            by their product.
        zero_points: What ONNX's dynamic quantisation subtracts from each channel's weights.
        in_order: Whether terms are added one by one, as in TFLite's reference kernels.
        int8_weights: Whether the float `weights` were int8 times a scale for each channel in the
            model. They are then stored so for any objective.
        int16_inputs: Whether a kernel with `int8_weights` may round its inputs to 16 bits and
            multiply in integers.
    """

    input_shape: tuple[int, int, int, int]
    output_shape: tuple[int, int, int, int]
    weights: Floats | NDArray[np.int8]
    bias: Floats
    bounds: Bounds = UNBOUNDED
    stride: tuple[int, int] = (1, 1)
    dilation: tuple[int, int] = (1, 1)
    padding: tuple[int, int, int, int] = (0, 0, 0, 0)
    residual: bool = False
    scales: Floats | None = None
    in_turn: bool = False
    zero_points: NDArray[np.int64] | None = None
    in_order: bool = False
    int8_weights: bool = False
    int16_inputs: bool = False


def _has_long_sum_of_one_sign(layer: ConvolutionF32) -> bool:
    """Return whether some output channel has more than `SHORT_SUM` weights, all of one sign."""
    if layer.in_order or layer.scales is not None or layer.weights[:1].size <= SHORT_SUM:
        return False
    rows = layer.weights.reshape(len(layer.weights), -1)
    positive = (rows > 0).sum(axis=1)
    negative = (rows < 0).sum(axis=1)
    one_sign = np.minimum(positive, negative) == 0
    return bool((one_sign & (positive + negative > SHORT_SUM)).any())


@dataclass(frozen=True, eq=False)
class ConvF32Layer(ConvolutionF32):
    """CONV_2D, and FULLY_CONNECTED as images of one pixel: `weights` are OHWI.

    `sensitivity` is that of its sums; see ``passes/sensitivity.py``.
    """

    sensitivity: Sensitivity = Sensitivity.NONE

    @property
    def pairwise(self) -> bool:
        """Whether the layer needs pairwise summation, since a channel has many weights of one sign.

        With mixed signs the running sum stays small, and so do its rounding errors.
        """
        return _has_long_sum_of_one_sign(self)


class GroupedConvF32Layer(ConvolutionF32):
    """CONV_2D in groups: `weights` are OHWI, where I counts the input channels of one group."""

    @property
    def pairwise(self) -> bool:
        """Whether the layer needs pairwise summation; see `ConvF32Layer`."""
        return _has_long_sum_of_one_sign(self)


class DepthwiseF32Layer(ConvolutionF32):
    """DEPTHWISE_CONV_2D: `weights` are [1, H, W, C × M]."""


@dataclass(frozen=True)
class QuantizeRowsLayer(FloatLayer):
    """Dynamically quantises each row of a float tensor to 8 bits, by the row's own range.

    The outputs are the steps less their zero point, as int16, and the scale of each row.
    With `as_onnx` it is DynamicQuantizeLinear: all rows share one range, and halves round to even.
    """

    rows: int
    size: int
    asymmetric: bool
    as_onnx: bool = False


@dataclass(frozen=True)
class PoolF32Layer(FloatLayer):
    """AVERAGE_POOL_2D or MAX_POOL_2D; padding counts in neither.

    Attributes:
        kind: Which of the two it is.
        input_shape: The input's (images, height, width, channels).
        output_shape: The same for the output.
        window: The window's (height, width), in pixels.
        stride: Its step, in pixels: (vertical, horizontal).
        padding: The pixels around the input: (top, left, bottom, right).
        bounds: The smallest and the largest result.
        in_order: Whether terms are added one by one, as in TFLite's reference kernels.
    """

    kind: Literal["average", "max"]
    input_shape: tuple[int, int, int, int]
    output_shape: tuple[int, int, int, int]
    window: tuple[int, int]
    stride: tuple[int, int]
    padding: tuple[int, int, int, int]
    bounds: Bounds = UNBOUNDED
    in_order: bool = False

    @property
    def pairwise(self) -> bool:
        """Whether an average pool's window is so large that it needs pairwise summation."""
        # A window along a single axis gets the stricter limit of MEAN.
        short = SHORT_REDUCTION if min(self.window) == 1 else SHORT_SUM
        return self.kind == "average" and prod(self.window) > short and not self.in_order


@dataclass(frozen=True)
class BinaryF32Layer(FloatLayer):
    """An element-wise operation on two float tensors; their `strides` are 0 where broadcast."""

    kind: str
    shape: Shape
    strides: tuple[Shape, Shape]
    bounds: Bounds = UNBOUNDED


@dataclass(frozen=True)
class ActivationF32Layer(FloatLayer):
    """An element-wise float function; `kind` is one of those in ``functions.py``."""

    kind: str
    size: int
    parameters: tuple[float, ...] = ()
    bounds: Bounds = UNBOUNDED


@dataclass(frozen=True)
class ReduceF32Layer(FloatLayer):
    """MEAN and SUM: `kept` and `reduced` are (count, input element stride) of each dimension."""

    kept: tuple[tuple[int, int], ...]
    reduced: tuple[tuple[int, int], ...]
    mean: bool
    in_order: bool = False

    @property
    def pairwise(self) -> bool:
        """Whether the reduction adds so many terms that it needs pairwise summation."""
        return prod(count for count, _ in self.reduced) > SHORT_REDUCTION and not self.in_order


@dataclass(frozen=True)
class SoftmaxF32Layer(FloatLayer):
    """SOFTMAX of `beta` times each of the rows of `size` elements."""

    rows: int
    size: int
    beta: float
    in_order: bool = False

    @property
    def pairwise(self) -> bool:
        """Whether the softmax's rows are so long that its denominator needs pairwise summation."""
        return self.size > SHORT_SUM and not self.in_order


@dataclass(frozen=True, eq=False)
class RecurrentF32Layer(FloatLayer):
    """One direction of an LSTM or GRU over inputs [steps, batch, depth].

    The rows of both weights and biases are the gates in ONNX's order: input, output, forget, cell,
    or update, reset, hidden. With `reset_after` a GRU's reset gate acts on the recurrent product.
    The step's further inputs are the states at the start, its further outputs those at the end:
    hidden, and an LSTM's cell. Only with `sequence` is the first output written: all hidden states.
    """

    kind: str  # "lstm" or "gru"
    steps: int
    batch: int
    weights: tuple[Floats, Floats]  # of the input, and of the hidden state
    biases: tuple[Floats, Floats]
    backwards: bool = False
    reset_after: bool = False
    sequence: bool = True
    clip: float = 0.0  # the limit of an LSTM's cell, if it is positive
    gate_clip: float = 0.0  # the limit of each gate's pre-activation, if it is positive
    peepholes: Floats | None = None  # an LSTM's cell-to-gate weights: input, output, forget
    int16_inputs: tuple[bool, bool] = (False, False)  # for both `weights`; see `ConvolutionF32`

    @property
    def takes_products(self) -> bool:
        """Whether its input has been multiplied by the weights already, and has their biases.

        The layer then has weights of the input with no columns, and biases of zero.
        """
        return not self.weights[0].shape[1]
