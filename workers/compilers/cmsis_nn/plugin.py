"""The compiler plugin interface for ``cmsis-nn``: describe, supports, compile."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.compiler.lower.onnx_operators import INTEGER_OPERATORS
from tinymlaas.compiler.lower.table import (
    COMMON_OPERATORS,
    OPERATORS_MISSING_IN_TFLM,
    RECURRENT_LOOP_OPERATORS,
)
from tinymlaas.compiler.switches import OPTIONS, compile_task_options, parse
from tinymlaas.contract.compiler_names import CMSIS_NN, CMSIS_NN_SOURCE
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import (
    Compiled,
    CompilerDescription,
    CompileTask,
    OperatorSupport,
    Support,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.module.toolchain.cross_compilers import why_cannot_link
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of
from tinymlaas.workers.compilers.source_trees import arm_tree
from tinymlaas.workers.compilers.source_trees.arm_tree import ROOT_VARIABLE, configured_tree
from tinymlaas.workers.compilers.source_trees.tree_search import TreeUse

NAME = CMSIS_NN
# There are two kernel libraries. With `ARM`, the module includes Arm's code from a source tree on
# this machine. With `CMSIS_NN_SOURCE`, it is source code that calls the user's own CMSIS-NN.
ARM = "arm"
# Option values that only the native compiler acts on. Here they only cause a note.
_NATIVE_ONLY = {"packing": "huffman", "convolution": "winograd"}
_NO_TREE = f"no source tree: set {ROOT_VARIABLE}"
_NO_VERSION = "none"
# The cores for which the kernel library `CMSIS_NN_SOURCE` is offered.
_SOURCE_FAMILIES = (CoreFamily.CORTEX_M, CoreFamily.RV32)
# The supported TFLite operators by element type. Integer models may also have loops.
_TFLITE = COMMON_OPERATORS | {
    dtype: (*COMMON_OPERATORS[dtype], *RECURRENT_LOOP_OPERATORS)
    for dtype in (DType.INT8, DType.INT16)
}
PRELOADED_MODULES = (
    "tinymlaas.compiler.warm",
    "tinymlaas.workers.compilers.cmsis_nn.compile_model",
)
"""The modules to preload for sandboxed compile jobs."""


def trees() -> tuple[TreeUse, ...]:
    """Return the CMSIS-NN source tree that this compiler is configured to use, if any."""
    return (arm_tree.tree_use(configured_tree()),)


def describe() -> CompilerDescription:
    """Describe the cmsis-nn compiler; its version is that of the configured CMSIS-NN sources."""
    tree = configured_tree()
    tree_problem = tree.too_old_message if tree else _NO_TREE
    return CompilerDescription(
        name=NAME,
        version=tree.version if tree else _NO_VERSION,
        cores=tuple(core for core in Core if not why_cannot_link(core)),
        operators=tuple(
            OperatorSupport(format=ModelFormat.TFLITE, dtype=dtype, operators=part, exact=exact)
            for dtype, names in _TFLITE.items()
            for exact, part in _group_by_exactness(names)
        )
        + tuple(
            OperatorSupport(format=ModelFormat.ONNX, dtype=dtype, operators=names)
            for dtype, names in INTEGER_OPERATORS.items()
        ),
        kernels=(ARM,),
        unavailable={ARM: tree_problem} if tree_problem else {},
        options=OPTIONS,
        # Arm's kernels are the same for every objective, so there is one variant, without options.
        # A race builds every variant of each compiler, and keeps the best module.
        # With no variant at all, a race between compilers would compile once for each objective.
        variants=({},),
        # It can keep copies of intermediate tensors, for a comparison layer by layer.
        taps=True,
        abilities=Abilities(
            features=True,
            streams=True,
            state=True,
            integers_only=True,
            named_kernels=(CMSIS_NN_SOURCE,),
        ),
    )


def _group_by_exactness(names: tuple[str, ...]) -> tuple[tuple[bool, tuple[str, ...]], ...]:
    """Split operators into those tested against TFLM to the bit, and those that TFLM lacks."""
    shared = tuple(
        name
        for name in names
        if name not in (*OPERATORS_MISSING_IN_TFLM, *RECURRENT_LOOP_OPERATORS)
    )
    return (True, shared), (False, tuple(name for name in names if name not in shared))


def supports(task: CompileTask) -> Support:
    """Return the reasons, if any, why CMSIS-NN cannot compile the model of `task`."""
    tree = configured_tree()
    operators_by_type = INTEGER_OPERATORS if task.format is ModelFormat.ONNX else _TFLITE
    unknown = [
        u for u in task.summary.operators if u.name not in operators_by_type.get(u.dtype, ())
    ]
    unknown.sort(key=lambda use: use.indices[0])
    reasons = [use.unsupported for use in unknown]
    if task.kernels == CMSIS_NN_SOURCE:
        # The build that records its layers for a comparison may be for the host.
        if family_of(task.target.core) not in _SOURCE_FAMILIES and not task.tapped:
            reasons.append(
                f"its source code is for Cortex-M and RV32, not for {task.target.core.value}: "
                "use --compiler native"
            )
    elif task.kernels != ARM:
        reasons.append(
            f"there is no kernel library {task.kernels}: choose {ARM} or {CMSIS_NN_SOURCE}"
        )
    elif tree_problem := tree.too_old_message if tree else _NO_TREE:
        reasons.append(tree_problem)
    return Support(reasons=tuple(reasons))


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile the model to C that calls CMSIS-NN, and write the sources into `out`.

    Raises:
        UnsupportedModel: the model cannot be compiled; see `compile_model.build`.
    """
    from tinymlaas.compiler.stream.analysis import macs_per_hop_note
    from tinymlaas.workers.compilers.cmsis_nn.compile_model import build
    from tinymlaas.workers.compilers.cmsis_nn.source.module_files import complete_module
    from tinymlaas.workers.compilers.cmsis_nn.source.users_library import UsersCmsisNn

    if reasons := supports(task).reasons:
        raise UnsupportedModel(*reasons)
    tree = configured_tree()
    version = tree.version if tree else _NO_VERSION
    library = tree if tree and task.kernels == ARM else UsersCmsisNn(task.target)
    entry = f"{task.name}_run"
    switches = parse(compile_task_options(task))
    module = build(
        model,
        entry,
        task.target,
        switches,
        library,
        fmt=task.format,
        with_debug_copies=task.tapped,
        summary=task.summary,
    )
    built = module.built
    built.write(out)
    ignored = (
        f"--option {name}={value} has no effect with Arm's kernels: use --compiler native"
        for name, value in _NATIVE_ONLY.items()
        if task.options.get(name) == value
    )
    notes = (*module.notes, *ignored, *macs_per_hop_note(task.summary))
    compiled = built.to_record(task, NAME, version).model_copy(update={"notes": notes})
    if isinstance(library, UsersCmsisNn):
        return complete_module(compiled, task, module.reserved_buffers, out)
    # Copy the sources of the Arm functions that the layers call into the module.
    copied = library.copy(
        {name for _, _, code in built.module.live_steps() for name in code.external}, out
    )
    return compiled.model_copy(
        update={
            "sources": (*compiled.sources, *copied),
            "include_dirs": (f"{arm_tree.FOLDER}/Include",),
        }
    )
