"""Builds a model with a built-in compiler, links it and runs it on a board's core."""

from __future__ import annotations

import tempfile
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.numerics import compare
from tinymlaas.models.reference import open_reference
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.board_fit import link
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog


@dataclass(frozen=True)
class Figures:
    """`error` is the difference from the reference, as a share of the output's range."""

    instructions: int
    flash: int
    ram: int
    arena: int
    error: float


def measure(plugin, data: bytes, board: str, cache: Path, **options: str) -> Figures:
    found, target = inspect(data, "model"), catalog.get(board).capability_class()
    task = CompileTask(
        name="net",
        model="model",
        format=found.format,
        summary=found.summary,
        target=target,
        kernels=plugin.describe().kernels[0],
        options=options,
    )
    with tempfile.TemporaryDirectory() as folder:
        try:
            compiled = plugin.compile(task, found.model, Path(folder))
        except UnsupportedModel:  # as in a race, the last kernels are the spare
            task = task.model_copy(update={"kernels": plugin.describe().kernels[-1]})
            compiled = plugin.compile(task, found.model, Path(folder))
        library = build_library(job_files.read(Path(folder)), compiled, "net", target, cache=cache)
    sizes, inputs = link(library, "net", target, cache=cache), golden_inputs(found.summary, 2)
    ran = run_module(library, "net", target, compiled, inputs, cache=cache)
    reference = open_reference(found.model, found.format, found.summary.dtype)
    numerics = compare([*map(reference.run, inputs)], ran.outputs, [1.0] * len(compiled.outputs))
    ram = sizes.ram_bytes + (ran.stack_bytes or 0)
    return Figures(
        ran.instructions, sizes.flash_bytes, ram, compiled.arena.size, numerics.max_rel_error
    )
