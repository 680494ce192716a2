"""Compiles a model with IREE to an object of kernels, and C that calls them.

iree-compile runs in two parts. After its phase ``stream`` we take the packed weights. After its
phase ``hal`` we take the host program, which calls the kernels, and write it as C. So the module
needs none of IREE's runtime.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from iree.compiler import ir
from iree.compiler.tools.binaries import find_tool

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.exit_status import pass_on_outside_signal
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled, CompileTask
from tinymlaas.workers.compilers.iree import importers
from tinymlaas.workers.compilers.iree.host_program import ALIGNMENT, HostProgram, packed_weights
from tinymlaas.workers.compilers.iree.llvm_targets import llvm_target
from tinymlaas.workers.compilers.plugin_program import Arena

_OBJECT = "kernels.o"
_SOURCE = "model.c"
# These ask for a static object of CPU kernels that run on one thread, in the least memory.
_FLAGS = (
    "--iree-hal-target-device=local",
    "--iree-hal-local-target-device-backends=llvm-cpu",
    "--iree-execution-model=inline-dynamic",
    "--iree-stream-partitioning-favor=min-peak-memory",
    "--iree-torch-emit-async-entry-points=false",
    "--iree-llvmcpu-link-embedded=false",
    "--iree-llvmcpu-link-static",
    f"--iree-llvmcpu-static-library-output-path={_OBJECT}",
    "--iree-llvmcpu-debug-symbols=false",
    "--iree-llvmcpu-disable-distribution",
    "--mlir-disable-threading",
)
# Sections to remove: the tables of kernels, which only IREE's runtime reads, and the tables for
# unwinding the stack.
_UNUSED_SECTIONS = (".text.*_library_query", ".data.rel.ro*", ".ARM.ex*", ".eh_frame")
_CAUSE_OF_CRASH = re.compile(r"Assertion|LLVM ERROR|mlir::iree_compiler")
_NOTICE = """\
kernels.o was made by IREE {version} (https://iree.dev). It holds parts of IREE's built-in
libraries (Apache-2.0 WITH LLVM-exception) and of musl's mathematics (MIT).
"""


def compile_model(task: CompileTask, model: Path, out: Path, version: str) -> Compiled:
    """Compile a model with IREE, and write the kernel object and its C caller into `out`.

    Raises:
        UnsupportedModel: IREE refuses the model, or its program needs IREE's runtime.
    """
    target = llvm_target(task.target)
    entry = f"{task.name}_iree"
    flags = (*_FLAGS, *(f"--iree-llvmcpu-target-{n}={v}" for n, v in target.flags.items()))
    arena = Arena(ALIGNMENT)
    inputs = arena.place(task.summary.inputs)
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder)
        if task.format is ModelFormat.ONNX:
            importers.from_onnx(model, work / "input")
        else:
            importers.from_tflite(model, work / "input", for_riscv=target.is_riscv)
        try:
            weights = _compile_weights(work, flags)
        except UnsupportedModel:
            # IREE fills a hoisted constant of equal values at start-up, which needs its runtime.
            weights = _compile_weights(work, (*flags, "--iree-opt-const-expr-hoisting=false"))
        hal = _compile_to_phase(work, "stream", "hal", (*flags, "--compile-from=stream"))
        with ir.Context():
            program = HostProgram(ir.Module.parse(hal), entry, arena, inputs)
        if program.kernels:
            _export_kernel_symbols(target.objcopy, work / _OBJECT, out / _OBJECT, program)
    (out / _SOURCE).write_text(program.source(weights), newline="\n")
    (out / "NOTICE.iree").write_text(_NOTICE.format(version=version), newline="\n")
    outputs = zip(task.summary.outputs, program.output_offsets, strict=True)
    return Compiled(
        compiler="iree",
        version=version,
        entry=entry,
        inputs=inputs,
        outputs=tuple(ArenaTensor(spec=spec, offset=offset) for spec, offset in outputs),
        arena=ArenaPlan(size=arena.size, alignment=ALIGNMENT),
        sources=(_SOURCE,),
        objects=(_OBJECT,) if program.kernels else (),
        weight_bytes=len(weights),
        options=task.options,
    )


def _compile_weights(work: Path, flags: Sequence[str]) -> bytes:
    """Run iree-compile up to its ``stream`` phase, and return the model's packed weights."""
    stream = _compile_to_phase(work, "input", "stream", flags)
    with ir.Context():
        return packed_weights(ir.Module.parse(stream))


def _compile_to_phase(work: Path, source: str, phase: str, flags: Sequence[str]) -> str:
    """Run iree-compile on `source` up to `phase`; return the MLIR, also saved as file `phase`."""
    tool = Path(find_tool("iree-compile"))
    command = [str(tool), source, f"--compile-to={phase}", "-o", phase, *flags]
    # Its $ORIGIN needs /proc/self/exe, which it lacks in a pod: docs/design/sandbox-and-signing.md.
    variables = os.environ | {"LD_LIBRARY_PATH": str(tool.parent)}
    process = subprocess.run(command, cwd=work, env=variables, capture_output=True, check=False)
    log = process.stderr.decode(errors="replace")
    pass_on_outside_signal(process.returncode)
    if process.returncode:
        sys.stderr.write(log)
        errors = [line.partition("error: ")[2] for line in log.splitlines() if "error: " in line]
        if process.returncode > 0 and errors:
            raise UnsupportedModel(f"IREE cannot compile it: {errors[0]}. Try another --compiler")
        # A crash's log has its assertion, if there is one, and then the stack.
        words = next((line for line in log.splitlines() if _CAUSE_OF_CRASH.search(line)), "")
        sys.exit(f"iree-compile ended with status {process.returncode} {words[:300]}".rstrip())
    return (work / phase).read_text()


def _export_kernel_symbols(
    objcopy: str, source: Path, destination: Path, program: HostProgram
) -> None:
    """Copy IREE's object file with objcopy, renaming its kernels and making them global."""
    command = [objcopy, "--strip-debug", *(f"--remove-section={n}" for n in _UNUSED_SECTIONS)]
    # `supplied` are the functions that the kernels call and that our C defines.
    command += [f"--redefine-sym={a}={b}" for a, b in (program.kernels | program.supplied).items()]
    command += [f"--globalize-symbol={symbol}" for symbol in program.kernels.values()]
    subprocess.run([*command, str(source), str(destination)], check=True)
