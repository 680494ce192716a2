"""The compiler plugin interface for ``tflm``: describe, supports, compile."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.contract.compiler import (
    ArenaPlan,
    ArenaTensor,
    Compiled,
    CompilerDescription,
    CompileTask,
    OperatorSupport,
    Support,
    Unlinked,
)
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.model import ModelFormat
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.tflite import tflm_host
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.models.tflite.tflm_operators import (
    METHODS,
    OPERATORS,
    STATEFUL_METHODS,
)
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_of
from tinymlaas.workers.compilers.tflm import source_tree
from tinymlaas.workers.compilers.tflm.cpp_source import Module, cmake, source

NAME = "tflm"
TREE_VARIABLE = source_tree.VARIABLE
_ALIGNMENT = 16
# A MicroInterpreter takes less than 300 bytes on a 32-bit core, a resolver 48 for each operator.
# Both take twice as much on a host. The module asserts these limits when it is compiled.
_INTERPRETER_BYTES = 640
_OPERATOR_BYTES = 96
# All cores that TFLM has a port to.
_CORES = (*cores_of(CoreFamily.CORTEX_M, CoreFamily.RV32), Core.HOST)
CFLAGS = (
    "-DTF_LITE_STATIC_MEMORY",
    "-DTF_LITE_STRIP_ERROR_STRINGS",
    "-DTF_LITE_MCU_DEBUG_LOG",  # a failed check halts the core: abort() would need system calls
    "-DNDEBUG",
)
_NO_TREE = f"a module for the host needs a TFLM source tree: name one in {source_tree.VARIABLE}"
_UNLINKED = (
    f"not compiled or linked: a TFLM source tree is needed ({source_tree.VARIABLE} names none); "
    "numbers and arena are those of the TFLM interpreter on the host"
)


def describe() -> CompilerDescription:
    """Describe this compiler. If TFLM's sources are installed, their digest is in the version."""
    root = source_tree.configured()
    suffix = f"+tree.{source_tree.digest(root)[:12]}" if root else ""
    return CompilerDescription(
        name=NAME,
        version=tflm_host.name().rpartition(" ")[2] + suffix,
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
        kernels=("reference",),
    )


def supports(task: CompileTask) -> Support:
    """Return why `task` cannot be compiled, as far as its summary shows."""
    if task.format is not ModelFormat.TFLITE:
        return Support(reasons=(f"{NAME} takes TFLite, not {task.format.value}",))
    if task.target.core not in _CORES:
        return Support(reasons=(f"TensorFlow Lite Micro has no port to {task.target.core.value}",))
    unknown = [use for use in task.summary.operators if use.name not in METHODS]
    if not unknown and task.target.core.hosted and source_tree.configured() is None:
        return Support(reasons=(_NO_TREE,))
    unknown.sort(key=lambda use: use.indices[0])
    return Support(reasons=tuple(use.unsupported for use in unknown))


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile `task` into the folder `out`.

    Raises:
        UnsupportedModel: TFLM lacks an operator.
    """
    module = _module(task, model)
    (out / "model.cc").write_text(source(module))
    (out / "CMakeLists.txt").write_text(cmake(task.name))
    return _compiled(task, module, out)


def _module(task: CompileTask, data: bytes) -> Module:
    methods = _methods(data)
    inputs, end = _placed(task.summary.inputs, 0)
    outputs, end = _placed(task.summary.outputs, end)
    runtime = _aligned(_INTERPRETER_BYTES + _OPERATOR_BYTES * len(methods))
    return Module(
        name=task.name,
        model=data,
        methods=methods,
        inputs=inputs,
        outputs=outputs,
        variables=tflm_host.resource_variables(data),
        runtime_offset=end,
        tensors_offset=end + runtime,
        tensor_arena=tflm_host.smallest_arena(data),
    )


def _methods(data: bytes) -> list[str]:
    """Return the resolver's methods for the operators of all subgraphs, sorted.

    Raises:
        UnsupportedModel: TFLM lacks an operator; the reasons name each with its subgraph.
    """
    used = [
        (operator.name, graph, index)
        for graph, each in enumerate(read_tflite(data).graphs)
        for index, operator in enumerate(each.operators)
    ]
    unknown = [
        f"operator {index} of subgraph {graph} ({name}) is not supported"
        for name, graph, index in used
        if name not in METHODS
    ]
    if unknown:
        raise UnsupportedModel(*unknown)
    return sorted({METHODS[name] for name, _, _ in used})


def _compiled(task: CompileTask, module: Module, out: Path) -> Compiled:
    root = source_tree.configured()
    sources, includes = source_tree.copy_in(root, out, module.methods) if root else ((), ())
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
        cflags=CFLAGS,
        static_data=True,  # some versions keep their error reporter there
        weight_bytes=len(module.model),
        stateful=not STATEFUL_METHODS.isdisjoint(module.methods),
        unlinked=None
        if root
        else Unlinked(reason=_UNLINKED, interpreter="tflite-micro", arena=module.tensor_arena),
    )


def _placed(specs: tuple[TensorSpec, ...], start: int) -> tuple[tuple[ArenaTensor, ...], int]:
    """Return `specs` placed one after the other from offset `start`, and the offset behind them."""
    tensors = []
    for spec in specs:
        tensors.append(ArenaTensor(spec=spec, offset=start))
        start = _aligned(start + spec.nbytes)
    return tuple(tensors), start


def _aligned(size: int) -> int:
    return -(-size // _ALIGNMENT) * _ALIGNMENT
