"""One model of the sweep: how it is lowered, and which outputs its reference expects."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from tinymlaas.compiler.layers.steps import Program, Value
from tinymlaas.compiler.pipeline import to_decomposed_graph, to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect

Tensors = Sequence[np.ndarray]
INFERENCES = 2
"""Of each module, one after the other."""
_FLOAT_TOLERANCE = 1e-4  # of the largest output


@dataclass(frozen=True, eq=False)
class Example:
    """Inputs for each inference, and the reference's outputs.

    An integer output may be off by `steps`, and a float by `_FLOAT_TOLERANCE`.
    """

    inputs: Sequence[Tensors]
    outputs: Sequence[Tensors]
    steps: int = 0

    def find_difference(self, outputs: Sequence[Tensors]) -> str:
        """Return how a module's `outputs` are wrong; nothing if they are right."""
        for inference, pair in enumerate(zip(outputs, self.outputs, strict=True)):
            for actual, expected in zip(*pair, strict=True):
                distance = abs(actual.astype(float).ravel() - expected.ravel())
                is_float = expected.dtype.kind == "f"
                tolerance = (
                    _FLOAT_TOLERANCE * max(abs(expected).max(), 1) if is_float else self.steps
                )
                if (wrong := np.flatnonzero(~(distance <= tolerance))).size:
                    index = wrong[0]
                    return (
                        f"inference {inference}: {wrong.size} of {distance.size} elements differ; "
                        f"element {index} is {actual.flat[index]}, not {expected.flat[index]}"
                    )
        return ""


class ModelFile:
    """A TFLite or ONNX file, whose reference is TFLM, LiteRT or onnxruntime."""

    def __init__(self, data: bytes, *, positive_inputs: bool = False) -> None:
        self.data = data
        self._inspection = inspect(data, "model")
        self._positive_inputs = positive_inputs

    def lower(self, switches: Switches) -> Program:
        model = self._inspection
        if model.format is ModelFormat.ONNX:
            graph = to_decomposed_graph(model.model, switches)
        else:
            graph = to_graph(model.model, model.format, switches)
        return to_program(graph, switches, model.summary)

    @cached_property
    def example(self) -> Example:
        model = self._inspection
        rng = np.random.default_rng(0)
        reference = open_reference(model.model, model.format, model.summary.dtype)
        inputs = [
            [
                _draw_input(rng, spec, positive=self._positive_inputs)
                for spec in model.summary.inputs
            ]
            for _ in range(INFERENCES)
        ]
        return Example(inputs, [*map(reference.run, inputs)], steps=int(not reference.exact))


@dataclass(frozen=True, eq=False)
class HandMadeProgram:
    """A program with a layer that no model file becomes. `compute` is its reference."""

    program: Program
    compute: Callable[[np.ndarray], np.ndarray]
    """Takes the inputs of all inferences, stacked, and returns their outputs."""

    def lower(self, switches: Switches) -> Program:
        return self.program

    @cached_property
    def example(self) -> Example:
        (number,) = self.program.inputs
        rng = np.random.default_rng(0)
        inputs = np.stack(
            [_draw_input(rng, self.program.values[number]) for _ in range(INFERENCES)]
        )
        return Example(inputs[:, None], np.asarray(self.compute(inputs))[:, None])


Specimen = ModelFile | HandMadeProgram


def _draw_input(
    rng: np.random.Generator, tensor: TensorSpec | Value, *, positive: bool = False
) -> np.ndarray:
    dtype = np.dtype(tensor.dtype.value)
    if dtype.kind == "f":
        return rng.uniform(0.05 if positive else -2, 2, tensor.shape).astype(dtype)
    limits = np.iinfo(dtype)
    return rng.integers(1 if positive else limits.min, limits.max + 1, tensor.shape).astype(dtype)
