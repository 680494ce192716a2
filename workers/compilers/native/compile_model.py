"""Compiles a model with nothing but our own kernels."""

from __future__ import annotations

from tinymlaas.compiler.build import BuiltModule
from tinymlaas.compiler.estimate import sizes
from tinymlaas.compiler.pipeline import (
    add_stream_and_features,
    to_c,
    to_decomposed_graph,
    to_graph,
    to_program,
)
from tinymlaas.compiler.switches import Switches
from tinymlaas.compiler.variant_cycles import comparable_cycles
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.compiler import Estimate


def build(
    data: bytes,
    entry: str,
    target: CapabilityClass,
    switches: Switches,
    *,
    fmt: ModelFormat = ModelFormat.TFLITE,
    tapped: bool = False,
    summary: ModelSummary | None = None,
) -> BuiltModule:
    """Compile the model file `data` to a C module that uses only our own kernels.

    A `tapped` module also keeps copies of the tensors between its layers, at the arena's end.
    With a `summary` the module has its inputs and outputs.

    Raises:
        InvalidModel: the file is damaged.
        UnsupportedModel: operators or options that are not supported, one reason each.
    """
    try:
        program = to_program(to_graph(data, fmt, switches), switches, summary)
    except UnsupportedModel:
        from tinymlaas.workers.compilers.native.with_tvm import lower_if_fully_native

        if fmt is ModelFormat.ONNX and switches.decompose:
            program = to_program(to_decomposed_graph(data, switches), switches, summary)
        # The model still compiles if nothing reads the results of the operators that we lack.
        elif needed := lower_if_fully_native(data, fmt, switches):
            program = add_stream_and_features(needed, summary)
        else:
            raise
    return to_c(program, entry, target, switches, tapped=tapped)


def estimate_built(built: BuiltModule, target: CapabilityClass) -> Estimate:
    """Return the sizes of a module, and the figures by which a race compares its variants."""
    cycles = comparable_cycles(built, target)
    figures = {"code_digest": built.code_digest(), "comparable_cycles": cycles}
    return sizes(built, target).model_copy(update=figures)
