"""Converts a model between ONNX and TFLite, or unrolls it, for a compiler that needs that."""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas import sandbox
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import (
    ArenaTensor,
    Compiled,
    CompilerDescription,
    CompileTask,
)
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.sandbox import WorkKind

_PARTLY_FLOAT = (
    "{compiler} computes only on integers, and this quantised model leaves layers in float32. "
    "Quantise the input and output of each (in PyTorch, export it after "
    "torch.ao.quantization.convert), or compile the float model with --calibration SAMPLES.npz"
)


def convert_format(task: CompileTask, model: bytes) -> tuple[CompileTask, bytes]:
    """Convert a compile task and its model between ONNX and TFLite, in the sandbox.

    Raises:
        UnsupportedModel: the model cannot be converted.
    """
    return _rewrite_in_sandbox(task, model, convert, "converting the model")


def unroll_task_loops(task: CompileTask, model: bytes) -> tuple[CompileTask, bytes]:
    """Return the task and its model, with the quantiser's loops unrolled in the sandbox."""
    return _rewrite_in_sandbox(task, model, unroll, "unrolling the model")


def _rewrite_in_sandbox(
    task: CompileTask,
    model: bytes,
    rewrite: Callable[[bytes, ModelSummary], tuple[bytes, ModelSummary]],
    activity: str,
) -> tuple[CompileTask, bytes]:
    """Apply `rewrite` to the bare network, and keep the task's features and stream around it."""
    original_summary = task.summary
    data, summary = sandbox.call(
        rewrite, model, original_summary.unstreamed(), step=WorkKind.REFERENCE, what=activity
    )
    if original_summary.stream is not None or original_summary.front_end is not None:
        io_fields = ("inputs", "outputs", "stream", "front_end")
        summary = summary.model_copy(
            update={name: getattr(original_summary, name) for name in io_fields}
        )
    changed = {"format": summary.format, "summary": summary, "model": f"model.{summary.format}"}
    return task.model_copy(update=changed), data


def check_operators(compiler: CompilerDescription, converted: ModelSummary) -> None:
    """Raise UnsupportedModel if a converted model has operators that `compiler` lacks.

    The scheduler checks this for unconverted models, and compilers rely on it.
    """
    unsupported_uses = compiler.lacking(converted)
    reasons = [f"as {converted.format}: {use.unsupported}" for use in unsupported_uses]
    floats = any(use.dtype is DType.FLOAT32 for use in unsupported_uses)
    if floats and converted.quantised and compiler.can.integers_only:
        reasons.append(_PARTLY_FLOAT.format(compiler=compiler.name))
    if reasons:
        raise UnsupportedModel(*reasons)


def restore_tensor_names(compiled: Compiled, summary: ModelSummary) -> Compiled:
    """Restore the original model's tensor names in the result of compiling its conversion.

    An integer tensor keeps its scale only if it has one in `summary`: ONNX usually keeps it in a
    node.
    """

    def renamed(tensor: ArenaTensor, original_spec: TensorSpec) -> ArenaTensor:
        quantisation = tensor.spec.quantization if original_spec.quantization else None
        spec = tensor.spec.model_copy(
            update={"name": original_spec.name, "quantization": quantisation}
        )
        return ArenaTensor(spec=spec, offset=tensor.offset)

    inputs = tuple(map(renamed, compiled.inputs, summary.inputs))
    outputs = tuple(map(renamed, compiled.outputs, summary.outputs))
    return compiled.model_copy(update={"inputs": inputs, "outputs": outputs})


def convert(model: bytes, summary: ModelSummary) -> tuple[bytes, ModelSummary]:
    """Convert a model between ONNX and TFLite; imports the libraries only in the sandbox."""
    from tinymlaas.models.graph.convert import convert_and_check

    return convert_and_check(model, summary)


def unroll(model: bytes, summary: ModelSummary) -> tuple[bytes, ModelSummary]:
    """Unroll the model's loops; only the sandbox's job loads the libraries for that."""
    from tinymlaas.models.graph import convert
    from tinymlaas.models.summary import summarise

    data = convert.unroll_tflite_loops(model)
    return data, summarise(data, summary.format)
