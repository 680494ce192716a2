"""Reads float TFLite models."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.graph import Graph, from_tflite, to_tflite
from tinymlaas.graph.dequantise import to_float
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.quantise.source_model import read_float_model

_HYBRID = "{} weight tensors were already int8: the float results include their rounding"


class TfliteModel:
    """A float TFLite file, run by LiteRT's reference kernels."""

    def __init__(
        self, data: bytes, name: str, shapes: Shapes, scratch: Path, *, needs_graph: bool = True
    ) -> None:
        """Validate the float TFLite file `data`, dequantise any int8 weights, and load it into
        LiteRT.

        Unless it `needs_graph`, the model may have branches, or state in variables. Successive
        calls of `run` then continue each other.

        Raises:
            Rejection: see `read_float_model` and `to_float`.
        """
        model, self.boundary = read_float_model(data, name, shapes)
        self._graph = from_tflite.read(model)
        try:
            self._graph, hybrids = to_float(self._graph)
        except UnsupportedModel:
            if needs_graph:
                raise
            hybrids = 0
        self.remarks: tuple[str, ...] = (_HYBRID.format(hybrids),) if hybrids else ()
        names = [spec.name for spec in (*self.boundary.inputs, *self.boundary.outputs)]
        self.file = to_tflite.write(self._graph, names) if hybrids else model
        self._float = TfliteReference(self.file)
        self.reference = self._float.name

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the float TFLite model on one sample, and return its outputs."""
        return self._float.run(inputs)

    def graph(self) -> Graph:
        """Return the TFLite model as a float graph, with any int8 weights dequantised."""
        return self._graph
