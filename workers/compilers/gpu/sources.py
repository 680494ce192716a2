"""Writes a GPU module's files: the kernels in CUDA and WGSL, the constants, and the runners.

A runner is the host code that launches the kernels: on CUDA, on WebGPU, or on the CPU.
"""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
from jinja2 import Environment, FileSystemLoader, StrictUndefined

from tinymlaas.compiler.emit.binary_weights import embed_file
from tinymlaas.compiler.kernels.common.library import inline_library_files
from tinymlaas.compiler.layers.finite_checks import (
    NO_ANSWER_BYTES,
    find_checked_inputs,
    find_checked_states,
    find_saturating_states,
)
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.contract.compiler_names import weights_path_macro
from tinymlaas.module.verify import gpu_runner
from tinymlaas.workers.compilers.gpu.kernels.float_elements import C_FUNCTIONS, WGSL_FUNCTIONS
from tinymlaas.workers.compilers.gpu.language.expressions import WORD_BYTES
from tinymlaas.workers.compilers.gpu.language.printing import print_cuda, print_wgsl
from tinymlaas.workers.compilers.gpu.launches import LaunchPlan
from tinymlaas.workers.compilers.gpu.memory import MemoryPlan


def generate_files(
    name: str, program: Program, launches: LaunchPlan, *, prefix: str, core: str | None
) -> dict[str, bytes]:
    """Generate a GPU module's files, by path below ``src/``.

    The runners' functions begin with `prefix`. `core` is the C file that calls them, if the module
    has features, a stream or state.
    """
    kernels = launches.kernels
    memory = launches.memory
    constants = bytes(launches.constants.data)
    iterations = max(kernel.iterations for kernel in kernels)
    plan = {
        "memory_bytes": WORD_BYTES * memory.words,
        "input_bytes": WORD_BYTES * memory.input_words,
        "state_bytes": len(memory.first_state),
        "output_bytes": WORD_BYTES * memory.output_words,
        "launches": [(kernel.name, kernel.blocks) for kernel in kernels],
        "iterations": iterations,
        **_plan_finite_checks(program, memory),
    }
    if core is not None:
        plan |= {"core": core, "network": prefix}
    templates = Environment(  # noqa: S701 - C, not HTML
        loader=FileSystemLoader(Path(__file__).parent / "runners"),
        undefined=StrictUndefined,
        trim_blocks=True,
        keep_trailing_newline=True,
    )

    def render(template: str, **variables: object) -> str:
        return templates.get_template(f"{template}.j2").render(
            plan, name=name, prefix=prefix, core=core, **variables
        )

    cuda = render("functions.h", c_names=C_FUNCTIONS) + "\n".join(map(print_cuda, kernels))
    shader = render("functions.wgsl", builtin_functions=WGSL_FUNCTIONS)
    shader += "\n".join(map(print_wgsl, kernels))
    members = [f"  int words[{len(constants) // WORD_BYTES}];"]
    embedded_file = embed_file(name, "constants.bin", constants, members)
    float_tests, _ = inline_library_files(["nn_huge.h"])
    texts = {
        f"{name}_kernels.h": cuda,
        f"{name}_plan.h": render("plan.h", kernels=kernels, float_tests=float_tests),
        f"{name}_cpu.c": render("cpu.c"),
        "gpu/constants": render(
            "constants",
            constant_bytes=len(constants),
            embedded_file=embedded_file,
            path_macro=weights_path_macro(name),
            checksum=_sum_words(constants),
        ),
        "gpu/cuda.cu": render("cuda.cu"),
        "gpu/webgpu.c": render(
            "webgpu.c",
            shader=map(json.dumps, shader.splitlines(True)),
            has_long_loops=iterations > gpu_runner.LLVMPIPE_ITERATIONS,
        ),
        "gpu/kernels.wgsl": shader,
        "gpu/plan.json": json.dumps(plan),
        "gpu/run.py": Path(gpu_runner.__file__).read_text(),
    }
    return {path: text.encode() for path, text in texts.items()} | {"gpu/constants.bin": constants}


def _sum_words(content: bytes) -> int:
    """Return word 0 + 3 × word 1 + 5 × word 2 and so on, modulo 2^32."""
    words = np.frombuffer(content, "<u4")
    return int(words @ np.arange(1, 2 * len(words), 2, dtype=np.uint32))


def _plan_finite_checks(program: Program, memory: MemoryPlan) -> dict[str, list[dict[str, int]]]:
    """Return the parts of the arena by which each runner guards the state, as a CPU's module does.

    The runner tests them on the CPU, since WGSL leaves open what a kernel makes of NaN.
    """
    saturating_states = find_saturating_states(program)

    def describe_floats(number: int) -> dict[str, int]:
        return {
            "offset": WORD_BYTES * memory.starts[number],
            "count": program.values[number].nbytes // WORD_BYTES,
            "saturates": number in saturating_states,
        }

    outputs = [program.values[number] for number in program.outputs]
    return {
        "checked_inputs": list(map(describe_floats, find_checked_inputs(program))),
        "checked_states": list(map(describe_floats, find_checked_states(program))),
        "no_answer": [
            {"offset": WORD_BYTES * start, "size": value.nbytes, "byte": byte}
            for value, start in zip(outputs, memory.output_starts, strict=True)
            if (byte := NO_ANSWER_BYTES.get(value.dtype)) is not None
        ],
    }
