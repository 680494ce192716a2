"""Seeded TFLite models whose operators multiply by banded matrices, in every form."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.options import (
    AddOptions,
    BatchMatMulOptions,
    Conv2DOptions,
    FullyConnectedOptions,
)
from tests.support.compiler.operators.schema import Model, T

_VALID = 1
_WEIGHT_SCALE = 1 / 127


def draw_banded(rng: np.random.Generator, channels: int, depth: int, width: int) -> np.ndarray:
    """Return a [channel, tap] matrix with bands of up to `width`, and now and then an empty one."""
    matrix = np.zeros((channels, depth), np.float32)
    for channel, row in enumerate(matrix):
        count = min(depth, rng.integers(width + 1))
        start = channel * (depth - count) // max(channels - 1, 1)
        row[start : start + count] = rng.uniform(-1, 1, count)
    return matrix


class BandedModel:
    """A model with an input and an output for each form of product. Its bands are `width` long."""

    def __init__(self, seed: int, dtype: str, width: int) -> None:
        self.rng = np.random.default_rng(seed)
        self.dtype = dtype
        self.width = width
        self.model = Model()
        self.model.outputs += [self._add_dense(), self._add_pointwise(), self._add_window()]
        self.model.outputs += [self._add_matmul(side) for side in (0, 1)]

    def draw_inputs(self) -> list[np.ndarray]:
        shapes = [self.model.tensors[number].shape for number in self.model.inputs]
        if self.dtype == "int8":
            return [self.rng.integers(-128, 128, shape).astype(np.int8) for shape in shapes]
        return [self.rng.normal(size=shape).astype(np.float32) for shape in shapes]

    def _pick(self, *items):
        return items[self.rng.integers(len(items))]

    def _draw_matrix(self, multiple: int = 1) -> np.ndarray:
        depth = multiple * (int(self.rng.integers(12, 20)) * (self.width + 2) // multiple)
        return draw_banded(self.rng, int(self.rng.integers(40, 70)), depth, self.width)

    def _tensor(self, *shape: int, scale: float = 0.05) -> T:
        if self.dtype == "float32":
            return T(shape, "float32")
        return T(shape, "int8", scale, int(self.rng.integers(-30, 30)))

    def _result(self, *shape: int) -> T:
        return self._tensor(*shape, scale=self._pick(0.1, 0.1, 0.02, 0.0005))

    def _add_weights(self, weights: np.ndarray) -> list[int]:
        channels = len(weights)
        bias = self.rng.normal(size=channels) * self._pick(0, 1)
        if self.dtype == "float32":
            arrays = (weights, bias)
            return [self.model.add(T(each.shape, "float32", data=each)) for each in arrays]
        scales = np.float32(_WEIGHT_SCALE) * self.rng.uniform(0.5, 1, self._pick(1, channels))
        scales = scales.astype(np.float32)
        steps = np.floor(weights * 128)
        return [
            self.model.add(T(weights.shape, "int8", list(scales), 0, steps)),
            self.model.add(T((channels,), "int32", list(np.float32(0.05) * scales), 0, bias * 999)),
        ]

    def _add_dense(self) -> int:
        matrix = self._draw_matrix()
        rows = self._pick(1, 1, 3)
        x = self.model.input(self._tensor(rows, matrix.shape[1]))
        result = self._result(rows, len(matrix))
        options = FullyConnectedOptions(self._pick(0, 1, 3))
        return self.model.op("FULLY_CONNECTED", [x, *self._add_weights(matrix)], result, options)

    def _add_pointwise(self) -> int:
        """In float, the addition after it becomes a part of the layer."""
        matrix = self._draw_matrix()
        stride = self._pick(1, 2)
        x = self.model.input(self._tensor(2, stride + 1, 3, matrix.shape[1]))
        result = self._result(2, 2, 2 // stride + 1, len(matrix))
        operands = [x, *self._add_weights(matrix[:, None, None])]
        y = self.model.op("CONV_2D", operands, result, Conv2DOptions(_VALID, stride, stride, 1, 1))
        other = self.model.input(self._tensor(*result.shape))
        return self.model.op("ADD", [y, other], self._tensor(*result.shape), AddOptions(1))

    def _add_window(self) -> int:
        """A window as wide as the image, as for a filter bank over the bins of a spectrogram."""
        rows = self._pick(1, 2)
        matrix = self._draw_matrix(multiple=rows)
        weights = matrix.reshape(len(matrix), rows, -1, 1)
        x = self.model.input(self._tensor(1, rows + 2, weights.shape[2], 1))
        result = self._result(1, 3, 1, len(matrix))
        options = Conv2DOptions(_VALID, 1, 1, 1, 1)
        return self.model.op("CONV_2D", [x, *self._add_weights(weights)], result, options)

    def _add_matmul(self, side: int) -> int:
        """The matrix is operand `side`, and either operand may be stored transposed."""
        matrix = self._draw_matrix()
        channels, depth = matrix.shape
        vectors = self._pick(1, 2, 5)
        adjoint = [self._pick(False, True), self._pick(False, True)]
        depth_first = [adjoint[0], not adjoint[1]]
        matrix = matrix.T if depth_first[side] else matrix
        shape = (depth, vectors) if depth_first[1 - side] else (vectors, depth)
        x = self.model.input(self._tensor(2, *shape))
        if self.dtype == "float32":
            constant = T(matrix.shape, "float32", data=matrix)
        elif self._pick(False, True):  # as the converter stores numbers that are never negative
            constant = T(matrix.shape, "int8", 1 / 255, -128, np.rint(abs(matrix) * 255) - 128)
        else:
            constant = T(matrix.shape, "int8", _WEIGHT_SCALE, 0, np.rint(matrix * 127))
        operands = [x]
        operands.insert(side, self.model.add(constant))
        result = self._result(2, *((vectors, channels) if side else (channels, vectors)))
        return self.model.op("BATCH_MATMUL", operands, result, BatchMatMulOptions(*adjoint))
