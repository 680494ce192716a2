"""Inspects a model file: checks it, makes it static and summarises it."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.file_check import check_format
from tinymlaas.models.float_origin import has_int8_weights
from tinymlaas.models.input_rounding import find_rounded_input
from tinymlaas.models.model_limits import DEFAULT_LIMITS, ModelLimits
from tinymlaas.models.onnx.quantised import float_io_notes
from tinymlaas.models.static_shapes import Shapes, StaticModel

_STATEFUL_NOTE = (
    "the model keeps state from one inference to the next: call the module's NAME_reset() between "
    "unrelated samples"
)
READER_MODULES = (
    "onnx",
    "onnx.shape_inference",
    "tinymlaas.models.library_output",
    "tinymlaas.models.memory_estimate",
    "tinymlaas.models.onnx.deprecated",
    "tinymlaas.models.onnx.float_types",
    "tinymlaas.models.onnx.fused_normalisation",
    "tinymlaas.models.onnx.int4_weights",
    "tinymlaas.models.onnx.qonnx",
    "tinymlaas.models.onnx.rewriting",
    "tinymlaas.models.onnx.shapes",
    "tinymlaas.models.onnx.summary",
    "tinymlaas.models.tflite.shapes",
    "tinymlaas.models.tflite.signatures",
    "tinymlaas.models.tflite.summary",
    "tinymlaas.models.weight_entropy",
)
"""The modules that inspecting a model loads lazily, which the sandbox may preload."""


@dataclass(frozen=True)
class InspectedModel:
    """A checked model.

    `model` has static shapes and is passed to compilers; `summary.digest` is its SHA-256. `notes`
    tell the user about this particular file. `packable` says that entropy coding its integer
    weights may save flash. `signature_names` pairs the name of each input and output tensor with
    the name that the TFLite signature gives it. For `rounded_input`, see `find_rounded_input`.
    """

    format: ModelFormat
    model: bytes
    summary: ModelSummary
    notes: tuple[str, ...] = ()
    packable: bool = False
    signature_names: tuple[tuple[str, str], ...] = ()
    rounded_input: TensorSpec | None = None


def inspect(
    data: bytes,
    name: str,
    shapes: Shapes | None = None,
    signature: str | None = None,
    limits: ModelLimits = DEFAULT_LIMITS,
) -> InspectedModel:
    """Check `data`, make its shapes static and summarise it. `name` is for error messages.

    `signature` chooses one of several signatures of a TFLite model.

    Raises:
        InvalidModel: `data` is no valid model; see `file_check.check_format`.
        UsageError: `shapes` leaves a dimension open or is wrong; see `fix_shapes`.
        UnsupportedModel: it has an element type or a kind of value that modules cannot have, or
            needs more memory or work than `limits` allow.
    """
    format = check_format(data, name, limits)
    signature_model, signature_notes = select_signature(data, format, signature)
    model, notes, reference = fix_shapes(signature_model, format, shapes or {})
    summary = summarise(model, format)
    check_within_limits(summary, limits)
    if reference is not None:
        from tinymlaas.models.equivalence import check_same_outputs

        check_same_outputs(reference, model, summary)
    if summary.stateful:
        notes = (*notes, _STATEFUL_NOTE)
    from tinymlaas.models.weight_entropy import is_worth_packing

    has_integers = any(use.dtype is not DType.FLOAT32 for use in summary.operators)
    is_packable = has_integers and is_worth_packing(model, format)
    notes = (*signature_notes, *notes, *float_io_notes(summary))
    return InspectedModel(
        format=format,
        model=model,
        summary=summary,
        notes=notes,
        packable=is_packable,
        signature_names=_signature_names(signature_model, summary),
        rounded_input=find_rounded_input(model, summary),
    )


def _signature_names(data: bytes, summary: ModelSummary) -> tuple[tuple[str, str], ...]:
    if summary.format is ModelFormat.ONNX:
        return ()
    from tinymlaas.models.tflite.signatures import read_signature_names

    return tuple(read_signature_names(data, summary).items())


def select_signature(
    data: bytes, format: ModelFormat, signature: str | None
) -> tuple[bytes, tuple[str, ...]]:
    """Extract the chosen `signature` of a TFLite model, with notes on those left out.

    Raises:
        UsageError: it has no such signature.
    """
    if format is ModelFormat.ONNX:
        if signature is not None:
            raise UsageError(
                f"--signature {signature}: only TFLite models have signatures. Leave the option out"
            )
        return data, ()
    from tinymlaas.models.tflite.signatures import choose_signature

    return choose_signature(data, signature)[:2]


def fix_shapes(data: bytes, format: ModelFormat, shapes: Shapes) -> StaticModel:
    """Return `data` with all dimensions of inputs and outputs static.

    A static model that agrees with `shapes` is returned unchanged. An open batch becomes 1. `data`
    must have passed `file_check.check_format`.

    Raises:
        UsageError: a dynamic input is missing from `shapes`, or an entry of `shapes` is wrong.
        UnsupportedModel: an output is still dynamic although the inputs are static.
    """
    if format is ModelFormat.ONNX:
        from tinymlaas.models.onnx.shapes import fix_onnx_shapes

        return fix_onnx_shapes(data, shapes)
    from tinymlaas.models.tflite.shapes import fix_tflite_shapes

    return fix_tflite_shapes(data, shapes)


def check_within_limits(summary: ModelSummary, limits: ModelLimits = DEFAULT_LIMITS) -> None:
    """Reject a model whose summary shows more memory or work than the `limits` allow.

    It may be forged, so each number is checked before it is used or shown.

    Raises:
        UnsupportedModel: the model needs more than `limits` allow.
    """
    boundary = (*summary.inputs, *summary.outputs)
    if any(len(spec.shape) > limits.rank for spec in boundary):
        raise UnsupportedModel(
            f"an input or output has more than {limits.rank} dimensions. "
            "Export the model with fewer dimensions"
        )
    limits.check_work(summary)
    size = len(summary.model_dump_json().encode())
    if size > limits.summary_bytes:
        raise UnsupportedModel(
            f"the model's summary has {size} bytes, the limit is {limits.summary_bytes}: give its "
            "inputs, outputs and operators shorter names"
        )


def summarise(model: bytes, format: ModelFormat) -> ModelSummary:
    """Summarise a checked model with static shapes."""
    if format is ModelFormat.ONNX:
        from tinymlaas.models.onnx.summary import summarise_onnx

        summary = summarise_onnx(model, sha256(model))
    else:
        from tinymlaas.models.tflite.summary import summarise_tflite

        summary = summarise_tflite(model, sha256(model))
    return summary.model_copy(update={"int8_weights": True}) if has_int8_weights(model) else summary
