"""Converts Keras models and TensorFlow SavedModels to float TFLite, for the rest of
the pipeline.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.models.heads import find_head
from tinymlaas.models.arrays import Array
from tinymlaas.models.export_mark import add_mark, find_mark
from tinymlaas.models.graph import Graph, from_tflite
from tinymlaas.models.graph.dequantise import to_float
from tinymlaas.models.graph.detector_facts import GraphReader
from tinymlaas.models.graph.expand_recurrent import fused_lstm_to_loop
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.models.summary import InspectedModel, inspect
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.prepare.frameworks.conversion import UserSamples
from tinymlaas.prepare.frameworks.from_keras import load_keras_file
from tinymlaas.prepare.frameworks.from_saved_model import SavedModel, is_saved_model
from tinymlaas.prepare.frameworks.tensorflow_comparison import ComparedConversion, TensorFlowModel
from tinymlaas.prepare.quantise.source_model import is_quantised


def _load_model(data: bytes, name: str, shapes: Shapes, scratch: Path) -> TensorFlowModel:
    return (SavedModel if is_saved_model(data) else load_keras_file)(data, name, shapes, scratch)


def convert_and_inspect(
    data: bytes, name: str, shapes: Shapes, signature: str | None
) -> InspectedModel:
    """Convert a Keras or TensorFlow model to TFLite and inspect it; runs in the sandbox.

    Modules are verified against the converted model, so that is compared with the original here.

    Raises:
        Rejection: the model cannot be read or converted, or then computes other numbers.
    """
    if signature is not None:
        raise UsageError(
            f"--signature {signature}: only TFLite models have signatures. Leave the option out"
        )
    model = _load_model(data, name, shapes, Path.cwd())
    conversion = ComparedConversion(model, name)
    inspection = conversion.inspected
    # `weakness` has a note if the inputs could hide a fault. The mark records the comparison.
    (compared_count, weakness) = conversion.compare_on_generated()
    data = add_mark(inspection.model, model.reference, compared_count)
    summary = inspection.summary.model_copy(update={"digest": sha256(data)})
    notes = (f"converted to TFLite, and compared with {model.reference}", *model.boundary.notes)
    return replace(
        inspection, model=data, summary=summary, notes=(*notes, *weakness, *inspection.notes)
    )


def compare_on_samples(data: bytes, samples: UserSamples) -> int:
    """Convert the Keras or SavedModel file `data` to TFLite, and compare the two on `samples`.

    Returns the number of samples that were compared. It runs in the sandbox.

    Raises:
        UnsupportedModel: the two differ.
    """
    model = _load_model(data, "model", samples.shapes, Path.cwd())
    return ComparedConversion(model, "model").compare_on_samples(samples)


class ConvertedModel:
    """A Keras or TensorFlow model to quantise, whose float reference is that framework itself."""

    remarks: tuple[str, ...] = ()

    def __init__(self, data: bytes, name: str, shapes: Shapes, scratch: Path) -> None:
        """Load the Keras or SavedModel file `data`, convert it to TFLite, and compare the two.

        `scratch` is a folder to unpack it in. A model that is already quantised is refused.

        Raises:
            Rejection: see `FloatKerasModel` and `SavedModel`.
        """
        self._name = name
        self._model = _load_model(data, name, shapes, scratch)
        self.reference = self._model.reference
        conversion = ComparedConversion(self._model, name)
        self._converted = conversion.inspected
        (compared_count, _) = conversion.compare_on_generated()
        if is_quantised(self._converted.summary):
            raise UsageError(
                f"{name}: is already quantised by its training: leave out --calibration"
            )
        mark = find_mark(add_mark(self._converted.model, self.reference, compared_count))
        self.file = self._converted.model
        head = find_head(self._converted.summary)
        graph_reader = GraphReader(self._converted.summary, self.file)
        self.boundary = replace(
            self._model.boundary, export_mark=mark, head=head, graph_reader=graph_reader
        )

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the model in Keras or TensorFlow on one sample, and return its float outputs."""
        return self._model.run(inputs)

    def graph(self) -> Graph:
        """Convert the Keras or TensorFlow model into a float graph of TFLite operators.

        Loops that have no integer form are unrolled. Raises UnsupportedModel if one remains.
        """
        with suppress(UnsupportedModel):  # as for a loop that has no integer form
            graph = from_tflite.read(self._converted.model)
            return to_float(graph.apply_rule(fused_lstm_to_loop))[0]
        data = inspect(self._model.to_tflite(unrolled=True)[0], self._name).model
        # Each loop or branch has a subgraph of its own.
        if len(read_tflite(data).graphs) > 1:
            raise UnsupportedModel(
                f"{self._name}: loops and branches have no integer form; give the .keras file, or "
                "save recurrent layers with unroll=True"
            )
        return to_float(from_tflite.read(data))[0]
