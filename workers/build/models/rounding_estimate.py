"""Rounds the weights of a model that has no samples, and compares the result with the float model.

The inputs for that are generated, in the units and around the offsets that the model suggests.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection, UnsupportedModel
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.module.golden_vectors import stack
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.jobs import find_input_hints
from tinymlaas.module.verify.reference.random_inputs import InputGenerator, Sample
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.prepare.quantise.int8_weights import RoundedModel, round_weights
from tinymlaas.prepare.quantise.source_model import ModelInterface
from tinymlaas.prepare.quantise.typical_inputs import InputRange, infer_input_ranges

# Errors are shares of the answers' deviation; int8 weights usually cost 1 to 3%.
_MAX_ERROR_OF_ALL_INT8 = 0.05  # a smaller one is not worth the flash of a layer in float
_MAX_HARMLESS_ERROR = 0.07  # above it, the user is warned
# Correcting at the inputs' means must cut the error to this share. A smaller gain may be chance.
_MAX_CENTRED_ERROR_RATIO = 0.8
# Leaving layers in float must cut it to this share. Otherwise all layers share the error, and it
# is not one layer that has rounded an input away.
_MAX_FLOAT_ERROR_RATIO = 0.25
_MAX_FLOAT_LAYERS = 3
_MAX_TRIED_LAYERS = 6  # raw inputs meet in the first layers
# Limits on the number of generated inputs.
_MIN_INPUTS = 8
_MAX_INPUTS = 100
_MAX_OPERATIONS = 200_000_000  # for all inputs together
_PERCENTILE = 80  # a few inputs at a classifier's border do not count
_MIN_DEVIATION = 1e-4  # of the answers' magnitude; less says nothing, as with saturated scores


def round_and_check(
    model: bytes, boundary: ModelInterface, *, input_factors: bool = True, updatable: bool = False
) -> RoundedModel:
    """Return what `round_weights` makes of a `model`, unless that harms it and a remedy helps.

    The first remedy cancels the error at the inputs' inferred means. The second leaves layers in
    float, except in an `updatable` module, which must be able to take new weights. Both need
    `input_factors`, which lets a layer scale each input before its rounded weights apply. The
    result warns of any harm that remains.

    Raises:
        UnsupportedModel: no layer would gain from int8 weights.
    """
    round_with = partial(
        round_weights, model, boundary, input_factors=input_factors, updatable=updatable
    )
    rounded = round_with()
    summary = summarise(model, rounded.summary.format)
    if not summary.inputs:
        return rounded
    ranges = infer_input_ranges(model, summary.format)
    samples = _draw_samples(model, summary, ranges)
    with suppress(Rejection):  # the model refuses such inputs
        expected = stack([*map(open_reference(model, summary.format).run, samples)])

        def measure_error(attempt: RoundedModel) -> float:
            outputs = stack([*map(attempt.open_runtime().run, samples)])
            return max(map(_measure_notable_error, expected, outputs), default=0.0)

        error = measure_error(rounded)
        if ranges and input_factors:
            round_at_means = partial(round_with, [_move_to_means(samples[0], ranges)])
            centred = round_at_means()
            if (centred_error := measure_error(centred)) < _MAX_CENTRED_ERROR_RATIO * error:
                rounded = centred
                error = centred_error
                round_with = round_at_means
            if not updatable:
                rounded, error = _leave_in_float(rounded, error, round_with, measure_error)
            rounded = replace(rounded, fitted_layers=0)  # the user has given no samples
        if error > _MAX_HARMLESS_ERROR:
            warnings = (*rounded.warnings, Code.INT8_WEIGHTS_HARM(share=error))
            rounded = replace(rounded, warnings=warnings)
    return rounded


def _leave_in_float(
    rounded: RoundedModel,
    error: float,
    round_with: Callable[..., RoundedModel],
    measure_error: Callable[[RoundedModel], float],
) -> tuple[RoundedModel, float]:
    """Leave a few layers in float, chosen greedily, if they cause most of the `error`.

    Return the model and its remaining error.
    """
    max_error = _MAX_FLOAT_ERROR_RATIO * error
    layers = rounded.layers[:_MAX_TRIED_LAYERS]
    float_layers: list[str] = []
    while error > _MAX_ERROR_OF_ALL_INT8 and len(float_layers) < _MAX_FLOAT_LAYERS:
        errors = {}
        for layer in layers:
            if layer not in float_layers:
                with suppress(UnsupportedModel):  # no layer would be left to round
                    errors[layer] = measure_error(round_with(float_layers=[*float_layers, layer]))
        if not errors:
            break
        float_layers.append(min(errors, key=errors.__getitem__))
        if errors[float_layers[-1]] <= max_error:
            rounded = round_with(float_layers=float_layers)
            error = errors[float_layers[-1]]
    return rounded, error


def _draw_samples(
    model: bytes, summary: ModelSummary, ranges: Mapping[int, InputRange]
) -> Sequence[Sample]:
    """Draw random inputs, within the `ranges` for the tensors that have one."""
    generator = InputGenerator(summary, find_input_hints(ModelFiles(summary, model)))
    count = min(max(_MAX_OPERATIONS // budget.count_ops(summary), _MIN_INPUTS), _MAX_INPUTS)
    samples = [generator.to_sample(generator.generate_typical_input()) for _ in range(count)]
    for sample in samples:
        for number, input_range in ranges.items():
            noise = generator.random.standard_normal(sample[number].shape)
            sample[number][...] = input_range.possible_mean + noise * input_range.deviation
    return samples


def _move_to_means(sample: Sample, ranges: Mapping[int, InputRange]) -> list[Array]:
    return [
        np.full_like(values, ranges[number].mean) if number in ranges else values
        for number, values in enumerate(sample)
    ]


def _measure_notable_error(expected: Array, rounded_output: Array) -> float:
    """Return an output's RMS error as a share of its deviation.

    The deviation is the standard deviation over the inputs. If the error at `_PERCENTILE` is
    harmless and smaller, that is returned instead.
    """
    pairs = (
        np.stack([expected, rounded_output]).reshape(2, len(rounded_output), -1).astype(np.float64)
    )
    # Keep only the inputs for which both models give finite numbers.
    original, actual = pairs[:, np.isfinite(pairs).all(axis=(0, 2))]
    if expected.dtype.kind != "f" or not original.size:
        return 0.0
    deviation = np.sqrt(original.var(axis=0).mean())
    if deviation <= _MIN_DEVIATION * np.abs(original).max():
        return 0.0
    errors = np.sqrt(np.mean((actual - original) ** 2, axis=1)) / deviation
    common_error = float(np.percentile(errors, _PERCENTILE))
    rms_error = float(np.sqrt(np.mean(errors**2)))
    return rms_error if common_error > _MAX_HARMLESS_ERROR else min(common_error, rms_error)
