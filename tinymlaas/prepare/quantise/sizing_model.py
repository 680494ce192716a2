"""Quantises a float model without the user's samples, only to plan the memory of its int8 form."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.prepare.quantise.from_onnx import FloatOnnxModel
from tinymlaas.prepare.quantise.from_tflite import FloatTfliteModel
from tinymlaas.prepare.quantise.integer_model import prepare_and_calibrate, write_quantised_tflite
from tinymlaas.prepare.quantise.mixed_precision import quantise_around_float_parts
from tinymlaas.prepare.quantise.scales import quantise_graph

_SAMPLES = 4


def quantise_for_sizes(data: bytes, format: ModelFormat) -> bytes:
    """Return the int8 TFLite form of a float model with static shapes. This runs in the sandbox.

    It is calibrated on noise. So it has the layers that real samples would give, but wrong scales.

    Raises:
        UnsupportedModel: a part of the model has no integer form.
    """
    load = FloatOnnxModel if format is ModelFormat.ONNX else FloatTfliteModel
    model = load(data, "model", {}, Path.cwd())
    generator = np.random.Generator(np.random.Philox(0))
    samples = [
        [generator.random(spec.shape).astype(spec.dtype.value) for spec in model.boundary.inputs]
        for _ in range(_SAMPLES)
    ]
    graph, ranges = prepare_and_calibrate(
        model, samples, Activations.INT8, floats=True, updatable=False
    )
    mixed = quantise_around_float_parts(graph, ranges, Activations.INT8)
    quantised = mixed.graph if mixed else quantise_graph(graph, ranges, Activations.INT8)
    return write_quantised_tflite(model, quantised)
