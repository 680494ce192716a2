"""Checks that a rewritten ONNX model computes the same as the user's file."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import compare
from tinymlaas.models.onnx.quantised import has_quantised_activations
from tinymlaas.models.reference import open_reference
from tinymlaas.models.sample_inputs import golden_inputs

_SAMPLES = 4
_FLOAT_TOLERANCE = 1e-3
"""The largest allowed difference, relative to an output's range. Sums of floats may be in another
order, and a division by a small number enlarges the difference.
"""
_QUANTISED_TOLERANCE = 0.1
"""The same for models that quantise values in between. A tiny difference may round to the next of
255 steps, and that may grow by a few steps in later layers.
"""


def check_same_outputs(user_model: bytes, model: bytes, summary: ModelSummary) -> None:
    """Check that the rewritten ONNX `model` gives the same outputs as `user_model`.

    Raises:
        UnsupportedModel: onnxruntime cannot run one of them, or their numbers differ.
    """
    original = open_reference(user_model, ModelFormat.ONNX)
    samples = golden_inputs(summary, _SAMPLES)
    try:
        expected_outputs = [original.run(inputs) for inputs in samples]
    except UnsupportedModel:  # an index may lie beyond a short axis, which 0 never does
        samples = [[_zero_if_indices(array) for array in inputs] for inputs in samples]
        expected_outputs = [original.run(inputs) for inputs in samples]
    del original  # each runtime holds the weights
    rewritten_runner = open_reference(model, ModelFormat.ONNX)
    bound = _QUANTISED_TOLERANCE if has_quantised_activations(summary) else _FLOAT_TOLERANCE
    numerics = compare(
        expected_outputs,
        [rewritten_runner.run(inputs) for inputs in samples],
        [bound] * len(summary.outputs),
    )
    if not numerics.max_rel_error <= bound:
        if any(use.name == "NonMaxSuppression" for use in summary.operators):
            raise UnsupportedModel(
                "with a fixed number of rows after NonMaxSuppression, the model gives different "
                "results: end it at the selected boxes (onnx.utils.extract_model)"
            )
        raise UnsupportedModel(
            f"converted to the ONNX operators of opset {summary.opset}, the model gives different "
            f"results (off by {numerics.max_rel_error:.2g} of the output's range). Export it again "
            "with that opset or a later one"
        )


def _zero_if_indices(values: Array) -> Array:
    return np.zeros_like(values) if values.dtype in (np.int32, np.int64) else values
