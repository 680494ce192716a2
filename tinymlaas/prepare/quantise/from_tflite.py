"""Reads float TFLite models."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.models.graph import Graph, from_tflite, to_tflite
from tinymlaas.models.graph.dequantise import to_float
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.prepare.quantise.source_model import RunWithVariables, read_float_model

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
        # The attributes are those of `FloatModel`: the inputs and outputs (`boundary`), the file
        # with static shapes, and the name of the runtime (`reference`).
        model, self.boundary = read_float_model(data, name, shapes)
        self._graph = from_tflite.read(model)
        int8_tensor_count = 0
        if needs_graph:
            self._graph, int8_tensor_count = to_float(self._graph)
        self.remarks: tuple[str, ...] = (
            (_HYBRID.format(int8_tensor_count),) if int8_tensor_count else ()
        )
        names = [spec.name for spec in (*self.boundary.inputs, *self.boundary.outputs)]
        self.file = to_tflite.write(self._graph, names) if int8_tensor_count else model
        runtime = TfliteReference(self.file)
        self.reference = runtime.name
        self.run = RunWithVariables(runtime) if self.boundary.has_variables else runtime.run

    def graph(self) -> Graph:
        """Return the TFLite model as a float graph, with any int8 weights dequantised."""
        return self._graph
