"""Converts Keras models and TensorFlow SavedModels to float TFLite, for the rest of
the pipeline.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import numpy as np

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.models.heads import find_head
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.frameworks.conversion import UserSamples
from tinymlaas.frameworks.from_keras import KerasModel
from tinymlaas.frameworks.from_saved_model import SavedModel, is_saved_model
from tinymlaas.frameworks.network_samples import (
    STATEFUL_CALLS,
    Calls,
    drop_worst_calls,
    play_calls,
    read_user_samples,
)
from tinymlaas.graph import Graph, from_tflite
from tinymlaas.graph.dequantise import to_float
from tinymlaas.graph.expand_recurrent import fused_lstm_to_loop
from tinymlaas.models.arrays import Array
from tinymlaas.models.export_mark import add_mark, find_mark
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.state_pairs import find_declared_pairs
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.models.summary import InspectedModel, inspect
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.quantise.source_model import NEAR, ModelInterface, reject_different_outputs

_CALLS = 8
_Model = KerasModel | SavedModel


def _load_model(data: bytes, name: str, shapes: Shapes, scratch: Path) -> _Model:
    return (SavedModel if is_saved_model(data) else KerasModel)(data, name, shapes, scratch)


def convert_and_inspect(
    data: bytes, name: str, shapes: Shapes, signature: str | None
) -> InspectedModel:
    """Convert a Keras or TensorFlow model to TFLite and inspect it; runs in the sandbox.

    Modules are verified against the converted model, so that is compared with the original here.

    Raises:
        Rejection: the model cannot be read or converted, or then computes other numbers.
    """
    if signature is not None:
        raise UsageError(f"--signature {signature}: only TFLite models have signatures")
    model = _load_model(data, name, shapes, Path.cwd())
    found, inputs = _convert_and_compare(model, name)
    data = add_mark(found.model, model.reference, inputs)
    summary = found.summary.model_copy(update={"digest": sha256(data)})
    notes = (f"converted to TFLite, and compared with {model.reference}", *model.boundary.notes)
    return replace(found, model=data, summary=summary, notes=(*notes, *found.notes))


def compare_on_samples(data: bytes, samples: UserSamples) -> int:
    """Compare a model with its conversion on the user's `samples`; runs in the sandbox.

    Returns on how many.

    Raises:
        UnsupportedModel: the two differ.
    """
    model = _load_model(data, "model", samples.shapes, Path.cwd())
    found = _convert(model, "model")
    import tensorflow as tf

    inputs, state = _split_inputs(model.boundary)
    try:
        files = read_user_samples(samples, inputs, in_order=bool(state))
        return sum(_compare(model, found.model, calls) for calls in files)
    except UnsupportedModel as error:
        raise UnsupportedModel(f"on your samples: {error}") from None
    except tf.errors.InvalidArgumentError:  # an index beyond a table
        return 0


def _convert(model: _Model, name: str) -> InspectedModel:
    """Convert a model to TFLite, with its recurrent layers as loops where that is possible."""
    with suppress(UnsupportedModel):
        return inspect(model.to_tflite(unrolled=False), name)
    return inspect(model.to_tflite(unrolled=True), name)


def _convert_and_compare(model: _Model, name: str) -> tuple[InspectedModel, int]:
    """Convert a model, and compare it on generated inputs; also return on how many."""
    found = _convert(model, name)
    inputs, state = _split_inputs(model.boundary)
    calls = _generate_inputs(inputs, STATEFUL_CALLS if state else _CALLS)
    return found, _compare(model, found.model, calls)


def _split_inputs(boundary: ModelInterface) -> tuple[Sequence[TensorSpec], Sequence[TensorSpec]]:
    """Return a model's inputs that are not state, and those that are."""
    count = len(boundary.inputs) - len(find_declared_pairs(boundary.inputs, boundary.outputs))
    return boundary.inputs[:count], boundary.inputs[count:]


def _generate_inputs(specs: Sequence[TensorSpec], count: int) -> Calls:
    """Return random inputs: from 0 to 1, with both signs, and with zeros as masked steps are."""
    generator = np.random.Generator(np.random.Philox(0))

    def draw(spec: TensorSpec, number: int) -> Array:
        values = generator.random(spec.shape)
        if spec.dtype is not DType.FLOAT32:
            values = values.round() * (number > 0)  # any table has the indices 0 and 1
        elif number % 4 == 1:
            values = 2 * values - 1
        elif number % 4 == 3 and values.ndim > 1:
            values[:, values.shape[1] // 2 :] = 0
        return np.asarray(values, spec.dtype.value)

    return [[draw(spec, number) for spec in specs] for number in range(count)]


def _compare(model: _Model, converted: bytes, calls: Calls) -> int:
    """Compare the `converted` model with its framework on `calls` in a row; return on how many.

    Calls for which the framework gives NaN or infinity, as for a negative root, do not count.

    Raises:
        UnsupportedModel: they differ.
    """
    reference = TfliteReference(converted)

    def run(inputs: Sequence[Array]) -> list[Array]:
        reference.reset()  # TFLite's fused LSTM keeps state even if Keras's does not
        return reference.run(inputs)

    played = play_calls(run, calls, _split_inputs(model.boundary)[1])
    results = list(zip(model.predict(calls), played, strict=True))
    finite = [each for each in results if all(np.isfinite(y).all() for y in each[0])]
    wanted: Calls = [each[0] for each in finite or results]
    got: Calls = [each[1] for each in finite or results]
    if model.tolerance > NEAR:
        wanted, got = drop_worst_calls(wanted, got)
    ours, theirs = ([*map(np.stack, zip(*each, strict=True))] for each in (got, wanted))
    reject_different_outputs(ours, theirs, model.reference, (), model.tolerance)
    return len(finite)


class ConvertedModel:
    """A Keras or TensorFlow model to quantise, whose float reference is that framework itself."""

    remarks: tuple[str, ...] = ()

    def __init__(self, data: bytes, name: str, shapes: Shapes, scratch: Path) -> None:
        """Load the Keras or SavedModel file `data`; `scratch` is a folder to unpack it in.

        Raises:
            Rejection: see `KerasModel` and `SavedModel`.
        """
        self._name, self._model = name, _load_model(data, name, shapes, scratch)
        self.reference = self._model.reference
        self._converted, inputs = _convert_and_compare(self._model, name)
        mark = find_mark(add_mark(self._converted.model, self.reference, inputs))
        head = find_head(self._converted.summary)
        self.boundary = replace(self._model.boundary, export_mark=mark, head=head)

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the model in Keras or TensorFlow on one sample, and return its float outputs."""
        return self._model.run(inputs)

    def graph(self) -> Graph:
        """Convert the Keras or TensorFlow model into a float graph of TFLite operators."""
        with suppress(UnsupportedModel):  # as for a loop that has no integer form
            graph = from_tflite.read(self._converted.model)
            return to_float(graph.apply_rule(fused_lstm_to_loop))[0]
        data = inspect(self._model.to_tflite(unrolled=True), self._name).model
        if len(read_tflite(data).graphs) > 1:
            raise UnsupportedModel(
                f"{self._name}: loops and branches have no integer form; give the .keras file, or "
                "save recurrent layers with unroll=True"
            )
        return to_float(from_tflite.read(data))[0]
