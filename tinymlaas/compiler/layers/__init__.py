"""The layers of a lowered model: all constants are known, and nothing of ONNX or TFLite is left.

A layer whose name has ``S16`` computes int16 activations (TFLite's "16x8"): its weights are int8,
its zero points 0. Where TFLite computes int8 and int16 alike there is one layer for both.

The names of the layers' classes and fields in this package are a stored format: an updatable module
records them, and compares them with those of each later model. So never rename one, and give a new
field a default.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.strides import Shape
from tinymlaas.contract.tensors import DType

Shape4 = tuple[int, int, int, int]  # N, H, W, C
Pair = tuple[int, int]  # vertical, horizontal
Factor = tuple[int, int]  # multiplier and shift
Biases = NDArray[np.int32] | NDArray[np.int64]


class Layer:
    """The base class of the operations that the steps of a compiled program compute."""


@dataclass(frozen=True, eq=False)
class Requantisation:
    """TFLite's affine requantisation of an int32 accumulator to int8.

    `multipliers` (int32, in [2^30, 2^31), or 0) and `shifts` (int32, > 0 is to the left) have one
    entry an output channel, or one for all. The accumulator sums w × (x − input_zero_point).
    """

    input_zero_point: int
    output_zero_point: int
    multipliers: NDArray[np.int32]
    shifts: NDArray[np.int32]
    activation_min: int = -128
    activation_max: int = 127


@dataclass(frozen=True, eq=False)
class Convolution(Layer):
    """The base class of int8 convolutions: a window of `weights` that slides over an image.

    `bias` is int32, one a channel (zeros where the model has none). `padding` is (top, left,
    bottom, right), `stride` and `dilation` are (vertical, horizontal).
    """

    input_shape: Shape4
    output_shape: Shape4
    weights: NDArray[np.int8]
    bias: NDArray[np.int32]
    quant: Requantisation
    stride: Pair = (1, 1)
    dilation: Pair = (1, 1)
    padding: tuple[int, int, int, int] = (0, 0, 0, 0)


class ConvLayer(Convolution):
    """An int8 CONV_2D layer, whose `weights` are in OHWI order."""


class DepthwiseLayer(Convolution):
    """DEPTHWISE_CONV_2D: `weights` are [1, H, W, C × M]; output channel o reads input o // M."""


@dataclass(frozen=True, eq=False)
class DenseLayer(Layer):
    """FULLY_CONNECTED: `weights` int8 [O, I], `bias` int32 [O]; `batch` rows of I inputs."""

    batch: int
    weights: NDArray[np.int8]
    bias: NDArray[np.int32]
    quant: Requantisation


@dataclass(frozen=True)
class PoolLayer(Layer):
    """AVERAGE_POOL_2D or MAX_POOL_2D; padding counts in neither (as in TFLite)."""

    kind: Literal["average", "max"]
    input_shape: Shape4
    output_shape: Shape4
    window: Pair
    stride: Pair
    padding: tuple[int, int, int, int] = (0, 0, 0, 0)
    activation_min: int = -128
    activation_max: int = 127


@dataclass(frozen=True)
class AddLayer(Layer):
    """ADD of two int8 tensors of one shape, `size` elements each (TFLite's ArithmeticParams).

    `multipliers` and `shifts` are those of input 1, input 2 and the output; `left_shift` is
    TFLite's 20.
    """

    size: int
    input_zero_points: tuple[int, int]
    output_zero_point: int
    multipliers: tuple[int, int, int]
    shifts: tuple[int, int, int]
    left_shift: int = 20
    activation_min: int = -128
    activation_max: int = 127
    kind: ClassVar[str] = "add"  # as of an `ElementwiseLayer`


@dataclass(frozen=True)
class SoftmaxLayer(Layer):
    """SOFTMAX over rows of `size` elements: int8 in and out, output scale 1/256.

    The exponential is 0 if the difference from the row's maximum is below `diff_min`.
    """

    rows: int
    size: int
    multiplier: int
    shift: int
    diff_min: int


@dataclass(frozen=True, eq=False)
class LutLayer(Layer):
    """An element-wise int8 function given as a lookup table; `table[q + 128]` is its value at q."""

    size: int
    table: NDArray[np.int8]


@dataclass(frozen=True)
class ReshapeLayer(Layer):
    """A reshape, which keeps the tensor's bytes; with `apart` they are always copied."""

    nbytes: int
    apart: bool = False


@dataclass(frozen=True)
class Region:
    """One strided copy: element (i, j, …) of `counts` from input `source` to the output.

    Element strides; `source_offset` and `target_offset` are where (0, 0, …) lies.
    """

    source: int
    counts: Shape
    source_strides: Shape
    target_strides: Shape
    source_offset: int = 0
    target_offset: int = 0


@dataclass(frozen=True)
class MoveLayer(Layer):
    """Data movement: fills the output of `size` elements with `fill` (if any), then copies regions.

    Concat, split, slice, strided slice, transpose, pad, pack, unpack and tile become this layer.
    `fill` is an element's bit pattern as an unsigned number; only a pad has one. There is one
    region for each input of the step, and none is empty.
    """

    size: int
    itemsize: int
    regions: tuple[Region, ...]
    fill: int | None = None


@dataclass(frozen=True)
class ScatterLayer(Layer):
    """Copies the first input (`size` elements), and overwrites its `region` with the
    second input.
    """

    size: int
    itemsize: int
    region: Region


@dataclass(frozen=True)
class ElementwiseLayer(Layer):
    """An operation on two tensors, either of which may be broadcast.

    `strides` are the inputs' element strides over the output's `shape`, 0 where broadcast.
    ``add`` and ``sub`` scale both inputs by 2^`left_shift` and their own multiplier, then the
    result by the third, as ``squared_difference`` does its square; ``mul`` and ``div`` have one;
    ``prelu`` one for positive inputs and one for the others; ``minimum`` and ``maximum`` compare as
    they are. `dtypes` are the inputs', int8 or int16; the output is of the first.
    """

    kind: str
    shape: Shape
    strides: tuple[Shape, Shape]
    input_zero_points: tuple[int, int] = (0, 0)
    output_zero_point: int = 0
    multipliers: tuple[int, ...] = ()
    shifts: tuple[int, ...] = ()
    left_shift: int = 0
    activation_min: int = -128
    activation_max: int = 127
    dtypes: tuple[DType, DType] = (DType.INT8, DType.INT8)


@dataclass(frozen=True)
class ReduceLayer(Layer):
    """MEAN and SUM of int8 or int16: the sum over `reduced` of (x − input_zero_point), requantised.

    `kept` and `reduced` are (count, input element stride) of each dimension.
    """

    kept: tuple[tuple[int, int], ...]
    reduced: tuple[tuple[int, int], ...]
    input_zero_point: int
    output_zero_point: int
    multiplier: int
    shift: int
    dtype: DType = DType.INT8


@dataclass(frozen=True)
class QuantizeLayer(Layer):
    """Quantises float32 to int8 or int16: round(x / scale) + zero point, saturated."""

    size: int
    scale: float
    zero_point: int
    target: DType
    halves_to_even: bool = False


@dataclass(frozen=True)
class DequantizeLayer(Layer):
    """int8 or int16 → float32: scale × (q − zero point), rounded once."""

    size: int
    scale: float
    zero_point: int
    source: DType


@dataclass(frozen=True)
class RequantizeLayer(Layer):
    """Converts quantised integers to int8 or int16 with another scale and zero point."""

    size: int
    source: DType
    target: DType
    input_zero_point: int
    output_zero_point: int
    multiplier: int
    shift: int


@dataclass(frozen=True, eq=False)
class TransposeConvLayer(Layer):
    """TRANSPOSE_CONV: `weights` int8 OHWI; `padding` is (top, left) cut from the full output."""

    input_shape: tuple[int, int, int, int]
    output_shape: tuple[int, int, int, int]
    weights: NDArray[np.int8]
    bias: NDArray[np.int32]
    quant: Requantisation
    stride: tuple[int, int]
    padding: tuple[int, int]


@dataclass(frozen=True, eq=False)
class ResizeNearestLayer(Layer):
    """RESIZE_NEAREST_NEIGHBOR of int8: output row y is input row `rows[y]`, likewise columns."""

    input_shape: tuple[int, int, int, int]
    rows: NDArray[np.uint16]
    columns: NDArray[np.uint16]


@dataclass(frozen=True, eq=False)
class BilinearLayer(Layer):
    """RESIZE_BILINEAR of int8 with 10 fraction bits.

    `rows` and `columns` are, for each output place, (lower, upper, weight of upper in 1/1024).
    """

    input_shape: tuple[int, int, int, int]
    rows: NDArray[np.int16]
    columns: NDArray[np.int16]


@dataclass(frozen=True, eq=False)
class SvdfLayer(Layer):
    """SVDF: `features` int8 [filters, inputs], `times` int8 or int16 [filters, memory].

    `zero_points` are of input, state and output. The state is the step's second output.
    """

    batch: int
    rank: int
    features: NDArray[np.int8]
    times: NDArray[np.int8] | NDArray[np.int16]
    bias: NDArray[np.int32]
    zero_points: tuple[int, int, int]
    feature_factor: Factor
    time_factor: Factor


@dataclass(frozen=True, eq=False)
class LstmGate:
    """One gate of a quantised LSTM: its input and recurrent weights, biases and scaling factors.

    The weights are [size, inputs] and [size, size], and the biases include the zero points. For
    int16 activations, biases are int64 and factors are as in `ScalingS16`.
    """

    input_weights: NDArray[np.int8]
    recurrent_weights: NDArray[np.int8]
    bias: Biases
    recurrent_bias: Biases
    input_factor: Factor
    recurrent_factor: Factor


@dataclass(frozen=True, eq=False)
class LstmLayer(Layer):
    """An LSTM of int8 or int16 (`dtype`) with an int16 cell of scale 2^`cell_power`.

    Inputs are [steps, batch, depth]; the gates are input, forget, cell and output. Hidden state
    and cell are the step's further outputs. If `clip` is 0 the cell has no limit.
    """

    batch: int
    steps: int
    gates: tuple[LstmGate, ...]
    forget_factor: Factor
    update_factor: Factor
    output_factor: Factor
    output_zero_point: int
    cell_power: int
    clip: int
    dtype: DType = DType.INT8

    @property
    def macs(self) -> int:
        """The number of multiply-accumulates that the LSTM performs in one inference."""
        weights = sum(g.input_weights.size + g.recurrent_weights.size for g in self.gates)
        return self.batch * self.steps * weights


@dataclass(frozen=True, eq=False)
class ScalingS16:
    """The parameters that requantise an accumulator to int16, one entry for each output channel.

    Accumulators have 64 bits, `multipliers` 15, and `shifts` are to the right. In a `short` layer
    accumulators have 32 bits, and the other two are as in int8 layers. TFLite does this for a bias
    of int32.
    """

    bias: NDArray[np.int64]
    multipliers: NDArray[np.int32]
    shifts: NDArray[np.int32]
    short: bool
    activation_min: int = -32768
    activation_max: int = 32767


@dataclass(frozen=True, eq=False)
class ConvolutionS16(Layer):
    """The base class of convolutions with int16 activations and int8 weights."""

    input_shape: Shape4
    output_shape: Shape4
    weights: NDArray[np.int8]
    scaling: ScalingS16
    stride: Pair = (1, 1)
    dilation: Pair = (1, 1)
    padding: tuple[int, int, int, int] = (0, 0, 0, 0)


class ConvS16Layer(ConvolutionS16):
    """An int16 CONV_2D, or FULLY_CONNECTED with each row as a pixel; `weights` are OHWI."""


class DepthwiseS16Layer(ConvolutionS16):
    """DEPTHWISE_CONV_2D: `weights` are [1, H, W, C × M]."""


class TransposeConvS16Layer(ConvolutionS16):
    """TRANSPOSE_CONV: `weights` are OHWI; `padding` is cut from the full output."""


@dataclass(frozen=True)
class PoolS16Layer(Layer):
    """AVERAGE_POOL_2D or MAX_POOL_2D of int16 over the windows of `pool`."""

    pool: PoolLayer


@dataclass(frozen=True)
class ReluS16Layer(Layer):
    """An int16 RELU, RELU6 or LEAKY_RELU: one factor for x ≥ 0, one for x < 0, then a clamp.

    TFLite applies the second factor as its absolute value. `falling` negates that result.
    """

    size: int
    positive: tuple[int, int]
    negative: tuple[int, int]
    falling: bool
    low: int
    high: int


@dataclass(frozen=True)
class SigmoidS16Layer(Layer):
    """LOGISTIC or TANH by TFLite's table; x × `multiplier` / 2^`shift` has a scale of 2^-12 / 3."""

    kind: str  # "logistic" or "tanh"
    size: int
    multiplier: int
    shift: int


@dataclass(frozen=True)
class SoftmaxS16Layer(Layer):
    """SOFTMAX over rows of `size` elements: output scale 2^-15."""

    rows: int
    size: int
    multiplier: int
    shift: int


@dataclass(frozen=True)
class DelegatedLayer(Layer):
    """A placeholder for the model's operator `index`, which another compiler must implement.

    `reads` and `writes` are the file's numbers or names for the step's inputs and outputs.
    """

    index: int
    reason: str
    reads: tuple[int | str, ...]
    writes: tuple[int | str, ...]


@dataclass(frozen=True)
class ExternalCallLayer(Layer):
    """A call of a C `function` from another compiler; `definitions` are (name, text) of its C.

    Each of the `arguments` is an element type, a parameter of a layer's function, and an offset in
    bytes. For these parameters and the last three fields see `KernelCode`.
    """

    function: str
    definitions: tuple[tuple[str, str], ...]
    arguments: tuple[tuple[str, str, int], ...]
    inputs: int
    outputs: int
    scratch_bytes: int
    alignment: int
    preserved: tuple[int, ...]


@dataclass(frozen=True)
class RowFusedLayer(Layer):
    """A chain of int8 `layers` that are computed together, row by row."""

    layers: tuple[Layer, ...]
