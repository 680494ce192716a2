"""The compiler plugin interface for ``cmsis-nn``: describe, supports, compile."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.compiler.lower.table import BEYOND_TFLM, OPERATORS
from tinymlaas.compiler.read.onnx.table import INTEGER_OPERATORS
from tinymlaas.compiler.switches import OPTIONS, VARIANTS, options_of, parse
from tinymlaas.contract.compiler import (
    Compiled,
    CompilerDescription,
    CompileTask,
    OperatorSupport,
    Support,
)
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.model import ModelFormat
from tinymlaas.toolchain.cross_compilers import cannot_link
from tinymlaas.workers.compilers.cmsis_nn.arm_source_tree import ROOT_VARIABLE, ArmTree, configured

NAME = "cmsis-nn"
VERSION = "7.0"
BUILD = "1"
ARM = "arm"
TREE_VARIABLE = ROOT_VARIABLE
_NO_TREE = f"kernels {ARM} are not installed: set {ROOT_VARIABLE} to a CMSIS-NN tree"


def _version(tree: ArmTree | None) -> str:
    return f"{VERSION}+tree.{tree.digest[:12]}" if tree else VERSION


def imports() -> None:
    """Name the modules that only jobs need."""
    import tinymlaas.compiler.warm
    import tinymlaas.workers.compilers.cmsis_nn.compile_model  # noqa: F401


def describe() -> CompilerDescription:
    """Describe this compiler. If Arm's sources are installed, their digest is in the version."""
    return CompilerDescription(
        name=NAME,
        version=_version(configured()),
        build=BUILD,
        cores=tuple(core for core in Core if not cannot_link(core)),
        operators=tuple(
            OperatorSupport(format=ModelFormat.TFLITE, dtype=dtype, operators=part, exact=exact)
            for dtype, names in OPERATORS.items()
            for exact, part in _by_exactness(names)
        )
        + tuple(
            OperatorSupport(format=ModelFormat.ONNX, dtype=dtype, operators=names)
            for dtype, names in INTEGER_OPERATORS.items()
        ),
        kernels=(ARM,),
        unavailable={ARM: _NO_TREE} if configured() is None else {},
        options=OPTIONS,
        variants=VARIANTS,
        taps=True,
    )


def _by_exactness(names: tuple[str, ...]) -> tuple[tuple[bool, tuple[str, ...]], ...]:
    """Split operators into those tested against TFLM to the bit, and those that TFLM lacks."""
    shared = tuple(name for name in names if name not in BEYOND_TFLM)
    return (True, shared), (False, tuple(name for name in names if name in BEYOND_TFLM))


def supports(task: CompileTask) -> Support:
    """Return why `task` cannot be compiled, as far as its summary shows."""
    known = INTEGER_OPERATORS if task.format is ModelFormat.ONNX else OPERATORS
    unknown = [u for u in task.summary.operators if u.name not in known.get(u.dtype, ())]
    unknown.sort(key=lambda use: use.indices[0])
    reasons = [use.unsupported for use in unknown]
    return Support(reasons=(*reasons, *_kernel_reasons(task.kernels)))


def _kernel_reasons(kernels: str) -> tuple[str, ...]:
    if kernels != ARM:
        return (f"there is no kernel library {kernels}: choose {ARM}",)
    if configured() is None:
        return (_NO_TREE,)
    return ()


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile `task` into the folder `out`.

    Raises:
        UnsupportedModel: the model cannot be compiled; see `compile_model.build`.
    """
    from tinymlaas.workers.compilers.cmsis_nn.arm_kernels import copy_tree
    from tinymlaas.workers.compilers.cmsis_nn.compile_model import build

    if reasons := _kernel_reasons(task.kernels):
        raise UnsupportedModel(*reasons)
    entry = f"{task.name}_run"
    tree = configured()
    switches = parse(options_of(task))
    built = build(model, entry, task.target, switches, tree, fmt=task.format, tapped=task.tapped)
    answer = built.compiled(task, NAME, _version(configured()))
    built.write(out)
    called = sorted({name for code in built.module.codes for name in code.external})
    copied = copy_tree(tree, called, out) if tree else ()
    folders = ("cmsis_nn/Include",) if copied else ()
    return answer.model_copy(
        update={"sources": (*answer.sources, *copied), "include_dirs": folders}
    )
