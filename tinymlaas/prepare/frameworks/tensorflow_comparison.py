"""Converts a Keras or TensorFlow model to TFLite, and compares the result with it.

A "frozen" function is the traced model with its variables as constants. A model's `boundary`
describes its inputs and outputs. A tolerance is a share of an output's range, and `NEAR` is the one
for a model that computes in float32.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Protocol

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.state_pairs import find_declared_pairs
from tinymlaas.models.summary import InspectedModel, inspect
from tinymlaas.prepare.frameworks import network_probes
from tinymlaas.prepare.frameworks.conversion import UserSamples
from tinymlaas.prepare.frameworks.network_probes import InputRange, are_finite
from tinymlaas.prepare.frameworks.network_samples import (
    QUANTISED_TOLERANCE,
    STATEFUL_CALLS,
    Calls,
    drop_worst_calls,
    play_calls,
    read_user_samples,
)
from tinymlaas.prepare.frameworks.tensorflow_converter import is_quantisation_aware
from tinymlaas.prepare.frameworks.tensorflow_gradients import cut_after_scaling, differentiate
from tinymlaas.prepare.quantise.source_model import NEAR, ModelInterface, reject_different_outputs

_GENERATED_CALLS = 8
_SENSOR_DTYPES = (DType.UINT8, DType.INT8, DType.INT16)  # wider integers are indices of tables


class TensorFlowModel(Protocol):
    """A model that TensorFlow runs; `reference` names its framework and the version."""

    boundary: ModelInterface
    reference: str
    tolerance: float

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Return the float outputs of one sample; state is among the inputs and outputs."""

    def predict(self, calls: Calls) -> list[list[Array]]:
        """Run the original model on `calls` in sequence, and return each call's outputs."""

    def to_tflite(self, *, unrolled: bool) -> tuple[bytes, Any]:
        """Return the model as a TFLite file, and as a frozen function."""


class ComparedConversion:
    """Converts a Keras or TensorFlow model to TFLite, and can check that both compute the same.

    `inspected` is the TFLite model, and `frozen` the TensorFlow function that it was made from.
    """

    def __init__(self, model: TensorFlowModel, name: str, *, unrolled: bool = False) -> None:
        """Convert a model, with its recurrent layers as loops if possible and not `unrolled`.

        Raises:
            Rejection: it cannot be converted.
        """
        self._model = model
        try:
            self.inspected, self.frozen = _convert(model, name, unrolled=unrolled)
        except UnsupportedModel:
            self.inspected, self.frozen = _convert(model, name, unrolled=True)
        self._is_quantisation_aware = is_quantisation_aware(self.frozen)
        self._tolerance = QUANTISED_TOLERANCE if self._is_quantisation_aware else model.tolerance
        self._inputs, self._state = split_inputs(model.boundary)

    def compare_on_generated(self) -> tuple[int, tuple[str, ...]]:
        """Compare model and conversion on generated inputs.

        Returns the number of inputs, and a note if their outputs could hide a fault.

        Raises:
            UnsupportedModel: the two differ.
        """
        import tensorflow as tf

        calls = generate_inputs(self._model, self.frozen)
        outputs = self._model.predict(calls)
        # Inputs near a class boundary magnify rounding, so quantised models are not tested on them.
        if self._tolerance <= NEAR and not self._state:
            finite = [pair for pair in zip(calls, outputs, strict=True) if are_finite(pair[1])]
            starts = [x for x, _ in finite]
            results = [y for _, y in finite]
            function = differentiate(tf, self.frozen)
            calls = [*calls, *(finite and network_probes.search_classes(function, starts, results))]
        compared = self._compare(calls)
        framework = self._model.reference.split()[0]
        return len(compared), network_probes.describe_weakness(compared, framework)

    def compare_on_samples(self, samples: UserSamples) -> int:
        """Compare model and conversion on the user's `samples`; return how many were compared.

        Raises:
            UnsupportedModel: the two differ.
        """
        import tensorflow as tf

        try:
            files = read_user_samples(samples, self._inputs, in_order=bool(self._state))
            return sum(len(self._compare(calls)) for calls in files)
        except UnsupportedModel as error:
            raise UnsupportedModel(f"on your samples: {error}") from None
        except tf.errors.InvalidArgumentError:  # an index beyond a table
            return 0

    def _compare(self, calls: Calls) -> Calls:
        """Run both on `calls`, and return the framework's finite outputs. Raises if they differ."""
        reference = TfliteReference(self.inspected.model)

        def run(inputs: Sequence[Array]) -> list[Array]:
            reference.reset()  # TFLite's fused LSTM keeps state even if Keras's does not
            return reference.run(inputs)

        expected = self._model.predict(calls)
        actual = play_calls(run, calls, self._state)
        return compare_outputs(expected, actual, self._model.reference, self._tolerance)


def _convert(model: TensorFlowModel, name: str, *, unrolled: bool) -> tuple[InspectedModel, Any]:
    data, frozen = model.to_tflite(unrolled=unrolled)
    return inspect(data, name), frozen


def compare_outputs(expected: Calls, actual: Calls, framework: str, tolerance: float) -> Calls:
    """Check a conversion's outputs (`actual`) against the framework's (`expected`).

    Returns the framework's finite outputs. Calls for which it gives NaN or infinity, as for the
    root of a negative number, are skipped.

    Raises:
        UnsupportedModel: they differ.
    """
    finite = [pair for pair in zip(expected, actual, strict=True) if are_finite(pair[0])]
    if finite:
        expected = [pair[0] for pair in finite]
        actual = [pair[1] for pair in finite]
    if tolerance > NEAR:
        expected, actual = drop_worst_calls(expected, actual)
    actual_arrays, expected_arrays = (
        [*map(np.stack, zip(*calls, strict=True))] for calls in (actual, expected)
    )
    reject_different_outputs(actual_arrays, expected_arrays, framework, (), tolerance)
    return [pair[0] for pair in finite]


def split_inputs(boundary: ModelInterface) -> tuple[Sequence[TensorSpec], Sequence[TensorSpec]]:
    """Return a model's inputs that are not state, and those that are."""
    count = len(boundary.inputs) - len(find_declared_pairs(boundary.inputs, boundary.outputs))
    return boundary.inputs[:count], boundary.inputs[count:]


def generate_inputs(model: TensorFlowModel, frozen: Any = None) -> Calls:
    """Return random inputs: some from 0 to 1, some signed, and some padded with zeros.

    If the `frozen` model normalises an input, these ranges apply after the normalisation.
    """
    specs, state = split_inputs(model.boundary)
    ranges = _find_ranges(model.boundary.inputs, frozen)
    generator = np.random.Generator(np.random.Philox(0))

    def draw(spec: TensorSpec, learnt: InputRange | None, number: int) -> Array:
        """Draw one input for the call `number`; `learnt` is the range that the model normalises."""
        values = generator.random(spec.shape)
        if spec.dtype in _SENSOR_DTYPES and _is_cast_to_float(frozen, specs.index(spec)):
            limits = np.iinfo(spec.dtype.value)
            values = limits.min + values * (limits.max - limits.min)
        elif spec.dtype is not DType.FLOAT32:
            values = values.round() * (number > 0)  # any table has the indices 0 and 1
        # Float inputs take turns: 0 to 1, signed, two spreads wide, and with a zeroed second half.
        elif number % 4 == 1:
            values = 2 * values - 1
        elif number % 4 == 2 and learnt:
            values = 4 * values - 2
        elif number % 4 == 3 and values.ndim > 1:
            values[:, values.shape[1] // 2 :] = 0
        return np.asarray(learnt.denormalise(values) if learnt else values, spec.dtype.value)

    return [
        [draw(spec, learnt, number) for spec, learnt in zip(specs, ranges, strict=False)]
        for number in range(STATEFUL_CALLS if state else _GENERATED_CALLS)
    ]


def _find_ranges(specs: Sequence[TensorSpec], frozen: Any) -> Sequence[InputRange | None]:
    import tensorflow as tf

    front: Callable[..., Sequence[Any]] | None = None
    with suppress(Exception):  # without the ranges the comparison is only weaker
        front = frozen and cut_after_scaling(frozen)
    if front is None:
        return [None] * len(specs)
    zeros = [np.zeros(spec.shape, spec.dtype.value) for spec in specs]
    return network_probes.find_learnt_ranges(differentiate(tf, front), zeros)


def _is_cast_to_float(frozen: Any, index: int) -> bool:
    """Return whether the integer input at `index` is used as numbers, and not as indices."""
    readers = frozen.inputs[index].consumers() if frozen else ()
    is_gathered = frozen and any("Gather" in op.type for op in frozen.graph.get_operations())
    return not is_gathered and any(reader.outputs[0].dtype.is_floating for reader in readers)
