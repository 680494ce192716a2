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

    Attributes:
        input_shape: The input's (images, height, width, channels).
        output_shape: The same for the output.
        weights: The filters. Their second and third axis are the window.
        bias: One number for each output channel; zeros where the model has none.
        quant: How the sums become int8.
        stride: The window's step, in pixels: (vertical, horizontal).
        dilation: The distance between its taps, in pixels: (vertical, horizontal).
        padding: The pixels around the input: (top, left, bottom, right).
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
    """AVERAGE_POOL_2D or MAX_POOL_2D; padding counts in neither (as in TFLite).

    Attributes:
        kind: Which of the two it is.
        input_shape: The input's (images, height, width, channels).
        output_shape: The same for the output.
        window: The window's (height, width), in pixels.
        stride: Its step, in pixels: (vertical, horizontal).
        padding: The pixels around the input: (top, left, bottom, right).
        activation_min: The smallest quantised result.
        activation_max: The largest quantised result.
    """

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
    """ADD of two int8 tensors of one shape (TFLite's ArithmeticParams).

    Attributes:
        size: The elements of each tensor.
        input_zero_points: The zero points of both inputs.
        multipliers: The multipliers of input 1, input 2 and the output.
        shifts: Their shifts in bits; more than 0 is to the left.
        left_shift: The bits by which both inputs are shifted first: TFLite's 20.
        activation_min: The smallest quantised result.
        activation_max: The largest quantised result.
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

    ``add`` and ``sub`` scale both inputs by 2^`left_shift` and their own multiplier, then the
    result by the third, as ``squared_difference`` does its square. ``mul`` and ``div`` have one
    multiplier. ``prelu`` has one for positive inputs and one for the others. ``minimum`` and
    ``maximum`` compare the inputs as they are.

    Attributes:
        kind: One of the operations above.
        shape: The output's shape.
        strides: Each input's strides over that shape, in elements; 0 where it is broadcast.
        input_zero_points: The zero points of both inputs.
        multipliers: The multipliers that the operation needs.
        shifts: Their shifts in bits; more than 0 is to the left.
        left_shift: The bits by which both inputs are shifted first.
        activation_min: The smallest quantised result.
        activation_max: The largest quantised result.
        dtypes: The inputs' types, int8 or int16. The output has the first.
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

    `rows` and `columns` are, for each output position, (lower, upper, weight of upper in 1/1024).
    """

    input_shape: tuple[int, int, int, int]
    rows: NDArray[np.int16]
    columns: NDArray[np.int16]


@dataclass(frozen=True, eq=False)
class SvdfLayer(Layer):
    """SVDF: filters over the inputs, and then over time. The state is the step's second output.

    Attributes:
        batch: The number of input vectors.
        rank: The filters that add up to one output.
        features: The weights of the inputs, as [filters, inputs].
        times: The weights of the state, as [filters, memory].
        bias: One number for each output.
        zero_points: The zero points of input, state and output.
        feature_factor: The multiplier and shift from a sum over the inputs to the state.
        time_factor: The multiplier and shift from a sum over the state to the output.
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
    """An LSTM of int8 or int16, with an int16 cell.

    Inputs are [steps, batch, depth]. Hidden state and cell are the step's further outputs.

    Attributes:
        batch: The number of sequences.
        steps: The steps of time in a sequence.
        gates: The input, forget, cell and output gate.
        forget_factor: The multiplier and shift for the forget gate times the cell.
        update_factor: The multiplier and shift for the input gate times the cell gate.
        output_factor: The multiplier and shift for the output gate times the cell's tanh.
        output_zero_point: The zero point of the hidden state.
        cell_power: The cell's scale is 2 to this power.
        clip: The largest magnitude of the quantised cell; 0 if it has no limit.
        dtype: The type of inputs and outputs.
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
    """An int16 RELU, RELU6, LEAKY_RELU or ABS: one factor for x ≥ 0, one for x < 0, then a clamp.

    TFLite applies a negative slope of LEAKY_RELU as its absolute value, and `falling` negates that
    result. Only ABS has a negative multiplier, in `negative`.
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
    """A call of a C function from another compiler.

    Attributes:
        function: The function's name.
        definitions: The (name, text) of each part of its C.
        arguments: For each argument an element type, a parameter of a layer's function (see
            `KernelCode`), and an offset in bytes.
        inputs: The number of input tensors.
        outputs: The number of output tensors.
        scratch_bytes: The size of its scratch.
        alignment: The bytes to which its tensors must be aligned.
        preserved: The positions of the inputs that the output must not overwrite.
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
    """A cascade of int8 `layers` that are computed together, row by row."""

    layers: tuple[Layer, ...]
