"""Builds a calibrated TFLite model operator by operator, without TensorFlow.

Each operator is also computed in float on a few samples, and its output is quantised to their
range, as the converter does it. Weights are random and dense, so that no channel is dead, unless
a graph is `trained`: see `draw_channel_factors`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from ai_edge_litert import schema_py_generated as schema
from numpy.lib.stride_tricks import sliding_window_view

from tests.support.models.tflite.writer import (
    TfliteBuilder,
    make_quantisation,
    make_table,
    tensor_type,
)

Array = np.ndarray[Any, Any]
Pair = tuple[int, int]
Steps = tuple[float, int]  # scale and zero point

LINEAR = 0
RELU = 1
RELU6 = 3
_TANH = 4
_BOUNDS = {LINEAR: (-np.inf, np.inf), RELU: (0, np.inf), RELU6: (0, 6)}
_SAMPLES = 2
_FUNCTIONS = {
    "HARD_SWISH": lambda x: x * np.clip(x + 3, 0, 6) / 6,
    "LOGISTIC": lambda x: 1 / (1 + np.exp(-x)),
    "RSQRT": lambda x: x**-0.5,
    "TANH": np.tanh,
}
_BINARY = {
    "ADD": (np.add, "Add"),
    "MUL": (np.multiply, "Mul"),
    "SUB": (np.subtract, "Sub"),
    "SQUARED_DIFFERENCE": (lambda a, b: (a - b) ** 2, "SquaredDifference"),
}
_UNIT: Steps = (1 / 256, -128)
# A channel's scale is made coarser until its bias fits, by the type of the activations.
_MAX_BIAS = {"int8": 2**30, "int16": 2**40, "float32": np.inf}
_MIN_SCALE = 1e-12  # of weights that are all 0


def draw_channel_factors(random: np.random.Generator, is_idle: Array) -> tuple[Array, Array]:
    """Return factors for the weights and the bias of each channel, such as training leaves.

    Most channels are within a factor of 10 of each other. Weight decay makes some quiet by up to
    eight powers of ten, and kills others. Their biases stay, and are huge in their own scale.
    Batch normalisation makes a channel loud if it `is_idle`, which means that its input is 0.
    """
    count = len(is_idle)
    kinds = random.choice(["usual", "quiet", "dead"], count, p=[0.8, 0.16, 0.04])
    exponents = np.where(kinds == "quiet", random.uniform(-8, -1, count), -random.random(count))
    exponents = np.where(is_idle, random.uniform(1, 3.5, count), exponents)
    is_dead = kinds == "dead"
    return np.where(is_dead, 0, 10**exponents), np.where(kinds == "usual", 1, 10)


@dataclass(frozen=True, eq=False)
class Tensor:
    """A tensor of the file. `samples` has its real values, with a first axis for the samples."""

    number: int
    samples: Array
    steps: Steps

    @property
    def shape(self) -> tuple[int, ...]:
        """The tensor's shape in the TFLite file."""
        return self.samples.shape[1:]


class Graph:
    """A model whose activations are of `dtype`: int8, int16 or float32.

    If it is `trained`, its convolutions have the same random weights times `draw_channel_factors`.
    """

    def __init__(
        self, random: np.random.Generator, dtype: str = "int8", *, trained: bool = False
    ) -> None:
        self._random = random
        # A generator of its own, so that a seed gives the same sizes as without training.
        self._training = random.spawn(1)[0] if trained else None
        self._dtype = dtype
        self._unit = (2.0**-15, 0) if dtype == "int16" else _UNIT  # for results from 0 to 1
        self._file = TfliteBuilder()
        self._inputs = list[int]()

    def input(self, *shape: int) -> Tensor:
        """Add an input."""
        tensor = self._activation(self._random.uniform(-1, 1, (_SAMPLES, *shape)))
        self._inputs.append(tensor.number)
        return tensor

    def file(self, *outputs: Tensor) -> bytes:
        """Return the model that ends in the `outputs`."""
        return self._file.bytes(self._inputs, [output.number for output in outputs])

    def conv(
        self,
        x: Tensor,
        channels: int | None,
        window: Pair = (1, 1),
        stride: int = 1,
        activation: int = LINEAR,
        *,
        dilation: int = 1,
        same: bool = True,
    ) -> Tensor:
        """Add a convolution, which is dilated along its rows; without `channels`, depthwise."""
        seen = _windows(x.samples, window, stride, dilation, same)
        depth = x.shape[3]
        options = {"padding": int(not same), "strideH": stride, "strideW": stride}
        options |= {"dilationWFactor": dilation, "fusedActivationFunction": activation}
        if channels is None:
            weights, bias, numbers = self._weighted(x, (1, *window, depth), 3)
            sums = np.einsum("snhwcyx,yxc->snhwc", seen, weights[0])
            name = "DEPTHWISE_CONV_2D"
            table = make_table("DepthwiseConv2DOptions", depthMultiplier=1, **options)
        else:
            weights, bias, numbers = self._weighted(x, (channels, *window, depth), 0)
            sums = np.tensordot(seen, weights, ((5, 6, 4), (1, 2, 3)))
            name = "CONV_2D"
            table = make_table("Conv2DOptions", **options)
        return self._add(name, numbers, np.clip(sums + bias, *_BOUNDS[activation]), table)

    def grouped_conv(self, x: Tensor, groups: int, stride: int = 1) -> Tensor:
        """Add a 3×3 convolution in `groups`, with a ReLU, that keeps the number of channels."""
        depth = x.shape[3]
        weights, bias, numbers = self._weighted(x, (depth, 3, 3, depth // groups), 0)
        windows = np.split(_windows(x.samples, (3, 3), stride, 1, True), groups, 4)
        parts = zip(windows, np.split(weights, groups), strict=True)
        sums = [np.tensordot(seen, filters, ((5, 6, 4), (1, 2, 3))) for seen, filters in parts]
        table = make_table(
            "Conv2DOptions", strideH=stride, strideW=stride, fusedActivationFunction=RELU
        )
        return self._add("CONV_2D", numbers, np.maximum(np.concatenate(sums, -1) + bias, 0), table)

    def double(self, x: Tensor, *, bilinear: bool) -> Tensor:
        """Add a resize to twice the height and width, with half-pixel centres."""
        # The samples serve only to choose later scales, for which repeated pixels are near enough.
        made = x.samples.repeat(2, 2).repeat(2, 3)
        name, kind = (
            ("BILINEAR", "Bilinear") if bilinear else ("NEAREST_NEIGHBOR", "NearestNeighbor")
        )
        options = make_table(f"Resize{kind}Options", halfPixelCenters=True)
        inputs = [x.number, self._integers(made.shape[2:4])]
        return self._add(f"RESIZE_{name}", inputs, made, options, x.steps)

    def requantise(self, x: Tensor) -> Tensor:
        """Add a copy, which `concatenate` can give another scale than other readers of `x` see."""
        return self._add("QUANTIZE", [x.number], x.samples, None)

    def upsample(self, x: Tensor, channels: int, window: int) -> Tensor:
        """Add a transposed convolution that doubles height and width."""
        _, height, width, depth = x.shape
        weights, bias, (_, *numbers) = self._weighted(x, (channels, window, window, depth), 0)
        whole = np.zeros((_SAMPLES, 1, 2 * height + window, 2 * width + window, channels))
        for y, at in np.ndindex(window, window):
            part = x.samples @ weights[:, y, at].T
            whole[:, :, y : y + 2 * height : 2, at : at + 2 * width : 2] += part
        cut = (window - 2) // 2
        made = whole[:, :, cut : cut + 2 * height, cut : cut + 2 * width] + bias
        inputs = self._integers(made.shape[1:]), numbers[0], x.number, numbers[1]
        options = make_table("TransposeConvOptions", strideH=2, strideW=2)
        return self._add("TRANSPOSE_CONV", inputs, made, options)

    def dense(self, x: Tensor, units: int, activation: int = LINEAR) -> Tensor:
        """Add a dense layer over the last axis."""
        weights, bias, numbers = self._weighted(x, (units, x.shape[-1]), None)
        options = {"fusedActivationFunction": activation, "keepNumDims": len(x.shape) > 2}
        made = np.clip(x.samples @ weights.T + bias, *_BOUNDS[activation])
        table = make_table("FullyConnectedOptions", **options)
        return self._add("FULLY_CONNECTED", numbers, made, table)

    def lstm(self, x: Tensor, units: int) -> Tensor:
        """Add an LSTM of int8 that returns all its steps. Its cell has the scale 2^-11."""
        hidden: Steps = (1 / 128, 0)
        direct = [self._weighted(x, (units, x.shape[2]), None)[2] for _ in range(4)]
        recurrent = [self._weights((units, units), None)[1] for _ in range(4)]
        states = [
            self._tensor((1, units), dtype, *steps, variable=True)
            for dtype, steps in (("int8", hidden), ("int16", (2.0**-11, 0)))
        ]
        inputs = [x.number, *(each[1] for each in direct), *recurrent, *[-1] * 3]
        inputs += [*(each[2] for each in direct), -1, -1, *states, *[-1] * 4]
        options = make_table(
            "UnidirectionalSequenceLSTMOptions", fusedActivationFunction=_TANH, cellClip=10.0
        )
        typical = self._random.normal(0, 0.2, (_SAMPLES, 1, x.shape[1], units))
        made = self._add("UNIDIRECTIONAL_SEQUENCE_LSTM", inputs, typical, options, hidden)
        unused = [self._tensor((0,), "float32") for _ in range(4)]
        self._file.operators[-1].intermediates = [*unused, self._tensor((0,), "int8", *hidden)]
        return made

    def pool(self, x: Tensor, window: Pair, kind: str = "MAX") -> Tensor:
        """Add a pool whose windows do not overlap."""
        rows, columns = window
        seen = sliding_window_view(x.samples, window, (2, 3))[:, :, ::rows, ::columns]
        made = seen.max((5, 6)) if kind == "MAX" else seen.mean((5, 6))
        sizes = {"filterHeight": rows, "filterWidth": columns, "strideH": rows, "strideW": columns}
        options = make_table("Pool2DOptions", padding=1, **sizes)
        return self._add(f"{kind}_POOL_2D", [x.number], made, options, x.steps)

    def mean(self, x: Tensor, *axes: int, keep: bool = False) -> Tensor:
        """Add a mean."""
        made = x.samples.mean(tuple(axis + 1 for axis in axes), keepdims=keep)
        options = make_table("ReducerOptions", keepDims=keep)
        return self._add("MEAN", [x.number, self._integers(axes)], made, options)

    def function(self, name: str, x: Tensor) -> Tensor:
        """Add a function of each element."""
        made = _FUNCTIONS[name](x.samples)
        steps = {
            "LOGISTIC": self._unit,
            "TANH": (2.0**-15 if self._dtype == "int16" else 1 / 128, 0),
        }.get(name)
        return self._add(name, [x.number], made, None, steps)

    def binary(self, name: str, a: Tensor, b: Tensor | float, activation: int = LINEAR) -> Tensor:
        """Add an operation on two tensors of the same rank, or with a positive constant."""
        if not isinstance(b, Tensor):
            number = self._tensor((), "int8", b / 255, -128, np.int8(127))
            b = Tensor(number, np.full(1, b), (b / 255, -128))
        compute, kind = _BINARY[name]
        made = np.clip(compute(a.samples, b.samples), *_BOUNDS[activation])
        fields = {"fusedActivationFunction": activation} if activation else {}
        options = make_table(f"{kind}Options", **fields)
        return self._add(name, [a.number, b.number], made, options)

    def matmul(self, a: Tensor, b: Tensor, *, turned: bool = False) -> Tensor:
        """Add a product of two batches of matrices, of which the second may be `turned`."""
        made = a.samples @ (b.samples.swapaxes(-1, -2) if turned else b.samples)
        options = make_table("BatchMatMulOptions", adjY=turned)
        return self._add("BATCH_MATMUL", [a.number, b.number], made, options)

    def softmax(self, x: Tensor) -> Tensor:
        """Add a softmax over the last axis."""
        powers = np.exp(x.samples - x.samples.max(-1, keepdims=True))
        made = powers / powers.sum(-1, keepdims=True)
        options = make_table("SoftmaxOptions", beta=1.0)
        return self._add("SOFTMAX", [x.number], made, options, self._unit)

    def reshape(self, x: Tensor, *shape: int) -> Tensor:
        """Add a reshape."""
        made = x.samples.reshape(_SAMPLES, *shape)
        inputs = [x.number, self._integers(made.shape[1:])]
        return self._add("RESHAPE", inputs, made, None, x.steps)

    def transpose(self, x: Tensor, *axes: int) -> Tensor:
        """Add a transposition."""
        made = x.samples.transpose(0, *(axis + 1 for axis in axes))
        return self._add("TRANSPOSE", [x.number, self._integers(axes)], made, None, x.steps)

    def delay(self, x: Tensor, steps: int) -> Tensor:
        """Add `steps` zeros before a sequence [1, time, channels]."""
        margins = (0, 0), (steps, 0), (0, 0)
        made = np.pad(x.samples, ((0, 0), *margins))
        return self._add("PAD", [x.number, self._integers(margins)], made, None, x.steps)

    def concatenate(self, *parts: Tensor) -> Tensor:
        """Join images along their channels. Their writers then quantise them all alike."""
        made = np.concatenate([part.samples for part in parts], -1)
        steps = self._steps(made)
        tensors = self._file.tensors
        for part in parts:
            pooled = (o.outputs[0] for o in self._file.operators if o.inputs == [part.number])
            for number in (part.number, *pooled):
                tensors[number].quantization = make_quantisation(*steps)
        self._rescale_biases()
        options = make_table("ConcatenationOptions", axis=3)
        return self._add("CONCATENATION", [part.number for part in parts], made, options, steps)

    def round_up_scale(self, x: Tensor) -> Tensor:
        """Give a result of int16 that nothing reads yet the next power of 2 as its scale."""
        steps = 2.0 ** np.ceil(np.log2(x.steps[0])), 0
        self._file.tensors[x.number].quantization = make_quantisation(*steps)
        return replace(x, steps=steps)

    def _rescale_biases(self) -> None:
        """Give the biases of all convolutions the scale that their input now asks for."""
        tensors = self._file.tensors
        for operator in self._file.operators:
            if self._file.codes[operator.opcodeIndex] == schema.BuiltinOperator.CONV_2D:
                source, weights, bias = (tensors[n].quantization for n in operator.inputs)
                bias.scale = source.scale[0] * weights.scale

    def _weights(
        self, shape: tuple[int, ...], axis: int | None, gain: float = 1
    ) -> tuple[Array, int, Array]:
        """Return real weights, their tensor, and their scales: one, or one for each of `axis`."""
        taps = np.prod(shape) // shape[axis or 0]
        return self._add_weights(self._random.normal(0, gain * (1.5 / taps) ** 0.5, shape), axis)

    def _add_weights(
        self, real: Array, axis: int | None, min_scales: Array | float = 0
    ) -> tuple[Array, int, Array]:
        """Quantise `real` weights, and return what `_weights` does."""
        shape = real.shape
        if self._dtype == "float32":
            return real, self._tensor(shape, "float32", data=real), np.ones(1)
        others = tuple(each for each in range(len(shape)) if each != axis)
        scales = np.maximum(abs(real).max(others, keepdims=True) / 127, min_scales)
        data = np.rint(real / scales)
        return real, self._tensor(shape, "int8", scales.ravel(), 0, data, axis or 0), scales.ravel()

    def _weighted(
        self, x: Tensor, shape: tuple[int, ...], axis: int | None
    ) -> tuple[Array, Array, list[int]]:
        """Return real weights and biases, and the inputs of their operator."""
        # As after batch normalisation: else the input would fade away behind the biases.
        gain = max(np.mean(x.samples**2), 0.01) ** -0.5
        if self._training and axis is not None:
            real, bias = self._draw_trained_weights(self._training, x, shape, axis, gain)
            min_scales = abs(bias) / x.steps[0] / _MAX_BIAS[self._dtype] + _MIN_SCALE
            others = tuple(each for each in range(len(shape)) if each != axis)
            weights, number, scales = self._add_weights(
                real, axis, np.expand_dims(min_scales, others)
            )
        else:
            weights, number, scales = self._weights(shape, axis, gain)
            bias = self._random.normal(0, 0.1, shape[axis or 0])
        scales = scales * x.steps[0]
        dtype = {"float32": "float32", "int16": "int64"}.get(self._dtype, "int32")
        data = bias if dtype == "float32" else np.rint(bias / scales)
        added = self._tensor(bias.shape, dtype, scales, 0, data)
        return weights, bias, [x.number, number, added]

    def _draw_trained_weights(
        self,
        training: np.random.Generator,
        x: Tensor,
        shape: tuple[int, ...],
        axis: int,
        gain: float,
    ) -> tuple[Array, Array]:
        """Return real weights with their channels along `axis`, and biases."""
        count = shape[axis]
        weights = self._random.normal(0, gain * (1.5 * count / np.prod(shape)) ** 0.5, shape)
        bias = self._random.normal(0, 0.1, count)
        is_depthwise = axis > 0
        is_idle = ~x.samples.reshape(-1, count).any(0) if is_depthwise else np.zeros(count, bool)
        factors, bias_factors = draw_channel_factors(training, is_idle)
        return (weights.swapaxes(axis, -1) * factors).swapaxes(axis, -1), bias * bias_factors

    def _integers(self, values: Any) -> int:
        return self._tensor(np.shape(values), "int32", data=values)

    def _steps(self, samples: Array) -> Steps:
        low, high = min(samples.min(), 0), max(samples.max(), 1e-3)
        if self._dtype == "int16":
            return max(-low, high) / 32767, 0
        return (high - low) / 255, round(-128 - 255 * low / (high - low))

    def _activation(self, samples: Array, steps: Steps | None = None) -> Tensor:
        steps = steps or self._steps(samples)
        return Tensor(self._tensor(samples.shape[1:], self._dtype, *steps), samples, steps)

    def _add(
        self,
        name: str,
        inputs: Sequence[int],
        made: Array,
        options: Any,
        steps: Steps | None = None,
    ) -> Tensor:
        output = self._activation(made, steps)
        self._file.operator(name, inputs, [output.number], options)
        return output

    def _tensor(
        self,
        shape: tuple[int, ...],
        dtype: str,
        scale: Any = None,
        zero: int = 0,
        data: Any = None,
        axis: int = 0,
        *,
        variable: bool = False,
    ) -> int:
        has_scale = scale is not None and dtype != "float32"
        return self._file.tensor(
            f"t{len(self._file.tensors)}",
            shape,
            tensor_type(dtype),
            data=None if data is None else np.asarray(data).astype(dtype),
            quantization=make_quantisation(scale, zero, axis) if has_scale else None,
            variable=variable,
        )


def _windows(images: Array, window: Pair, stride: int, dilation: int, same: bool) -> Array:
    """Return [sample, 1, row, column, channel, y, x]."""
    reach = window[0], (window[1] - 1) * dilation + 1
    if same:
        sizes = zip(images.shape[2:4], reach, strict=True)
        totals = [max(0, (size - 1) // stride * stride + span - size) for size, span in sizes]
        margins = [(total // 2, total - total // 2) for total in totals]
        images = np.pad(images, ((0, 0), (0, 0), *margins, (0, 0)))
    return sliding_window_view(images, reach, (2, 3))[:, :, ::stride, ::stride, :, :, ::dilation]
