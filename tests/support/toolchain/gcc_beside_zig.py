"""Builds and runs MLPerf Tiny's int8 models with both toolchains."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import numpy as np

from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain import board_fit
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.system import tool_paths
from tinymlaas.targets import catalog, speed
from tinymlaas.workers.compilers.native import plugin as native

MODELS = ("ad", "kws", "ic", "vww")
BOARDS = ("nucleo-l4r5zi", "rpi-pico", "nucleo-h743zi", "rpi-pico2", "esp32-c3-devkitm-1")


@dataclass(frozen=True)
class Result:
    """What one toolchain made of a model."""

    cycles: int
    flash_bytes: int
    stack_bytes: int
    output: bytes


def compare(model: Path, board: str, cache: Path) -> tuple[Result, Result]:
    """Return the results of gcc and of zig for `model` on `board`."""
    gcc, zig = _build_and_run(model, board, cache)
    return gcc, zig


def _build_and_run(model: Path, board: str, cache: Path) -> Iterator[Result]:
    device = catalog.get(board)
    found = inspect(model.read_bytes(), model.name)
    target = device.capability_class()
    task = CompileTask(
        name="net",
        model=model.name,
        format=found.format,
        summary=found.summary,
        target=target,
        kernels=native.PORTABLE,
    )
    with tempfile.TemporaryDirectory() as folder:
        compiled = native.compile(task, found.model, Path(folder))
        files = job_files.read(Path(folder))
    rng = np.random.default_rng(0)
    sample = [rng.integers(-128, 128, each.spec.shape, np.int8) for each in compiled.inputs]
    for toolchain in (tool_paths.GCC, tool_paths.ZIG):
        with mock.patch.dict(os.environ, {tool_paths.VARIABLE: toolchain}):
            library = build_library(files, compiled, "net", target, cache=cache)
            flash = board_fit.link(library, "net", target, cache=cache).flash_bytes
            ran = run_module(library, "net", target, compiled, [sample], cache=cache, layers=())
        if ran.work is None:
            raise RuntimeError("this machine cannot trace a run")
        cycles = speed.estimate_cycles(ran.work.total, device)
        yield Result(cycles, flash, ran.stack_bytes or 0, ran.outputs[0][0].tobytes())
