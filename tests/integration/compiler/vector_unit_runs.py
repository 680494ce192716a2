"""Runs kernels for a vector unit on this machine, with and without our model of that unit."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np

from tests.support.compiler.int8_graphs import S3, Network, draw_samples, find_wrong_outputs
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.schema import Model
from tests.support.compiler.operators.simulate import compile_for
from tinymlaas.contract.device import CapabilityClass, Core, Fpu
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files

ESP32 = CapabilityClass(core=Core.XTENSA_LX6, fpu=Fpu.SINGLE)


def separable() -> Model:
    net = Network(2, (1, 12, 12, 32)).conv(None, (3, 3)).conv(64, scales=[0.002])
    before = net.conv(None, (3, 3), (2, 2)).last
    return net.conv(64).add(before).finish()


def extremes() -> Model:
    """Every shift that TFLite has, the largest multipliers, and the forms for long windows."""
    powers = 2.0 ** np.arange(-33, 15).repeat(2) * np.resize([1, 1 - 2.0**-20], 96)
    return merged(
        [
            Network(1, (1, 3, 3, 8)).conv(96, scales=powers).finish(),
            Network(2, (1, 3, 3, 96)).conv(None, (2, 2), scales=powers[::-1]).finish(),
            Network(3, (1, 4, 4, 8))
            .conv(8, scales=[0.3, 0.5, 0.7, 1.3, 2.5, 0.25, 0.4, 9])
            .finish(),
            Network(4, (1, 1, 2, 16)).conv(1280).finish(),
            Network(4, (1, 1, 2, 1280)).conv(11).finish(),
            Network(5, (1, 7, 7, 8)).conv(None, (7, 7)).conv(9, (3, 3)).finish(),
            Network(6, (1, 530)).dense(9, 530).finish(),
            Network(7, (1, 9, 11, 24)).max_pool((2, 3), (2, 1)).max_pool((4, 5), (1, 2)).finish(),
        ]
    )


def source_of(folder: Path) -> str:
    return (folder / "out/model.c").read_text()


def fill_arena(compiled: Compiled, sample: list[np.ndarray]) -> bytearray:
    arena = bytearray(b"\xa5" * compiled.arena.size)
    for tensor, data in zip(compiled.inputs, sample, strict=True):
        arena[tensor.offset : tensor.offset + data.nbytes] = data.tobytes()
    return arena


def read_outputs(compiled: Compiled, arena: bytes) -> list[np.ndarray]:
    return [
        np.frombuffer(arena, t.spec.dtype.value, t.spec.size, t.offset) for t in compiled.outputs
    ]


def run_on_host(model: Model, folder: Path, target: CapabilityClass = S3) -> list[int]:
    """Run a module as plain C with sanitizers; return the numbers of its wrong outputs."""
    _, compiled = compile_for(model.to_bytes(), target, folder, {})
    (folder / "main.c").write_text(
        '#include <stdio.h>\n#include "out/model.c"\n'
        f"static _Alignas(16) uint8_t arena[{compiled.arena.size}];\n"
        "int main(void) { return !fread(arena, sizeof arena, 1, stdin) || net_run(arena)"
        " || !fwrite(arena, sizeof arena, 1, stdout); }\n"
    )
    checks = ["-fsanitize=address,undefined", "-fno-sanitize-recover=all", "-Wall", "-Werror"]
    subprocess.run(["gcc", "-std=c11", *checks, "main.c"], cwd=folder, check=True)
    arenas = (fill_arena(compiled, sample) for sample in draw_samples(model))
    ran = (subprocess.check_output(folder / "a.out", input=arena) for arena in arenas)
    return find_wrong_outputs(model, [read_outputs(compiled, each) for each in ran])


def run_without_vector_unit(model: Model, folder: Path, cache: Path, option: str):
    _, compiled = compile_for(model.to_bytes(), S3, folder, {"vector-unit": option})
    (folder / "out/model.c").write_text("#define TK_NO_PIE\n" + source_of(folder))
    library = build_library(job_files.read(folder / "out"), compiled, "net", S3)
    return run_module(library, "net", ESP32, compiled, draw_samples(model), cache=cache)
