"""The compiler plugin interface for ``gpu``: describe, supports, compile."""

from __future__ import annotations

from importlib import metadata
from pathlib import Path

from tinymlaas.compiler.lower.onnx_operators import FLOAT_OPERATORS, INTEGER_OPERATORS
from tinymlaas.compiler.lower.table import BEYOND_INTEGERS, BEYOND_TFLM, LOOPS, OPERATORS
from tinymlaas.compiler.memory.debug_copies import describe_debug_copies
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
    Support,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.sandbox import job_files

NAME = "gpu"
_TVM = "apache-tvm"
# Operators that our compiler can lower, but for whose layers there is no GPU kernel.
_WITHOUT_KERNEL = {
    *("ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE", "SVDF", "GRU", "LSTM"),
    *("RESIZE_BILINEAR", "RESIZE_NEAREST_NEIGHBOR", "TRANSPOSE_CONV", "ConvTranspose", "Resize"),
    *("UNIDIRECTIONAL_SEQUENCE_LSTM", "RECURRENT", "ACTIVATION"),
}


def _list_operators() -> tuple[OperatorSupport, ...]:
    """Return the operators that our own compiler lowers, less those without a GPU kernel."""
    tflite = ModelFormat.TFLITE
    onnx = ModelFormat.ONNX
    float32 = DType.FLOAT32
    # A row has a format, a type, operator names, and whether they match TFLite Micro bit for bit.
    rows = [(onnx, dtype, set(names), False) for dtype, names in INTEGER_OPERATORS.items()]
    rows.append((onnx, float32, set(FLOAT_OPERATORS), False))
    for dtype in (DType.INT8, DType.UINT8, DType.INT32, float32):
        floats = {*BEYOND_INTEGERS[float32]} - {"WHILE"} if dtype is float32 else set()
        inexact = {*BEYOND_TFLM, *floats, *(LOOPS if dtype is DType.INT8 else ())}
        rows += [
            (tflite, dtype, {*OPERATORS[dtype]} - inexact, True),
            (tflite, dtype, inexact, False),
        ]
    return tuple(
        OperatorSupport(
            format=fmt, dtype=dtype, operators=tuple(sorted(names - _WITHOUT_KERNEL)), exact=exact
        )
        for fmt, dtype, names, exact in rows
    )


def describe() -> CompilerDescription:
    """Describe the GPU compiler's version and supported operators, without importing TVM."""
    return CompilerDescription(
        name=NAME,
        version=metadata.version(_TVM),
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
    from tinymlaas.compiler.pipeline import to_graph, to_program, unroll_while_loops
    from tinymlaas.compiler.wrapper import needs_wrapper, wrap_compiled_network, wrapper_file_name
    from tinymlaas.workers.compilers.gpu.launches import LaunchPlan
    from tinymlaas.workers.compilers.gpu.sources import generate_files

    switches = parse(compile_task_options(task))
    program = to_program(unroll_while_loops(to_graph(model, task.format, switches)), switches)
    # The GPU computes only the bare network, so the program must have its inputs and outputs.
    network = task.summary.unstreamed()
    specs = (*network.inputs, *network.outputs)
    input_count = len(program.inputs)
    values = [program.values[n] for n in (*program.inputs, *program.outputs)]
    if [(v.dtype, v.nbytes) for v in values] != [(s.dtype, s.nbytes) for s in specs]:
        raise UnsupportedModel("its inputs and outputs are not computed as the model declares them")
    launches = LaunchPlan(program, with_debug_copies=task.tapped)
    # Features, window and state are computed on the CPU, around the network's own functions.
    wrapper_file = wrapper_file_name(task.name) if needs_wrapper(task) else None
    prefix = f"{task.name}_net" if wrapper_file else task.name
    files = generate_files(task.name, launches, input_count, prefix=prefix, core=wrapper_file)
    # `launches.ends` has the offset of each input and output, in words of 4 bytes.
    io_tensors = [
        ArenaTensor(spec=s, offset=4 * word_offset)
        for s, word_offset in zip(specs, launches.ends, strict=False)
    ]
    compiled = Compiled(
        compiler=NAME,
        version=metadata.version(_TVM),
        entry=f"{prefix}_run",
        init=f"{prefix}_setup",
        inputs=tuple(io_tensors[:input_count]),
        outputs=tuple(io_tensors[input_count:]),
        arena=ArenaPlan(size=4 * launches.words),
        sources=(f"{task.name}_cpu.c",),
        cflags=("-fno-strict-aliasing", "-fwrapv", "-ffp-contract=off"),
        weight_bytes=len(launches.constants.data),
        taps=tuple(describe_debug_copies(tuple(launches.kept), program)),
        extras=tuple(path for path in files if "/" in path),
    )
    if wrapper_file:
        compiled, files = wrap_compiled_network(compiled, files, task)
    job_files.write(out, files)
    return compiled
