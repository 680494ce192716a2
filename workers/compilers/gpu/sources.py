"""Writes a GPU module's files: the kernels in CUDA and WGSL, the constants, and the runners.

A runner is the host code that launches the kernels: on CUDA, on WebGPU, or on the CPU.
"""

from __future__ import annotations

import json
from pathlib import Path

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from tinymlaas.compiler.emit.binary_weights import embed_file
from tinymlaas.module.verify import gpu_runner
from tinymlaas.workers.compilers.gpu.kernels.float_elements import C_FUNCTIONS, WGSL_FUNCTIONS
from tinymlaas.workers.compilers.gpu.language.expressions import WORD_BYTES
from tinymlaas.workers.compilers.gpu.language.printing import print_cuda, print_wgsl
from tinymlaas.workers.compilers.gpu.launches import LaunchPlan


def generate_files(
    name: str, launches: LaunchPlan, *, prefix: str, core: str | None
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
    texts = {
        f"{name}_kernels.h": cuda,
        f"{name}_plan.h": render("plan.h", kernels=kernels),
        f"{name}_cpu.c": render("cpu.c"),
        "gpu/constants": render(
            "constants", constant_bytes=len(constants), embedded_file=embedded_file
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
