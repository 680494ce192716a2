"""Compiles a whole model with TVM: its functions become the layers of a module."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Mapping
from dataclasses import dataclass

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.pipeline import add_stream_and_features, assemble
from tinymlaas.compiler.switches import Switches, parse
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.onnx.quantised import has_quantised_activations
from tinymlaas.workers.compilers.tvm import elf_object
from tinymlaas.workers.compilers.tvm.c_function import LoopFunction
from tinymlaas.workers.compilers.tvm.model_parts import open_model_parts
from tinymlaas.workers.compilers.tvm.supplied_steps import TvmPartCompiler
from tinymlaas.workers.compilers.tvm.supported_operators import names_for

_ONNX_LAYERS = "the layers of this ONNX model"


@dataclass(frozen=True)
class TvmModule:
    """A module in C, and the TVM functions of its `kernels`.

    `emulated` names the quantised operators that it computes in float.
    """

    built: BuiltModule
    kernels: Mapping[str, LoopFunction]
    emulated: tuple[str, ...]

    def emit_object(self) -> bytes:
        """Return the module as an ELF object, for a core without a C compiler."""
        return elf_object.emit_object(self.built.module, self.kernels)


def generate(
    data: bytes,
    fmt: ModelFormat,
    target: CapabilityClass,
    name: str = "model",
    options: Mapping[str, str] | None = None,
    summary: ModelSummary | None = None,
) -> TvmModule:
    """Compile a whole model to a C module with TVM. External symbols begin with `name`.

    With a `summary` of the model, the module also has what that describes around the network:
    feature extraction, a sliding window over streamed input, and state between inferences.

    Raises:
        UnsupportedModel: it cannot be compiled; the reason names the operators.
    """
    switches = parse(options or {})
    if summary is not None and has_quantised_activations(summary):
        # TVM computes only TFLite's operators in integers, so ONNX's own are the last resort.
        with contextlib.suppress(UnsupportedModel):
            converted = _convert_to_tflite(data, summary)
            return _compile(converted, ModelFormat.TFLITE, target, name, switches, summary)
    return _compile(data, fmt, target, name, switches, summary)


def _convert_to_tflite(data: bytes, summary: ModelSummary) -> bytes:
    """Return a quantised ONNX model as TFLite with the same scales, if TVM has its operators."""
    from tinymlaas.models.graph.convert import convert_and_check

    converted, converted_summary = convert_and_check(data, summary.unstreamed())
    for use in converted_summary.operators:
        if use.name not in names_for(ModelFormat.TFLITE, use.dtype):
            raise UnsupportedModel(use.unsupported)
    return converted


def _compile(
    data: bytes,
    fmt: ModelFormat,
    target: CapabilityClass,
    name: str,
    switches: Switches,
    summary: ModelSummary | None,
) -> TvmModule:
    supplier = TvmPartCompiler(target, switches)
    with contextlib.redirect_stdout(sys.stderr):  # TVM's importers print
        program = open_model_parts(data, fmt, switches).compile_part(data, supplier)
    built = assemble(add_stream_and_features(program, summary), f"{name}_run", target, switches)
    emulated = supplier.emulated
    if fmt is ModelFormat.ONNX and summary is not None and summary.quantised:
        emulated = {_ONNX_LAYERS}
    return TvmModule(built, supplier.kernels, tuple(sorted(emulated)))
