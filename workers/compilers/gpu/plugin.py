"""The compiler plugin interface for ``gpu``: describe, supports, compile."""

from __future__ import annotations

from pathlib import Path

from tinymlaas import __version__
from tinymlaas.compiler.lower.onnx_operators import onnx_names_for, onnx_operators
from tinymlaas.compiler.memory.debug_copies import describe_debug_copies
from tinymlaas.compiler.supported import exact_tflite_operators, tflite_operators
from tinymlaas.compiler.switches import compile_task_options, parse
from tinymlaas.contract.accelerators import GPU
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
    StateRange,
    Support,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.models.tflite.complex_tensors import PARTS, TRANSFORM
from tinymlaas.models.tflite.detections import DETECTION
from tinymlaas.sandbox import job_files
from tinymlaas.workers.compilers.gpu.language.expressions import WORD_BYTES

NAME = "gpu"
_TYPES = (DType.FLOAT32, DType.INT8, DType.UINT8, DType.INT32, DType.INT64, DType.BOOL)
# The graph's operators that our compiler can lower, but for whose layers there is no GPU kernel.
_WITHOUT_KERNEL = {
    *("ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE", "SVDF"),
    *("FLOOR_DIV", "FLOOR_MOD", "FMOD", "FOURIER", "IS_NAN", "SCATTER_AT", TRANSFORM, *PARTS),
    *("SUPPRESSION", "SVM", "TOP_K", "TOPK_V2", "TREES", DETECTION),
}
_WITHOUT_INTEGER_KERNEL = {"DIV", "LOG_SOFTMAX"}


def _list_operators() -> tuple[OperatorSupport, ...]:
    """Return the operators that our own compiler lowers, less those without a GPU kernel."""
    rows = []
    for dtype in _TYPES:
        unsupported_names = _WITHOUT_KERNEL | (
            set() if dtype is DType.FLOAT32 else _WITHOUT_INTEGER_KERNEL
        )
        exact_names = exact_tflite_operators(dtype) - unsupported_names
        rows += [
            (
                ModelFormat.ONNX,
                dtype,
                onnx_operators(dtype) - onnx_names_for(_WITHOUT_KERNEL),
                False,
            ),
            (ModelFormat.TFLITE, dtype, exact_names, True),
            (
                ModelFormat.TFLITE,
                dtype,
                tflite_operators(dtype) - unsupported_names - exact_names,
                False,
            ),
        ]
    return tuple(
        OperatorSupport(
            format=model_format, dtype=dtype, operators=tuple(sorted(names)), exact=exact
        )
        for model_format, dtype, names, exact in rows
        if names
    )


def describe() -> CompilerDescription:
    """Describe the GPU compiler's version and supported operators."""
    return CompilerDescription(
        name=NAME,
        version=__version__,
        cores=(Core.HOST,),
        accelerators=(GPU,),
        operators=_list_operators(),
        taps=True,
        abilities=Abilities(features=True, streams=True, state=True),
    )


def supports(task: CompileTask) -> Support:
    """Return the reasons, if any, why the model of `task` cannot be compiled for a GPU."""
    supported_pairs = {
        (s.dtype, n) for s in _list_operators() if s.format is task.format for n in s.operators
    }
    uses = task.summary.operators
    return Support(
        reasons=tuple(u.unsupported for u in uses if (u.dtype, u.name) not in supported_pairs)
    )


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile the model to GPU kernels in `out`. Its C library runs them on the CPU.

    Raises:
        UnsupportedModel: the model cannot be compiled.
    """
    from tinymlaas.compiler.layers.finite_checks import find_checked_inputs, find_checked_states
    from tinymlaas.compiler.wrapper import needs_wrapper, wrap_compiled_network, wrapper_file_name
    from tinymlaas.workers.compilers.gpu.launches import LaunchPlan
    from tinymlaas.workers.compilers.gpu.lowering import lower_model
    from tinymlaas.workers.compilers.gpu.sources import generate_files

    program = lower_model(model, task.format, parse(compile_task_options(task)))
    # The GPU computes only the bare network, so the program must have its inputs and outputs.
    network = task.summary.unstreamed()
    specs = (*network.inputs, *network.outputs)
    input_count = len(program.inputs)
    values = [program.values[n] for n in (*program.inputs, *program.outputs)]
    if [(v.dtype, v.nbytes) for v in values] != [(s.dtype, s.nbytes) for s in specs]:
        raise UnsupportedModel(
            "the GPU code's inputs and outputs would have other types or sizes than the model "
            "declares. Compile the model for a CPU instead"
        )
    launches = LaunchPlan(program, with_debug_copies=task.tapped)
    # Features, window and state are computed on the CPU, around the network's own functions.
    wrapper_file = wrapper_file_name(task.name) if needs_wrapper(task) else None
    prefix = f"{task.name}_net" if wrapper_file else task.name
    files = generate_files(task.name, program, launches, prefix=prefix, core=wrapper_file)
    memory = launches.memory
    io_tensors = [
        ArenaTensor(spec=spec, offset=WORD_BYTES * start)
        for spec, start in zip(specs, (*memory.input_starts, *memory.output_starts), strict=True)
    ]
    state = StateRange(offset=WORD_BYTES * memory.input_words, size=len(memory.first_state))
    compiled = Compiled(
        compiler=NAME,
        version=__version__,
        entry=f"{prefix}_run",
        init=f"{prefix}_setup",
        inputs=tuple(io_tensors[:input_count]),
        outputs=tuple(io_tensors[input_count:]),
        arena=ArenaPlan(size=WORD_BYTES * memory.words),
        stateful=state.size > 0,
        state=state if state.size else None,
        checked_inputs=tuple(map(program.inputs.index, find_checked_inputs(program))),
        checks_state=bool(find_checked_states(program)),
        sources=(f"{task.name}_cpu.c",),
        cflags=("-fno-strict-aliasing", "-fwrapv", "-ffp-contract=off"),
        weight_bytes=len(launches.constants.data),
        taps=tuple(describe_debug_copies(tuple(launches.debug_copies), program)),
        extras=tuple(path for path in files if "/" in path),
    )
    if wrapper_file:
        compiled, files = wrap_compiled_network(compiled, files, task)
    job_files.write(out, files)
    return compiled
