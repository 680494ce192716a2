"""Checks that a TFLite model has complex numbers only between an FFT and its real results."""

from __future__ import annotations

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.tflite.model import TfliteGraph

COMPLEX = "COMPLEX64"
TRANSFORM = "RFFT2D"
RESHAPES = ("RESHAPE", "SQUEEZE", "EXPAND_DIMS")
PARTS = ("COMPLEX_ABS", "IMAG", "REAL")
_INPUT_ADVICE = "give its real and imaginary parts as float32, and compute with real numbers"
_ADVICE = (
    "apply tf.abs, or tf.math.real and tf.math.imag, directly to the result of the FFT, and go on "
    "with real numbers"
)
_DCT_ADVICE = (
    "if this is the DCT of tf.signal.mfccs_from_log_mel_spectrograms or tf.signal.dct, compute "
    "matrix = THAT_FUNCTION(tf.eye(bins)).numpy() beforehand, and use tf.matmul(x, matrix) in the "
    "model"
)


def check_complex_tensors(graph: TfliteGraph) -> None:
    """Refuse the complex tensors that `graph.spectra` cannot replace.

    Raises:
        UnsupportedModel: names the input, output or operator that has one.
    """
    complex_indices = {
        index for index, tensor in enumerate(graph.tensors) if tensor.type == COMPLEX
    }
    for side, indices, advice in (
        ("input", graph.inputs, _INPUT_ADVICE),
        ("output", graph.outputs, _ADVICE),
    ):
        if names := [graph.tensors[index].name for index in indices if index in complex_indices]:
            raise UnsupportedModel(f"{side} {names[0]!r} is complex64: {advice}")
    for layer, operator in enumerate(graph.operators):
        is_supported = operator.name in (TRANSFORM, *RESHAPES, *PARTS)
        if not is_supported and complex_indices.intersection((*operator.inputs, *operator.outputs)):
            advice = _DCT_ADVICE if _has_cosine_transform(graph) else _ADVICE
            raise UnsupportedModel(
                f"operator {layer} ({operator.name}) is not supported for complex64: {advice}"
            )


def _has_cosine_transform(graph: TfliteGraph) -> bool:
    """Return whether only the real part of a complex product is used, as in TensorFlow's DCT."""
    products = {op.outputs for op in graph.operators if op.name in ("MUL", "CUSTOM.FlexMul")}
    return {op.name for op in graph.operators if op.inputs in products} & {*PARTS} == {"REAL"}
