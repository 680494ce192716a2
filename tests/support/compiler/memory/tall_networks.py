"""Draws networks with many rows: images or signals, as int8, int16 or float32."""

from __future__ import annotations

from math import prod

import numpy as np

from tests.support.compiler.operators import options as o
from tests.support.compiler.operators.networks import int32
from tests.support.compiler.operators.schema import Model, T

_SAME, _VALID = 0, 1


class Network:
    """A thin input, wide blocks of random kinds, and mostly a small end."""

    def __init__(self, seed: int, dtype: str = "int8") -> None:
        self.rng, self.dtype, self.model = np.random.default_rng(seed), dtype, Model()
        self.signal = seed % 4 == 3
        sides = (
            (1, self.pick(61, 96)) if self.signal else (self.pick(17, 24, 29), self.pick(5, 8, 11))
        )
        x = self.model.input(self.tensor(1, *sides, self.pick(1, 3, 4)))
        x = self.conv(x, self.channels(), self.pick(1, 3, 5), padding=self.pick(_SAME, _VALID))
        blocks = (self.plain, self.residual, self.shortcut, self.inverted, self.pooled, self.gated)
        x = self.causal(x) if self.signal or seed % 5 == 0 else x
        for _ in range(self.pick(2, 3, 4)):
            x = blocks[self.pick(*range(len(blocks)))](x)
        ends = (self.mean, self.average, lambda x: self.conv(x, 2, 1), lambda x: self.conv(x, 1, 3))
        self.model.outputs.append(ends[self.pick(0, 1, 2, 2, 3)](x))

    def samples(self, count: int) -> list[list[np.ndarray]]:
        shape = self.shape(self.model.inputs[0])
        most = {"int8": 127, "int16": 8000, "float32": 1}[self.dtype]
        return [[self.rng.uniform(-most, most, shape).astype(self.dtype)] for _ in range(count)]

    def pick(self, *choices: int) -> int:
        return int(self.rng.choice(choices))

    def channels(self) -> int:
        return self.pick(7, 10, 12, 16, 21)

    def shape(self, x: int) -> tuple[int, ...]:
        return self.model.tensors[x].shape

    def tensor(self, *shape: int) -> T:
        if self.dtype == "int8":
            return T(shape, "int8", self.rng.uniform(0.04, 0.06), self.pick(-60, -7, 0, 20))
        return T(shape, "int16", 0.001) if self.dtype == "int16" else T(shape, "float32")

    def _sides(self, x: int, spans: tuple[int, int], stride: int, padding: int) -> list[int]:
        pairs = zip(self.shape(x)[1:3], spans, strict=True)
        return [-(-(side - (span - 1) * padding) // stride) for side, span in pairs]

    def conv(self, x, channels, size, stride=1, padding=_SAME, dilation=1) -> int:
        """Add a convolution; without `channels` a depthwise one."""
        depth, window = self.shape(x)[3], (1 if self.signal else size, size)
        spans = tuple((side - 1) * dilation + 1 for side in window)
        padding = padding if min(self._sides(x, spans, 1, padding)) > 0 else _SAME
        shape = (channels, *window, depth) if channels else (1, *window, depth)
        count, taps = channels or depth, prod(window) * (depth if channels else 1)
        data, scale = self.rng.integers(-127, 128, shape), 0.012 / taps**0.5
        bias = self.rng.integers(-300, 300, count)
        if self.dtype == "float32":
            constants = (
                T(shape, "float32", data=data * scale),
                T((count,), "float32", data=bias / 1e3),
            )
        else:
            step, wide = self.model.tensors[x].scale * scale, self.dtype == "int16"
            constants = (
                T(shape, "int8", [scale] * count, 0, data, 0 if channels else 3),
                T((count,), "int64" if wide else "int32", [step] * count, 0, bias),
            )
        inputs, first = (x, *map(self.model.add, constants)), (padding, stride, stride)
        result = self.tensor(1, *self._sides(x, spans, stride, padding), count)
        last = (dilation, dilation, self.pick(0, 0, 1))
        if channels:
            return self.model.op("CONV_2D", inputs, result, o.Conv2DOptions(*first, *last))
        options = o.DepthwiseConv2DOptions(*first, 1, *last)
        return self.model.op("DEPTHWISE_CONV_2D", inputs, result, options)

    def add(self, x: int, y: int) -> int:
        return self.model.op("ADD", (x, y), self.tensor(*self.shape(x)), o.AddOptions(0, False))

    def _alike(self, x: int, *shape: int) -> T:
        old = self.model.tensors[x]
        return T(shape, old.dtype, old.scale, old.zero)

    def reshaped(self, x: int, *shape: int) -> int:
        return self.model.op("RESHAPE", (x, int32(self.model, shape)), self._alike(x, *shape))

    def plain(self, x: int) -> int:
        stride, padding = self.pick(1, 2, 3), self.pick(_SAME, _VALID)
        dilation = self.pick(1, 2) if stride == 1 else 1
        return self.conv(x, self.channels(), self.pick(2, 3, 4), stride, padding, dilation)

    def residual(self, x: int) -> int:
        y = self.conv(x, self.channels(), 3, dilation=self.pick(1, 1, 2))
        y = self.reshaped(self.reshaped(y, *self.shape(y)[1:]), *self.shape(y))
        return self.add(x, self.conv(y, self.shape(x)[3], self.pick(1, 3)))

    def causal(self, x: int) -> int:
        """A residual block that pads by itself: before a signal, or on all sides of an image."""
        dilation, (_, height, width, depth) = self.pick(1, 2, 4), self.shape(x)
        rows, columns = (0, 0) if self.signal else (2 * dilation, 0), (2 * dilation, 0)
        y = self.reshaped(x, 1, width, depth) if self.signal else x
        amounts = [(0, 0), *[rows][self.signal :], columns, (0, 0)]
        shape = [n + sum(more) for n, more in zip(self.shape(y), amounts, strict=True)]
        y = self.model.op("PAD", (y, int32(self.model, amounts)), self._alike(x, *shape))
        y = self.reshaped(y, 1, height + sum(rows), width + sum(columns), depth)
        return self.add(x, self.conv(y, depth, 3, padding=_VALID, dilation=dilation))

    def shortcut(self, x: int) -> int:
        channels = self.channels()
        y = self.conv(self.conv(x, channels, 3, 2), channels, 3)
        return self.add(y, self.conv(x, channels, 1, 2))

    def inverted(self, x: int) -> int:
        y = self.conv(x, 3 * self.shape(x)[3], 1)
        y = self.conv(self.conv(y, 0, self.pick(3, 5, 7), self.pick(1, 1, 2)), self.shape(x)[3], 1)
        return self.add(y, x) if self.shape(x) == self.shape(y) else y

    def pooled(self, x: int) -> int:
        size, stride = self.pick(2, 3), self.pick(1, 2)
        window = (1 if self.signal else size, size)
        padding = self.pick(_SAME, _VALID) if min(self._sides(x, window, 1, _VALID)) > 0 else _SAME
        result = self._alike(x, 1, *self._sides(x, window, stride, padding), self.shape(x)[3])
        options = o.Pool2DOptions(padding, stride, stride, *window[::-1], 0)
        return self.model.op(
            ("MAX_POOL_2D", "AVERAGE_POOL_2D")[self.pick(0, 0, 1)], (x,), result, options
        )

    def gated(self, x: int) -> int:
        y, shape = self.conv(x, 0, 3), self.shape(x)
        y = self.model.op("LEAKY_RELU", (y,), self.tensor(*shape), o.LeakyReluOptions(0.2))
        return self.model.op("MUL", (x, y), self.tensor(*shape), o.MulOptions(0))

    def mean(self, x: int) -> int:
        result = self.tensor(1, self.shape(x)[3])
        return self.model.op(
            "MEAN", (x, int32(self.model, [1, 2])), result, o.ReducerOptions(False)
        )

    def average(self, x: int) -> int:
        _, height, width, depth = self.shape(x)
        options = o.Pool2DOptions(_VALID, 1, 1, width, height, 0)
        return self.model.op("AVERAGE_POOL_2D", (x,), self._alike(x, 1, 1, 1, depth), options)


class Branching(Network):
    """Up to two inputs and outputs, and between the blocks what ends a chain of strips."""

    def __init__(self, seed: int) -> None:
        self.rng, self.dtype, self.model = np.random.default_rng(seed), "int8", Model()
        self.signal = False
        shape = (1, self.pick(13, 16, 23), self.pick(5, 8), self.pick(1, 3, 4))
        inputs = [self.model.input(self.tensor(*shape)) for _ in range(1 + seed % 2)]
        made = [self.conv(self.add(*inputs) if seed % 2 else inputs[0], self.channels(), 3)]
        blocks = (self.sliced, self.joined, self.residual, self.inverted)
        for number in self.rng.permutation(len(blocks)):
            made.append(blocks[number](made[-1]))
        early = made[self.pick(0, 1, 2, 3)]
        self.model.outputs += [made[-1], early if seed % 3 else self.conv(early, 2, 3)]

    def samples(self, count: int) -> list[list[np.ndarray]]:
        return [[Network.samples(self, 1)[0][0] for _ in self.model.inputs] for _ in range(count)]

    def narrowed(self, x: int) -> int:
        return self.conv(self.conv(x, 40, 1), 5, 3)

    def joined(self, x: int) -> int:
        """Its parts may be computed at their place, which a last whole strip must not overrun."""
        parts, (_, height, width, _) = (self.narrowed(x), self.narrowed(x)), self.shape(x)
        self.model.tensors[parts[1]] = self.model.tensors[parts[0]]
        result = self._alike(parts[0], 1, 2 * height, width, 5)
        return self.model.op("CONCATENATION", parts, result, o.ConcatenationOptions(1, 0))

    def sliced(self, x: int) -> int:
        top, (_, height, *rest) = self.pick(0, 1, 4), self.shape(x)
        shape = (1, height - top - 1, *rest)
        inputs = (x, int32(self.model, [0, top, 0, 0]), int32(self.model, shape))
        return self.narrowed(self.model.op("SLICE", inputs, self._alike(x, *shape)))
