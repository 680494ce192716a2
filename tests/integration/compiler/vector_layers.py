"""Random layers of the kinds that vector units compute beside int8 convolutions."""

from __future__ import annotations

from dataclasses import replace
from math import prod

import numpy as np

from tests.support.compiler.operators import draws, networks, options
from tests.support.compiler.operators.schema import Model, T

KINDS = ("binary", "matmul", "mean", "table", "resize", "conv_s16", "dense_s16", "transposed_s16")
_NONE, _RELU, _RELU6 = 0, 1, 3


class Layers:
    """Independent layers. `seed` decides their shapes, and `training` their weights and scales."""

    def __init__(self, seed: int, training: int = 0) -> None:
        self.model = Model()
        self._shapes = np.random.default_rng(seed)
        self._values = np.random.default_rng([seed, training, 1])

    def binary(self) -> None:
        outer, rows, width = self._pick(1, 2), self._pick(9, 16, 23), self._pick(8, 13, 32, 70, 260)
        shape = (outer, rows if width < 200 else 2, width)
        other = tuple(self._pick(1, side) for side in shape)
        a, b = (self._int8(each, 0.05) for each in self._pick((shape, other), (other, shape)))
        activation = self._pick(_NONE, _NONE, _RELU, _RELU6)
        name, table = self._pick(
            ("ADD", options.AddOptions(activation)),
            ("SUB", options.SubOptions(activation, False)),
            *[("MUL", options.MulOptions(activation))] * 2,
        )
        scale = self._scale_for(a.scale * b.scale, 150) if name == "MUL" else 0.1
        self.add(name, [a, b], self._int8(shape, scale), table)

    def prelu(self) -> None:
        shape = self._image()
        slopes = self._pick(*[(1, 1, shape[3])] * 5, (1, 1, 1), (*shape[1:3], 1), shape[1:])
        x = self._int8(shape, 0.05)
        b = self._constant(self._int8(slopes, self._values.choice([0.002, 0.002, 0.008, 0.3])))
        result = self._int8(shape, x.scale * self._values.choice([0.6, 0.6, 0.6, 1, 5, 0.01, 900]))
        self.add("PRELU", [x, b], result)

    def repeated_operand(self) -> None:
        shape = self._image()
        batch, height, width, depth = shape
        other = self._pick(
            (1, 1, 1, depth),
            (batch, 1, 1, depth),
            (batch, 1, width, depth),
            (batch, height, 1, 1),
            shape,
        )
        a, b = (self._int8(each, 0.05) for each in self._pick((shape, other), (other, shape)))
        activation = self._pick(_NONE, _NONE, _NONE, _RELU)
        name, table = self._pick(
            ("ADD", options.AddOptions(activation)),
            ("SUB", options.SubOptions(activation, False)),
            *[("MUL", options.MulOptions(activation))] * 2,
        )
        scale = self._scale_for(a.scale * b.scale, 100) if name == "MUL" else 0.1
        self.add(name, [a, b], self._int8(shape, scale), table)

    def mean_of_any_axes(self) -> None:
        shape = self._image()
        axes = self._pick((1,), (1,), (2,), (3,), (3,), (1, 2), (1, 3), (2, 3))
        kept = tuple(1 if axis in axes else side for axis, side in enumerate(shape))
        result = self._int8(kept, self._values.choice([0.05, 0.02, 0.003]))
        inputs = [self._int8(shape, 0.05), _integers(axes)]
        self.add(self._pick("MEAN", "MEAN", "SUM"), inputs, result, options.ReducerOptions(True))

    def mean_s16(self) -> None:
        shape = self._image()
        axes = self._pick((1,), (2,), (3,), (3,), (1, 2), (1, 2), (1, 3), (2, 3))
        kept = tuple(1 if axis in axes else side for axis, side in enumerate(shape))
        scale = 2.0**-12 * self._values.choice([1, 1, 0.37, 0.02, 9.1])
        inputs = [_int16(*shape), _integers(axes)]
        name = self._pick("MEAN", "MEAN", "SUM")
        self.add(name, inputs, T(kept, "int16", float(scale)), options.ReducerOptions(True))

    def pool(self) -> None:
        """Add a pool of int8 or int16: of an image, along one axis, or global."""
        batch = self._pick(1, 1, 2)
        size, window = self._pick(
            ((6, 7), (2, 2)),
            ((7, 6), (3, 3)),
            ((5, 9), (4, 5)),
            ((1, 37), (1, 4)),
            ((30, 1), (7, 1)),
            ((5, 7), (5, 7)),
        )
        depth = self._pick(3, 4, 7, 8, 12, 15, 16, 24, 29, 32)
        strides = self._pick((1, 1), (2, 2), (1, 3), window)
        padding = self._pick(0, 1)
        sides = zip(size, window, strides, strict=True)
        result = (batch, *(draws.out_size(*side, 1, padding) for side in sides), depth)
        shape = (batch, *size, depth)
        x = self._pick(self._int8(shape, 0.05), _int16(*shape))
        activation = self._pick(_NONE, _NONE, _RELU, _RELU6)
        table = options.Pool2DOptions(padding, *strides[::-1], *window[::-1], activation)
        self.add(self._pick("MAX_POOL_2D", "AVERAGE_POOL_2D"), [x], replace(x, shape=result), table)

    def matmul(self) -> None:
        rows, columns = self._pick(8, 13, 21), self._pick(5, 8, 12, 19)
        depth = self._pick(5, 8, 9, 16, 23, 32, 41, 64, 257)
        turned, batch = (self._pick(False, False, True), self._pick(False, True)), self._pick(1, 2)
        a = self._int8((batch, depth, rows) if turned[0] else (batch, rows, depth), 0.05)
        sides = (columns, depth) if turned[1] else (depth, columns)
        b = self._int8((self._pick(1, batch), *sides), 0.05)
        result = self._int8((batch, rows, columns), self._scale_for(a.scale * b.scale, 60 * depth))
        self.add("BATCH_MATMUL", [a, b], result, options.BatchMatMulOptions(*turned))

    def mean(self) -> None:
        shape = (self._pick(1, 2), self._pick(9, 17), self._pick(8, 16), self._pick(7, 16, 20, 35))
        axes = self._pick((1, 2), (1, 2), (3,), (3,), (2,), (2, 3), (1,))
        kept = tuple(1 if axis in axes else side for axis, side in enumerate(shape))
        name, terms = self._pick("MEAN", "MEAN", "SUM"), prod(shape) // prod(kept)
        result = self._int8(kept, 0.05 * (terms if name == "SUM" else 1))
        inputs = [self._int8(shape, 0.05), _integers(axes)]
        self.add(name, inputs, result, options.ReducerOptions(True))

    def table(self) -> None:
        shape = (1, int(self._shapes.integers(512, 900)))
        self.add("LOGISTIC", [self._int8(shape, 0.03)], T(shape, "int8", 1 / 256, -128))

    def resize(self) -> None:
        batch, depth = self._pick(1, 1, 2), self._pick(2, 3, 8, 11)
        size = self._pick((12, 24), (13, 29), (8, 32))
        x = self._int8((batch, self._pick(1, 4, 6), self._pick(3, 8, 12, 40), depth), 0.05)
        table = options.ResizeBilinearOptions(*self._pick((0, 0), (1, 0), (0, 1)))
        result = replace(x, shape=(batch, *size, depth))
        self.add("RESIZE_BILINEAR", [x, _integers(size)], result, table)

    def conv_s16(self) -> None:
        size, window = self._pick(((5, 6), (3, 3)), ((1, 21), (1, 5)), ((4, 5), (1, 1)))
        depth, channels = self._pick(1, 3, 6, 8, 16, 21), self._pick(5, 8, 12, 16)
        stride, dilation, padding = self._pick(1, 1, 2), self._pick(1, 1, 2), self._pick(0, 0, 1)
        groups = self._pick(1, 1, 1, 2)
        sides = zip(size, window, strict=True)
        result = [draws.out_size(*side, stride, dilation, padding) for side in sides]
        activation = self._pick(_NONE, _RELU, _RELU6)
        table = options.Conv2DOptions(padding, stride, stride, dilation, dilation, activation)
        weighted = self._weighted((groups * channels, *window, depth), groups * channels)
        inputs = [_int16(1, *size, groups * depth), *weighted]
        self.add("CONV_2D", inputs, _int16(1, *result, groups * channels), table)

    def signal_s16(self) -> None:
        """Add a convolution of int16 with a long window of few channels, along either axis."""
        order = slice(None, None, self._pick(1, -1))
        size = (self._pick(1, 2), self._pick(90, 131))[order]
        window = (1, self._pick(9, 16, 29))[order]
        depth, channels = self._pick(1, 1, 2, 3), self._pick(5, 8)
        stride, dilation, padding = self._pick(1, 1, 2), self._pick(1, 1, 3), self._pick(0, 0, 1)
        sides = zip(size, window, strict=True)
        result = [draws.out_size(*side, stride, dilation, padding) for side in sides]
        table = options.Conv2DOptions(padding, stride, stride, dilation, dilation, _NONE)
        inputs = [_int16(1, *size, depth), *self._weighted((channels, *window, depth), channels)]
        self.add("CONV_2D", inputs, _int16(1, *result, channels), table)

    def dense_s16(self) -> None:
        rows, depth, units = self._pick(1, 3), self._pick(64, 75, 130, 530, 1200), self._pick(8, 11)
        inputs = [_int16(rows, depth), *self._weighted((units, depth), 1)]
        table = options.FullyConnectedOptions(self._pick(_NONE, _RELU), 0, False)
        self.add("FULLY_CONNECTED", inputs, _int16(rows, units), table)

    def transposed_s16(self) -> None:
        depth, channels, window = self._pick(5, 8), self._pick(4, 7), self._pick(2, 3)
        result = _int16(1, 10, 12, channels)
        weights, bias = self._weighted((channels, window, window, depth), channels, "int64")
        inputs = [_integers(result.shape), weights, _int16(1, 5, 6, depth), bias]
        self.add("TRANSPOSE_CONV", inputs, result, options.TransposeConvOptions(0, 2, 2, _NONE))

    def gated_chain(self) -> None:
        """Add layers that can stream along the height, and whose rows are no whole vectors."""
        model, shape = self.model, (1, 46, 7, 20)
        x = model.input(T((1, 48, 9, 3), *networks.KIND))
        x = networks.conv(model, x, networks.weights_of((20, 3, 3, 3)), shape, padding=1)
        gate = networks.conv(model, x, networks.weights_of((20, 1, 1, 20)), shape)
        gate = model.op("LOGISTIC", [gate], T(shape, "int8", 1 / 256, -128))
        x = model.op("MUL", [x, gate], model.tensors[x], options.MulOptions(_NONE))
        inputs, result = [x, model.add(_integers((1, 2)))], T((1, 20), "int8", 0.02)
        model.outputs.append(model.op("MEAN", inputs, result, options.ReducerOptions(False)))

    def prelu_chain(self) -> None:
        """Add a PRELU that can stream along the height, and may overwrite its input."""
        model = self.model
        shape = (1, 46, 7, 20)
        x = model.input(T((1, 48, 9, 3), *networks.KIND))
        x = networks.conv(model, x, networks.weights_of((20, 3, 3, 3)), shape, padding=1)
        slopes = model.add(self._constant(T((1, 1, 20), "int8", 0.003, -100)))
        x = model.op("PRELU", [x, slopes], T(shape, "int8", 0.7 * model.tensors[x].scale, -60))
        model.outputs.append(networks.conv(model, x, networks.weights_of((20, 1, 1, 20)), shape))

    def chain_s16(self) -> None:
        """Add two convolutions of int16 that can stream along the height."""
        model, table = self.model, options.Conv2DOptions(1, 1, 1, 1, 1, _NONE)
        x = model.input(_int16(1, 48, 7, 2))
        for height, depth, channels in ((46, 2, 16), (44, 16, 4)):
            weighted = map(model.add, self._weighted((channels, 3, 1, depth), channels, "int64"))
            x = model.op("CONV_2D", [x, *weighted], _int16(1, height, 7, channels), table)
        model.outputs.append(x)

    def pooled_chain_s16(self) -> None:
        """Add convolutions and pools of int16 whose large tensors can be computed in strips."""
        model = self.model
        table = options.Conv2DOptions(0, 1, 1, 1, 1, _NONE)
        x = model.input(_int16(1, 64, 12, 1))
        for height, width, depth, kind in ((64, 12, 1, "MAX"), (32, 6, 24, "AVERAGE")):
            weighted = map(model.add, self._weighted((24, 3, 3, depth), 24, "int64"))
            x = model.op("CONV_2D", [x, *weighted], _int16(1, height, width, 24), table)
            result = _int16(1, height // 2, width // 2, 24)
            x = model.op(f"{kind}_POOL_2D", [x], result, options.Pool2DOptions(1, 2, 2, 2, 2, 0))
        model.outputs.append(x)

    def add(self, name: str, inputs: list[T], result: T, table: object = None) -> None:
        """Add an operator whose result is an output. Inputs without data are the model's."""
        model = self.model
        numbers = [model.input(x) if x.data is None else model.add(x) for x in inputs]
        model.outputs.append(model.op(name, numbers, result, table))

    def _pick(self, *choices):
        return choices[self._shapes.integers(len(choices))]

    def _int8(self, shape: tuple[int, ...], scale: float) -> T:
        """Return a tensor of about this scale. Powers of two make ties, which show roundings."""
        rng = self._values
        scale = rng.choice([scale * rng.uniform(0.7, 1.4), 2.0 ** round(np.log2(scale))])
        zero = rng.choice([-128, 127, *rng.integers(-50, 50, 6)])
        return T(shape, "int8", float(np.float32(scale)), int(zero))

    def _image(self) -> tuple[int, int, int, int]:
        """Return a shape with few or many pixels, whose channels may fill no whole vectors."""
        return self._pick(
            (1, 9, 11, self._pick(1, 3, 6, 13, 16, 24)),
            (2, 5, 7, self._pick(8, 18, 32, 37)),
            (1, 3, 4, self._pick(48, 128, 135)),
            (1, 24, 16, self._pick(5, 24)),
        )

    def _constant(self, tensor: T) -> T:
        return replace(tensor, data=self._values.integers(-128, 128, tensor.shape).astype(np.int8))

    def _scale_for(self, unit: float, usual: float) -> float:
        return unit * self._values.choice([usual] * 6 + [0.7, 1e5])

    def _weighted(self, shape: tuple[int, ...], scales: int, bias_type: str = "") -> list[T]:
        rng, bias_type = self._values, bias_type or self._pick("int64", "int64", "int64", "int32")
        data = rng.integers(-127, 128, shape).astype(np.int8)
        scale = (2.0 ** rng.uniform(-2, 0.5, scales) / 74 / data[0].size ** 0.5).astype(np.float32)
        if bias_type == "int64" and rng.random() < 0.25:
            scale[-1] /= 1e5  # a dead channel, whose bias needs more than 32 bits
        bias = (rng.uniform(-9000, 9000, shape[0]) / scale).astype(bias_type)
        return [
            T(shape, "int8", list(scale), 0, data),
            T(bias.shape, bias_type, list(scale * _int16().scale), 0, bias),
        ]


def _int16(*shape: int) -> T:
    return T(shape, "int16", 2.0**-12)


def _integers(values: tuple[int, ...]) -> T:
    return T((len(values),), "int32", data=np.array(values, np.int32))


def random_layers(kinds: tuple[str, ...], seed: int, training: int = 0) -> Model:
    """Return a model with a layer for each of the `kinds`."""
    layers = Layers(seed, training)
    for kind in kinds:
        getattr(layers, kind)()
    return layers.model
