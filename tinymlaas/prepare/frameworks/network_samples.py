"""Supplies and plays the inputs on which a converted network is compared with its framework."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import (
    LoadResult,
    ModelTensors,
    load,
    load_as_features,
    take_first_sample,
)
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.conversion import SampleFile, UserSamples

MAX_USER_SAMPLES = 256
"""At most so many samples of each file are compared."""
STATEFUL_CALLS = 64
"""The generated inputs of a model with state, which are given in a row."""
ROUNDING_TOLERANCES = {"float16": 0.02, "bfloat16": 0.1}
"""By how much of an output's range a framework that rounds to these may differ from float32."""
QUANTISED_TOLERANCE = 0.1
"""The same for a quantised model: another order of a sum can change a rounding, which grows."""

# For each call of a model, its input arrays, or its output arrays.
Calls = Sequence[Sequence[Array]]


def read_user_samples(
    samples: UserSamples, inputs: Sequence[TensorSpec], *, in_order: bool
) -> Iterator[Calls]:
    """Yield samples of each file that holds a network's `inputs`: the first if `in_order`.

    Other files are skipped: the job explains what is wrong with them.
    """
    tensors = ModelTensors(inputs, sensor=samples.sensor, any_labels=True)
    for file in samples.files:
        with suppress(UsageError):
            loaded_samples = load_model_inputs(
                file, samples, tensors, MAX_USER_SAMPLES, spread=not in_order
            )
            yield loaded_samples.to_samples().samples


def load_model_inputs(
    file: SampleFile, samples: UserSamples, tensors: ModelTensors, limit: int, *, spread: bool
) -> LoadResult:
    """Read one file of `samples`, and turn a sensor's readings into features or windows.

    Raises:
        UsageError: the file does not suit the model.
    """
    reader = ExcerptReader(Excerpt.whole(file.data))
    if samples.features or (samples.stream and samples.stream.hop):
        return load_as_features(reader, file.name, tensors, samples.features, limit, samples.stream)
    return load(reader, file.name, tensors, limit, spread=spread)


def find_first_sample(samples: UserSamples) -> dict[str, Array]:
    """Return the inputs of one sample by name; only NumPy's files can be read without a model."""
    for file in () if samples.first else samples.files:
        with suppress(Exception):  # any other file
            return take_first_sample(np.load(io.BytesIO(file.data)))
    return dict(samples.first)


def play_calls(
    run: Callable[[Sequence[Array]], Sequence[Array]], calls: Calls, state: Sequence[TensorSpec]
) -> list[list[Array]]:
    """Return the outputs of `calls` in a row, of a model whose last inputs and outputs are `state`.

    The state begins as zeros, as in a module.
    """
    state_values: Sequence[Array] = [np.zeros(spec.shape, spec.dtype.value) for spec in state]
    results = []
    for inputs in calls:
        outputs = run([*inputs, *state_values])
        visible_count = len(outputs) - len(state)
        results.append(list(outputs[:visible_count]))
        state_values = outputs[visible_count:]
    return results


def drop_worst_calls(expected: Calls, actual: Calls) -> tuple[Calls, Calls]:
    """Return the outputs of a framework and a conversion without the tenth that differs most.

    This is for a framework that rounds to 8 or 16 bits: near a tie, that can change a decision.
    """
    errors = np.zeros(len(expected))
    for expected_series, actual_series in zip(
        zip(*expected, strict=True), zip(*actual, strict=True), strict=False
    ):
        reference, other = (
            np.array(series, np.float64).reshape(len(series), -1)
            for series in (expected_series, actual_series)
        )
        if reference.size and reference.shape == other.shape:
            errors = np.maximum(
                errors, np.abs(reference - other).max(axis=1) / (np.ptp(reference) or 1)
            )
    best_calls = np.argsort(errors)[: len(errors) - len(errors) // 10]
    return [expected[index] for index in best_calls], [actual[index] for index in best_calls]
