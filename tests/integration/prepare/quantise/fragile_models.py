"""Small float models that plain int8 damages, each in another way, with generators of samples."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from onnx import helper

from tests.integration.prepare.quantise.onnx_chains import chain, step
from tests.support.quantise.models import onnx_model

node = helper.make_node
MEAN, SPREAD = np.float32([21, 45, 101325]), np.float32([2, 8, 100])
UNITS = np.float32([2000, 1, 0.05])


class Fragile(NamedTuple):
    """A model, and what makes its samples from normally distributed numbers of the same shape."""

    model: bytes
    shape: tuple[int, ...]
    scaled: Callable[[np.ndarray], np.ndarray] = np.asarray

    def samples(self, count: int, seed: int = 0) -> np.ndarray:
        noise = np.random.default_rng(seed).standard_normal((count, *self.shape))
        return self.scaled(noise).astype(np.float32)


def weights(*shape, inputs=None):
    values = np.random.default_rng(shape).standard_normal(shape)
    return (values / np.sqrt(inputs or np.prod(shape[1:]))).astype(np.float32)


def dense(inputs, outputs, gain=1):
    return step("MatMul", gain * weights(inputs, outputs, inputs=inputs))


def chained(shape, result, *steps, scaled=np.asarray):
    _, nodes, constants = chain(shape, *steps)
    model = onnx_model(nodes, [("x", shape)], [(nodes[-1].output[0], result)], **constants)
    return Fragile(model, shape, scaled)


def detector() -> Fragile:
    """Joins centres and sizes in pixels with two scores for each of 36 cells, as YOLO does."""
    nodes = [
        node("Conv", ["x", "stem"], ["a"], strides=[2, 2], pads=[1] * 4),
        node("Relu", ["a"], ["b"]),
        node("Conv", ["b", "body"], ["c"], strides=[2, 2], pads=[1] * 4),
        node("Relu", ["c"], ["d"]),
        node("Conv", ["d", "head"], ["e"]),
        node("Sigmoid", ["e"], ["f"]),
        node("Reshape", ["f", "cells"], ["g"]),
        node("Split", ["g", "parts"], ["shares", "scores"], axis=1),
        node("Mul", ["shares", "pixels"], ["moves"]),
        node("Add", ["moves", "anchors"], ["boxes"]),
        node("Concat", ["boxes", "scores"], ["found"], axis=1),
    ]
    constants = {
        "stem": weights(8, 3, 3, 3),
        "body": weights(16, 8, 3, 3),
        "head": 3 * weights(6, 16, 1, 1),
        "cells": np.array([1, 6, 36]),
        "parts": np.array([4, 2]),
        "pixels": np.float32(100),
        # Each box has its centre in its own cell, and is one to two cells wide.
        "anchors": np.float32(100 * np.r_[np.indices((6, 6)), np.ones((2, 6, 6))]).reshape(
            1, 4, 36
        ),
    }
    shape = (1, 3, 24, 24)
    return Fragile(onnx_model(nodes, [("x", shape)], [("found", (1, 6, 36))], **constants), shape)


def in_units(noise):
    return MEAN + SPREAD * noise


STANDARDISE = step("Sub", MEAN), step("Div", SPREAD)


def weather() -> Fragile:
    """Takes temperature, humidity and pressure in their own units."""
    steps = dense(3, 32), step("Relu"), dense(32, 32), step("Relu"), dense(32, 1)
    return chained((1, 3), (1, 1), *STANDARDISE, *steps, scaled=in_units)


def weather_window() -> Fragile:
    """Convolves 16 such readings over time."""
    steps = step("Transpose", perm=[0, 2, 1]), step("Conv", weights(8, 3, 3)), step("Relu")
    head = step("Conv", weights(8, 8, 3)), step("Relu"), step("Flatten"), dense(96, 1)
    return chained((1, 16, 3), (1, 1), *STANDARDISE, *steps, *head, scaled=in_units)


def three_units(inputs: int = 12, depth: int = 1) -> Fragile:
    """Predicts three quantities whose sizes differ 40,000-fold."""
    turn = np.linalg.qr(weights(32, 32))[0].astype(np.float32)
    hidden = [step("MatMul", turn), step("LeakyRelu", alpha=0.95)] * (depth - 1)
    steps = dense(inputs, 32), step("Relu"), *hidden, dense(32, 3, UNITS)
    return chained((1, inputs), (1, 3), *steps)


def spectrum() -> Fragile:
    """Takes the logarithm of the magnitudes of a loud hum with a faint signal in it."""
    angles = 2 * np.pi * np.outer(np.arange(32), np.arange(1, 9)) / 32
    waves = np.stack([np.cos(angles), np.sin(angles)], axis=2).reshape(32, 16).astype(np.float32)
    steps = (
        *(step("MatMul", waves), step("Pow", np.float32(2)), step("Reshape", [1, 8, 2])),
        *(step("ReduceSum", [2], keepdims=0), step("Sqrt"), step("Add", np.float32(0.01))),
        *(step("Log"), dense(8, 32), step("Relu"), dense(32, 1)),
    )
    return chained((1, 32), (1, 1), *steps, scaled=lambda x: 0.02 * x + np.sin(angles[:, 0]))


def with_state() -> bytes:
    """Has a state that int8 can read, but whose three new values it cannot write."""
    nodes = [
        node("MatMul", ["x", "first"], ["a"]),
        node("Relu", ["a"], ["b"]),
        node("MatMul", ["b", "second"], ["c"]),
        node("Mul", ["h_in", "half"], ["d"]),
        node("Add", ["c", "d"], ["e"]),
        node("Mul", ["e", "units"], ["h_out"]),
        node("Mul", ["e", "half"], ["y"]),
    ]
    constants = {"first": weights(8, 32, inputs=8), "second": weights(32, 3, inputs=32)}
    constants |= {"half": np.float32(0.5), "units": UNITS / 4000}
    ends = [("x", (1, 8)), ("h_in", (1, 3))], [("y", (1, 3)), ("h_out", (1, 3))]
    return onnx_model(nodes, *ends, **constants)


def recurrent() -> Fragile:
    """Runs an LSTM on readings in their own units, and predicts values in others."""
    lstm = step("LSTM", weights(1, 32, 3, inputs=3), weights(1, 32, 8, inputs=8), hidden_size=8)
    steps = lstm, step("Reshape", [1, 48]), dense(48, 3, UNITS)
    return chained((6, 1, 3), (1, 3), *STANDARDISE, *steps, scaled=in_units)
