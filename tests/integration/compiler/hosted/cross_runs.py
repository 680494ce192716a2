"""Builds a module for a core of Linux or WebAssembly, and runs it once."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.targets.cores import record_of

ALL_BUT_VNNI = '-D__builtin_cpu_supports(x)=!__builtin_strstr(x, "vnni")'
"""With this flag, a program takes the processor to have AVX-512, but no kind of VNNI."""

_MAIN = """
#include "model.c"
_Alignas(16) uint8_t arena[SIZE];
#ifndef __wasm__
#include <stdio.h>
int main(void) {
  return !fread(arena, SIZE, 1, stdin) || m_run(arena) || !fwrite(arena, SIZE, 1, stdout);
}
#endif
"""
_NODE = """
const { exports } = new WebAssembly.Instance(new WebAssembly.Module(fs.readFileSync("main")));
const given = fs.readFileSync(0);
const arena = new Uint8Array(exports.memory.buffer, exports.arena.value, given.length);
arena.set(given), exports.m_run(arena.byteOffset), process.stdout.write(arena);
"""


def build_program(built: BuiltModule, core: Core, folder: Path, *flags: str) -> list[str]:
    """Compile the program ``main`` in `folder`; return the command that usually runs it."""
    toolchain = toolchain_for(core)
    built.write(folder)
    (folder / "main.c").write_text(_MAIN)
    command = [toolchain.path(toolchain.compiler), *toolchain.cflags(CapabilityClass(core=core))]
    command += ["-std=c11", "-Wall", "-Wextra", "-Wconversion", "-Werror"]
    command += [*flags, f"-DSIZE={built.layout.size}", "main.c", "-o", "main", "-lm"]
    record = record_of(core)
    runner = [record.runner, "-cpu", record.runner_cpu] if record.runner else []
    if core is Core.WASM32:
        command += ["-nostdlib", "-Wl,--no-entry,--export=m_run,--export=arena", "-lc"]
        runner = ["node", "-e", _NODE]
    subprocess.run([*command, *["-static"] * bool(runner)], cwd=folder, check=True)
    return runner


def run_program(
    built: BuiltModule, folder: Path, runner: Sequence[str], inputs: Mapping[int, np.ndarray]
) -> Iterator[np.ndarray]:
    """Yield each output, flattened, for the `inputs` by their tensors' numbers."""
    arena = bytearray(b"\xff" * built.layout.size)
    places = built.layout.values
    for number, data in inputs.items():
        arena[places[number] : places[number] + data.nbytes] = data.tobytes()
    after = subprocess.check_output([*runner, "./main"], input=arena, cwd=folder)
    for number in built.program.outputs:
        value = built.program.values[number]
        yield np.frombuffer(after[places[number] :][: value.nbytes], value.dtype.value)
