"""Estimates how much int8 weights change a model for which there are no samples."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.input_layers import list_input_layers
from tinymlaas.models.int8_weights import should_round
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.module.golden_vectors import stack
from tinymlaas.quantise.input_units import infer_deviations, infer_offsets, shows_units
from tinymlaas.quantise.int8_weights import RoundedModel
from tinymlaas.verify.reference import budget
from tinymlaas.verify.reference.jobs import find_input_hints
from tinymlaas.verify.reference.random_inputs import InputGenerator, Sample
from tinymlaas.verify.reference.runners import ModelFiles

_MAX_HARMLESS_ERROR = 0.07  # of the answers' deviation; int8 weights usually cost 1 to 3%
_MIN_INPUTS = 8
_MAX_INPUTS = 100
_MAX_OPERATIONS = 200_000_000  # for all inputs together
_PERCENTILE = 80  # a few inputs at a classifier's border do not count
_MIN_DEVIATION = 1e-4  # of the answers' magnitude; less says nothing, as with saturated scores


def warn_of_rounding_loss(original: bytes, rounded: RoundedModel) -> tuple[str, ...]:
    """Return a warning if the `rounded` model differs much on inputs that its weights suggest."""
    summary = summarise(original, rounded.summary.format)
    if not summary.inputs:
        return ()
    samples = _draw_samples(original, summary)
    try:
        expected = stack([*map(open_reference(original, summary.format).run, samples)])
        rounded_outputs = stack([*map(rounded.open_runtime().run, samples)])
    except Rejection:  # the model refuses such inputs
        return ()
    error = max(map(_measure_notable_error, expected, rounded_outputs), default=0.0)
    return (Code.INT8_WEIGHTS_HARM(share=error),) if error else ()


def _draw_samples(model: bytes, summary: ModelSummary) -> Sequence[Sample]:
    """Draw random inputs. Where a first layer's weights suggest the inputs' units, use those."""
    generator = InputGenerator(summary, find_input_hints(ModelFiles(summary, model)))
    count = min(max(_MAX_OPERATIONS // budget.count_ops(summary), _MIN_INPUTS), _MAX_INPUTS)
    samples = [generator.to_sample(generator.generate_typical_input()) for _ in range(count)]
    for layer in list_input_layers(model, summary.format):
        spec = summary.inputs[layer.source]
        is_rounded = spec.dtype is DType.FLOAT32 and should_round(layer.rows)
        if not is_rounded or not shows_units(layer.rows, layer):
            continue
        deviations = infer_deviations(layer.rows)
        offsets = infer_offsets(layer)
        axes = [axis for axis, size in enumerate(spec.shape) if size == len(deviations)]
        for sample in samples:
            view = np.moveaxis(sample[layer.source], max(axes, default=-1), -1)
            noise = generator.random.standard_normal(spec.size).reshape(-1, len(deviations))
            vectors = noise * deviations + (offsets.possible if offsets else 0.0)
            view[...] = vectors.reshape(view.shape)
    return samples


def _measure_notable_error(expected: Array, rounded_output: Array) -> float:
    """Return an output's RMS error as a share of its deviation; 0 if most inputs are unharmed."""
    pairs = (
        np.stack([expected, rounded_output]).reshape(2, len(rounded_output), -1).astype(np.float64)
    )
    original, actual = pairs[:, np.isfinite(pairs).all(axis=(0, 2))]
    if expected.dtype.kind != "f" or not original.size:
        return 0.0
    deviation = np.sqrt(original.var(axis=0).mean())
    if deviation <= _MIN_DEVIATION * np.abs(original).max():
        return 0.0
    errors = np.sqrt(np.mean((actual - original) ** 2, axis=1)) / deviation
    is_notable = np.percentile(errors, _PERCENTILE) > _MAX_HARMLESS_ERROR
    return float(np.sqrt(np.mean(errors**2))) if is_notable else 0.0
