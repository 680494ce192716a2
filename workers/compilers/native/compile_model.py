"""Compiles a model with nothing but our own kernels: reads, lowers, optimises, assembles."""

from __future__ import annotations

from tinymlaas.compiler.build import Built, assemble
from tinymlaas.compiler.lower.further import lower_all
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.compiler.passes.table import optimise
from tinymlaas.compiler.read.onnx.reading import OnnxModel
from tinymlaas.compiler.read.tflite import read_model
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.model import ModelFormat, ModelSummary
from tinymlaas.workers.compilers.native.module_ends import for_module


def build(
    data: bytes,
    entry: str,
    target: CapabilityClass,
    switches: Switches,
    *,
    fmt: ModelFormat = ModelFormat.TFLITE,
    tapped: bool = False,
    summary: ModelSummary | None = None,
) -> Built:
    """Compile the file `data`.

    A `tapped` module also keeps copies of the tensors between its layers, at the arena's end.
    With a `summary` the module has its inputs and outputs.

    Raises:
        InvalidModel: the file is damaged.
        UnsupportedModel: operators or options that are not supported, one reason each.
    """
    if fmt is ModelFormat.ONNX:
        model = OnnxModel(data).read(integers=switches.integer_onnx, stepwise=switches.stepwise)
    else:
        model = read_model(data)
    lowering = lower if fmt is ModelFormat.ONNX else lower_all
    try:
        program = optimise(lowering(model, fold=switches.on("constant-folding")), switches)
    except UnsupportedModel:
        from tinymlaas.workers.compilers.native.with_tvm import without_tvm

        # Nothing may read the results of the operators that we lack.
        if (needed := without_tvm(data, fmt, switches)) is None:
            raise
        program = needed
    return assemble(
        for_module(program.with_outputs_apart(), summary), entry, target, switches, tapped=tapped
    )
