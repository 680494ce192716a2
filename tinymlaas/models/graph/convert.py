"""Converts a float model between ONNX and TFLite, and a quantised ONNX model to int8 TFLite.

This serves compilers that read only one of the two formats. A quantised model is not calibrated
again: it keeps its integer weights, scales and zero points.
"""

from __future__ import annotations

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_origin import MARK, was_quantised_from_float
from tinymlaas.models.graph import Graph, Operator, Tensor, from_tflite, substitutes, to_tflite
from tinymlaas.models.graph.dequantise import to_float
from tinymlaas.models.graph.fusion import fuse_operators
from tinymlaas.models.graph.loops import unroll_loops
from tinymlaas.models.graph.saturation import mark_saturating_operators
from tinymlaas.models.graph.simplify import copy_aliased_outputs, fold_constants
from tinymlaas.models.graph.while_loops import whiles_to_loops
from tinymlaas.models.numerics import compare
from tinymlaas.models.onnx.quantised import has_quantised_activations
from tinymlaas.models.reference import open_reference
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.models.summary import summarise

_SAMPLES = 4
# The largest conversion error, as a fraction of an output's range. A larger one would be blamed on
# the compiler that receives the converted model.
_TOLERANCE = 1e-4
_UNSUPPORTED_REASON = "it has loops, branches, state, text or quantised layers"


def convert_and_check(model: bytes, summary: ModelSummary) -> tuple[bytes, ModelSummary]:
    """Convert a model with static shapes to the other format, and check the result.

    Return the converted file and its summary. Inputs and outputs are renamed, because TFLite's
    names may be empty or occur twice.

    Raises:
        UnsupportedModel: an operator has no translation, or the converted model has different
            inputs, outputs or results.
    """
    other = summary.format.other_format
    try:
        data = convert_unchecked(model, summary.format)
        new_summary = summarise(data, other)
        _check_equivalent(model, summary, data, new_summary)
    except UnsupportedModel as error:
        raise UnsupportedModel(
            *(f"reads only {other}, and converting fails: {reason}" for reason in error.reasons)
        ) from None
    return data, new_summary


def convert_unchecked(model: bytes, format: ModelFormat) -> bytes:
    """Convert a model with static shapes from `format` to the other one, without checking it.

    Raises:
        UnsupportedModel: an operator has no translation.
    """
    return _serialise_graph(_read_graph(model, format), format.other_format)


def unroll_tflite_loops(model: bytes) -> bytes:
    """Return a TFLite file that our quantiser wrote, with its recurrent layers unrolled.

    The iterations keep the loop's scales and share its weights, so the results stay the same to the
    bit. A file from another converter is returned as it is: `to_tflite` cannot write all of those.
    """
    if not was_quantised_from_float(model):
        return model
    graph = from_tflite.read(model)
    names = [x.name for x in (*graph.inputs, *graph.outputs)]

    def as_verified(constants: Graph) -> list[Array]:
        # LiteRT and TFLM round differently, and the module is held to the reference's bits.
        return open_reference(to_tflite.write(constants), ModelFormat.TFLITE, DType.INT8).run([])

    flat = fold_constants(unroll_loops(whiles_to_loops(graph)), as_verified)
    return to_tflite.write(flat.subgraph(flat.outputs), names, MARK)


def _read_graph(model: bytes, format: ModelFormat) -> Graph:
    """Read `model` into a simplified graph that can be written in the other format."""
    if format is ModelFormat.ONNX:
        from tinymlaas.models.graph.from_onnx.reading import translate

        graph = translate(model, quantising=False)
    else:
        try:
            graph, hybrids = to_float(from_tflite.read(model))
        except (UnsupportedModel, UsageError):
            raise UnsupportedModel(_UNSUPPORTED_REASON) from None
        if hybrids:
            raise UnsupportedModel("its layers with int8 weights round their inputs")
    rules = substitutes.BEFORE_FUSION | {"DIV": _divide_by_constant}
    graph = fuse_operators(substitutes.substitute_operators(fold_constants(graph), rules))
    copy_aliased_outputs(graph)
    if format is ModelFormat.TFLITE:
        mark_saturating_operators(graph)
    return graph


def _divide_by_constant(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace a division only if its divisor is a constant.

    The substitute for a computed divisor needs it to be positive, which only calibration shows.
    """
    if operator.inputs[1].data is None:
        return None
    return substitutes.BEFORE_FUSION["DIV"](graph, operator)


def _serialise_graph(graph: Graph, format: ModelFormat) -> bytes:
    names = [f"end{number}" for number in range(len(graph.inputs) + len(graph.outputs))]
    if format is ModelFormat.TFLITE:
        return to_tflite.write(graph, names)
    from tinymlaas.models.graph import to_onnx

    return to_onnx.write(graph, names)


def _check_equivalent(
    original: bytes, summary: ModelSummary, new_model: bytes, new_summary: ModelSummary
) -> None:
    """Raise `UnsupportedModel` unless both models have the same interface and results."""
    pairs = zip(
        (*new_summary.inputs, *new_summary.outputs),
        (*summary.inputs, *summary.outputs),
        strict=True,
    )
    if any(_normalise_for_comparison(new, old) != old for new, old in pairs):
        raise UnsupportedModel("its inputs or outputs would change")
    if has_quantised_activations(summary):
        # Rounding differences of one step accumulate through a quantised model, so its outputs
        # cannot be compared here. Its module is compared with the original layer by layer instead.
        return
    samples = golden_inputs(summary, _SAMPLES)
    expected = open_reference(original, summary.format)
    actual = open_reference(new_model, new_summary.format)
    error = compare(
        [expected.run(inputs) for inputs in samples],
        [actual.run(inputs) for inputs in samples],
        [_TOLERANCE] * len(summary.outputs),
    ).max_rel_error
    if not error <= _TOLERANCE:
        raise UnsupportedModel(
            f"the converted model's results would be off by {error:.2g} of an output's range"
        )


def _normalise_for_comparison(new: TensorSpec, old: TensorSpec) -> TensorSpec:
    """Return `new` without the differences from `old` that a conversion may cause.

    These are the name, and quantisation parameters that `old` lacks: ONNX stores them in a node
    rather than on the input or output.
    """
    quantization = new.quantization if old.quantization else None
    return new.model_copy(update={"name": old.name, "quantization": quantization})
