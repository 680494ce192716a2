"""Compiles an integer model: reads, lowers, optimises, and takes our kernels or Arm's."""

from __future__ import annotations

from tinymlaas.compiler.build import Built, assemble, generic_kernels
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.compiler.passes.table import optimise
from tinymlaas.compiler.read.onnx.reading import OnnxModel
from tinymlaas.compiler.read.tflite import read_model
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.model import ModelFormat
from tinymlaas.workers.compilers.cmsis_nn import arm_kernels
from tinymlaas.workers.compilers.cmsis_nn.arm_source_tree import ArmTree


def build(
    data: bytes,
    entry: str,
    target: CapabilityClass,
    switches: Switches,
    tree: ArmTree | None = None,
    *,
    fmt: ModelFormat = ModelFormat.TFLITE,
    tapped: bool = False,
) -> Built:
    """Compile the file `data` with the portable kernels, or with those of `tree`.

    A `tapped` module also keeps copies of the tensors between its layers, at the arena's end.

    Raises:
        InvalidModel: the file is damaged.
        UnsupportedModel: operators or options that are not supported, one reason each.
    """
    onnx = fmt is ModelFormat.ONNX
    model = OnnxModel(data).read(stepwise=switches.stepwise) if onnx else read_model(data)
    program = optimise(lower(model, fold=switches.on("constant-folding")), switches)
    codes = None
    if tree is not None:
        generic = generic_kernels(program, entry, target, switches)
        codes = arm_kernels.from_tree([step.layer for step in program.steps], generic, target, tree)
    return assemble(program, entry, target, switches, codes, tapped=tapped)
