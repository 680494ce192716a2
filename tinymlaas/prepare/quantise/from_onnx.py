"""Reads float ONNX models."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Graph
from tinymlaas.models.graph.from_onnx.reading import translate
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.prepare.quantise.source_model import read_float_model


class FloatOnnxModel:
    """A float ONNX model, run by onnxruntime."""

    remarks: tuple[str, ...] = ()

    def __init__(self, data: bytes, name: str, shapes: Shapes, scratch: Path) -> None:
        """Validate the float ONNX file `data`, and load it into onnxruntime.

        Raises:
            Rejection: see `read_float_model`.
        """
        # The attributes are those of `FloatModel`: the file with static shapes, its inputs and
        # outputs (`boundary`), and the name of the runtime (`reference`).
        self.file, self.boundary = read_float_model(data, name, shapes)
        self._float = OnnxReference(self.file)
        self.reference = self._float.name

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the float ONNX model on one sample, and return its outputs."""
        return self._float.run(inputs)

    def graph(self) -> Graph:
        """Translate the ONNX model into a float graph of TFLite operators."""
        return translate(self.file)
