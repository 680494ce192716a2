"""Reads float TFLite models."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.graph import Graph, from_tflite, to_tflite
from tinymlaas.graph.dequantise import to_float
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.quantise.source_model import RunWithVariables, read_float_model

_HYBRID = "{} weight tensors were already int8: the float results include their rounding"


class FloatTfliteModel:
    """A float TFLite file, run by LiteRT's reference kernels."""

    def __init__(
        self, data: bytes, name: str, shapes: Shapes, scratch: Path, *, needs_graph: bool = True
    ) -> None:
        """Validate the float TFLite file `data`, dequantise any int8 weights, and load it into
        LiteRT.

        With `needs_graph` false, the file stays as it is, and may have branches or variables.

        Raises:
            Rejection: see `read_float_model` and `to_float`.
        """
        model, self.boundary = read_float_model(data, name, shapes)
        self._graph = from_tflite.read(model)
        hybrids = 0
        if needs_graph:
            self._graph, hybrids = to_float(self._graph)
        self.remarks: tuple[str, ...] = (_HYBRID.format(hybrids),) if hybrids else ()
        names = [spec.name for spec in (*self.boundary.inputs, *self.boundary.outputs)]
        self.file = to_tflite.write(self._graph, names) if hybrids else model
        runtime = TfliteReference(self.file)
        self.reference = runtime.name
        self.run = RunWithVariables(runtime) if self.boundary.has_variables else runtime.run

    def graph(self) -> Graph:
        """Return the TFLite model as a float graph, with any int8 weights dequantised."""
        return self._graph
