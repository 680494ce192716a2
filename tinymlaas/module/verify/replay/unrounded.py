"""Reads a module's samples at full precision, before they are quantised for its input."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors, Samples
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import quantised, real_values
from tinymlaas.module.verify.replay.evaluating import Tensors, may_be_autoencoder


def samples_for_evaluation(
    tensors: ModelTensors, loaded: Samples, read: Callable[[ModelTensors], Samples]
) -> Samples:
    """Reload the samples without quantisation if the model may be an autoencoder.

    Firmware scores a reconstruction against its own floats, in which a peak counts fully even if
    the module's input clips it.
    """
    if tensors.front_end is not None or not may_be_autoencoder(tensors):
        return loaded
    return replace(loaded, samples=list(map(list, read_unquantised(tensors, loaded.samples, read))))


def read_unquantised(
    tensors: ModelTensors, samples: Tensors, read: Callable[[ModelTensors], Samples]
) -> Tensors:
    """Return the module's samples in real numbers, as the file has them if it has real numbers.

    Rounding them to the module's input is a part of what quantising costs, so the original must
    not get them rounded.
    """
    as_float32 = {"dtype": DType.FLOAT32, "quantization": None}
    sensor_input_count = (
        0 if tensors.front_end is None else 1
    )  # both models take the sensor's own integers
    specs = [
        spec.model_copy(update=as_float32)
        if spec.quantization and position >= sensor_input_count
        else spec
        for position, spec in enumerate(tensors.inputs)
    ]
    if specs != list(tensors.inputs):
        with contextlib.suppress(UsageError):  # the file says that it is quantised already
            real = [
                list(map(real_values, sample, specs))
                for sample in read(replace(tensors, inputs=specs)).samples
            ]
            if all(_rounds_to(*pair, tensors.inputs) for pair in zip(real, samples, strict=True)):
                return real
    return [list(map(real_values, sample, tensors.inputs)) for sample in samples]


def _rounds_to(
    real: Sequence[Array], integers: Sequence[Array], specs: Sequence[TensorSpec]
) -> bool:
    """Return whether quantising `real` gives the `integers`, but for float32's rounding."""
    return all(
        np.abs(quantised(x, spec).astype(np.int64) - steps).max(initial=0) <= 1
        for x, steps, spec in zip(real, integers, specs, strict=True)
        if spec.quantization is not None
    )
