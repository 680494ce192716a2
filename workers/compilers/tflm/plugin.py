"""The compiler plugin interface for ``tflm``: describe, supports, compile.

A module of this compiler runs the model in the interpreter of TensorFlow Lite Micro (TFLM). With a
source tree of TFLM it contains TFLM's code, and optionally CMSIS-NN's (`arm`). Without a tree it is
"unlinked": source code that users compile with their own TFLM. TFLM's resolver is the object with
which operators are registered, each by a method of its own.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.compiler_names import TFLM_ARM, TFLM_REFERENCE, TFLM_SOURCE
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import (
    ArenaPlan,
    ArenaTensor,
    Compiled,
    CompilerDescription,
    CompileTask,
    OperatorSupport,
    SitsOut,
    Support,
    Unlinked,
)
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.known_recordings import without_known_recordings
from tinymlaas.models.tflite import tflm_host
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.models.tflite.tflm_operators import (
    METHODS,
    OPERATORS,
    STATEFUL_METHODS,
)
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_in_families
from tinymlaas.workers.compilers.source_trees import arm_tree
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree
from tinymlaas.workers.compilers.source_trees.tree_search import TreeUse
from tinymlaas.workers.compilers.tflm import source_tree
from tinymlaas.workers.compilers.tflm.cpp_source import TflmModule, generate_cmake, generate_source
from tinymlaas.workers.compilers.tflm.source_tree import TflmTree

NAME = "tflm"
_ALIGNMENT = 16
# A MicroInterpreter takes less than 300 bytes on a 32-bit core, a resolver 48 for each operator.
# Both take twice as much on a host. The module asserts these limits when it is compiled.
_INTERPRETER_BYTES = 640
_OPERATOR_BYTES = 96
# All cores that TFLM has a port to.
_CORES = (*cores_in_families(CoreFamily.CORTEX_M, CoreFamily.RV32), Core.HOST)
# For the model's own source, with any build of TFLM.
_MODEL_CFLAGS = (
    # Before and since October 2026: without these, TFLM needs `operator delete` and so a heap.
    "-DTF_LITE_STATIC_MEMORY",
    "-DTFLM_REMOVE_VIRTUAL_DELETE",
    "-DFLATBUFFERS_LOCALE_INDEPENDENT=0",  # older trees patch this into flatbuffers
    "-DTF_LITE_STRIP_ERROR_STRINGS",
    "-DTF_LITE_MCU_DEBUG_LOG",  # a failed check halts the core: abort() would need system calls
    "-DNDEBUG",
)
# For TFLM's sources. Since December 2026 they would round once, where our modules round twice.
CFLAGS = (*_MODEL_CFLAGS, "-DFLATBUFFERS_PREFER_PRINTF=1", "-DTFLITE_SINGLE_ROUNDING=0")
# What TFLM's Makefile adds for OPTIMIZED_KERNEL_DIR=cmsis_nn.
ARM_CFLAGS = (*CFLAGS, "-DCMSIS_NN", "-DKERNELS_OPTIMIZED_FOR_SPEED")
# Why this compiler is left out when compilers are compared automatically.
_SITS_OUT = (SitsOut(why="its interpreter is slower and larger, and takes minutes to build"),)
_NO_TREE = f"no source tree: set {source_tree.VARIABLE}"
_NO_ARM = f"no CMSIS-NN for it: set {arm_tree.ROOT_VARIABLE}"
_HOSTED = f"a module for the host needs a TFLM source tree: name one in {source_tree.VARIABLE}"
_UNLINKED = (
    "source code for your own build of TFLM, with none of TFLM's code in it: not compiled or "
    f"linked ({source_tree.VARIABLE} names no tree). Numbers and arena are those of the TFLM "
    "interpreter on the host"
)


def trees() -> tuple[TreeUse, ...]:
    """Return the TFLite Micro and CMSIS-NN source trees that this compiler is set to use."""
    tree = source_tree.configured_tflm_tree()
    return (
        source_tree.tree_use(tree),
        *([arm_tree.tree_use(tree.find_cmsis_nn())] if tree else ()),
    )


def describe() -> CompilerDescription:
    """Describe the tflm compiler; its version is that of the TFLM sources, or of the wheel."""
    tree = source_tree.configured_tflm_tree()
    wheel_version = tflm_host.name().rpartition(" ")[2]
    arm = tree.find_cmsis_nn() if tree else None
    unavailable = dict.fromkeys((TFLM_ARM, TFLM_REFERENCE), _NO_TREE)
    if tree is not None:
        cmsis_nn_problem = arm.too_old_message if arm else _NO_ARM
        unavailable = {TFLM_ARM: cmsis_nn_problem} if cmsis_nn_problem else {}
    return CompilerDescription(
        name=NAME,
        version=tree.version if tree else wheel_version,
        build=f"{wheel_version} {arm.version if arm else ''}",
        cores=_CORES,
        operators=tuple(
            OperatorSupport(
                format=ModelFormat.TFLITE,
                dtype=dtype,
                operators=operators,
                exact=dtype is not DType.FLOAT32,
            )
            for dtype, operators in OPERATORS.items()
        ),
        kernels=(TFLM_ARM, TFLM_REFERENCE) if tree else (TFLM_SOURCE,),
        unavailable=unavailable,
        sits_out=_SITS_OUT if tree else None,
        abilities=Abilities(
            converted_int8=True, wrapped=tree is not None, source_kernels=(TFLM_SOURCE,)
        ),
    )


def supports(task: CompileTask) -> Support:
    """Return the reasons, if any, why TFLite Micro cannot run the model of `task`."""
    if task.format is not ModelFormat.TFLITE:
        return Support(reasons=(f"{NAME} takes TFLite, not {task.format.value}",))
    if task.target.core not in _CORES:
        return Support(reasons=(f"TensorFlow Lite Micro has no port to {task.target.core.value}",))
    unknown = [use for use in task.summary.operators if use.name not in METHODS]
    unknown.sort(key=lambda use: use.indices[0])
    reasons = tuple(use.unsupported for use in unknown)
    return Support(reasons=reasons or tuple(filter(None, [_why_kernels_unavailable(task)])))


def _why_kernels_unavailable(task: CompileTask) -> str | None:
    """Return why the TFLM kernel library that `task` asks for cannot be used, or None."""
    tree = source_tree.configured_tflm_tree()
    if tree is None:
        if task.kernels != TFLM_SOURCE:
            return _NO_TREE
        return _HOSTED if task.target.core.hosted else None
    if task.kernels != TFLM_ARM:
        return None
    arm = tree.find_cmsis_nn()
    if arm is None or arm.too_old_message:
        return arm.too_old_message if arm else _NO_ARM
    integer = (u for u in task.summary.operators if u.dtype in (DType.INT8, DType.INT16))
    if not tree.cmsis_nn_kernel_files(METHODS[use.name] for use in integer):
        return "CMSIS-NN would compute none of its operators: TFLM uses it for int8 and int16 only"
    return None


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Write a C++ module that runs the model in TFLite Micro into the folder `out`.

    Raises:
        UnsupportedModel: TFLM lacks an operator, or Arm's kernel for it would be wrong.
    """
    if reason := _why_kernels_unavailable(task):
        raise UnsupportedModel(reason)
    tree = source_tree.configured_tflm_tree()
    arm = tree.find_cmsis_nn() if tree and task.kernels == TFLM_ARM else None
    module = _plan_module(task, model)
    if not STATEFUL_METHODS.isdisjoint(module.methods):
        from tinymlaas.workers.compilers.tflm.finite_checks import find_finite_checks

        module = replace(module, finite_checks=find_finite_checks(model))
    if arm is not None:
        from tinymlaas.workers.compilers.tflm.arm_arena import extra_arena_bytes
        from tinymlaas.workers.compilers.tflm.arm_faults import decline_wrong_layers

        decline_wrong_layers(model, arm)
        extra_bytes = extra_arena_bytes(model, task.target, arm)
        module = replace(module, tensor_arena=module.tensor_arena + extra_bytes)
    (out / "model.cc").write_text(generate_source(module))
    (out / "CMakeLists.txt").write_text(generate_cmake(task.name))
    return _copy_sources_and_describe(task, module, out, tree, arm)


def _plan_module(task: CompileTask, data: bytes) -> TflmModule:
    """Lay out the arena: inputs, outputs, TFLM's resolver and interpreter, then its tensors."""
    methods = _resolver_methods(data)
    _refuse_dequantising_channels(data)
    inputs, end = _lay_out(task.summary.inputs, 0)
    outputs, end = _lay_out(task.summary.outputs, end)
    runtime_bytes = _align_up(_INTERPRETER_BYTES + _OPERATOR_BYTES * len(methods))
    return TflmModule(
        name=task.name,
        model=without_known_recordings(data),
        methods=methods,
        inputs=inputs,
        outputs=outputs,
        variables=tflm_host.count_resource_variables(data),
        runtime_offset=end,
        tensors_offset=end + runtime_bytes,
        tensor_arena=tflm_host.smallest_arena(data),
    )


def _refuse_dequantising_channels(data: bytes) -> None:
    """Refuse weight-only quantisation by channel: TFLM's DEQUANTIZE uses only the first scale."""
    for graph in read_tflite(data).graphs:
        dequantised = (n for op in graph.operators if op.name == "DEQUANTIZE" for n in op.inputs)
        if any(len(set(graph.tensors[n].quantization.scales)) > 1 for n in dequantised):
            raise UnsupportedModel(
                "TFLM cannot run the model: its DEQUANTIZE takes no scale for each channel; "
                "use --compiler native"
            )


def _resolver_methods(data: bytes) -> list[str]:
    """Return the resolver's methods for the operators of all subgraphs, sorted.

    Raises:
        UnsupportedModel: TFLM lacks an operator; the reasons name each with its subgraph.
    """
    used = [
        (operator.name, graph, index)
        for graph, subgraph in enumerate(read_tflite(data).graphs)
        for index, operator in enumerate(subgraph.operators)
    ]
    unknown = [
        f"operator {index} of subgraph {graph} ({name}) is not supported"
        for name, graph, index in used
        if name not in METHODS
    ]
    if unknown:
        raise UnsupportedModel(*unknown)
    return sorted({METHODS[name] for name, _, _ in used})


def _copy_sources_and_describe(
    task: CompileTask, module: TflmModule, out: Path, tree: TflmTree | None, arm: CmsisNnTree | None
) -> Compiled:
    """Copy the sources that `module` needs from the trees, if any, and return its description."""
    sources, includes = tree.copy_sources(out, module.methods, arm) if tree else ((), ())
    return Compiled(
        compiler=NAME,
        version=describe().version,
        entry=f"{task.name}_run",
        init=f"{task.name}_start",
        inputs=tuple(module.inputs),
        outputs=tuple(module.outputs),
        arena=ArenaPlan(size=module.tensors_offset + module.tensor_arena, alignment=_ALIGNMENT),
        sources=("model.cc", *sources),
        extras=("CMakeLists.txt",),
        include_dirs=includes,
        cflags=ARM_CFLAGS if arm else CFLAGS if tree else _MODEL_CFLAGS,
        kernels_version=arm.version if arm else "",
        static_data=True,  # some versions keep their error reporter there
        weight_bytes=len(module.model),
        stateful=not STATEFUL_METHODS.isdisjoint(module.methods),
        checked_inputs=module.finite_checks.inputs,
        checks_state=bool(module.finite_checks.states),
        unlinked=None
        if tree
        else Unlinked(reason=_UNLINKED, interpreter="tflite-micro", arena=module.tensor_arena),
    )


def _lay_out(specs: tuple[TensorSpec, ...], start: int) -> tuple[tuple[ArenaTensor, ...], int]:
    """Return `specs` placed one after the other from offset `start`, and the offset behind them."""
    tensors = []
    for spec in specs:
        tensors.append(ArenaTensor(spec=spec, offset=start))
        start = _align_up(start + spec.nbytes)
    return tuple(tensors), start


def _align_up(size: int) -> int:
    return -(-size // _ALIGNMENT) * _ALIGNMENT
