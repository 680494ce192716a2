"""Compile a model as the service does, and run the module on a simulated core."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu, Mve
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.models.summary import summarise
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import RunResult, run_module
from tinymlaas.sandbox import job_files
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.compilers.native import plugin

NAME = "net"
CORES = {
    "m0+": CapabilityClass(core=Core.CORTEX_M0PLUS),
    "m3": CapabilityClass(core=Core.CORTEX_M3),
    "m4": CapabilityClass(core=Core.CORTEX_M4, fpu=Fpu.SINGLE, dsp=True, float_abi=FloatAbi.HARD),
    "m7": CapabilityClass(core=Core.CORTEX_M7, fpu=Fpu.SINGLE, dsp=True, float_abi=FloatAbi.HARD),
    "m33": CapabilityClass(core=Core.CORTEX_M33, fpu=Fpu.SINGLE, dsp=True, float_abi=FloatAbi.HARD),
    "m55": CapabilityClass(
        core=Core.CORTEX_M55,
        fpu=Fpu.SINGLE,
        dsp=True,
        mve=Mve.FLOAT,
        float_abi=FloatAbi.HARD,
    ),
    "rv32": CapabilityClass(core=Core.RV32IMAC),
}


def compile_for(
    data: bytes, target: CapabilityClass, folder: Path, options: Mapping[str, str]
) -> tuple[CompileTask, Compiled]:
    """Return the task and what the plugin wrote into ``folder/out``."""
    fmt = ModelFormat.TFLITE if data[4:8] == b"TFL3" else ModelFormat.ONNX
    task = CompileTask(
        name=NAME,
        model="model.tflite",
        format=fmt,
        summary=summarise(data, fmt),
        target=target,
        kernels="portable",
        options=dict(options),
    )
    (folder / "out").mkdir(parents=True)
    return task, plugin.compile(task, data, folder / "out")


def simulate(
    data: bytes,
    target: CapabilityClass,
    folder: Path,
    samples: Sequence[Sequence[np.ndarray]],
    options: Mapping[str, str] | None = None,
) -> tuple[Compiled, RunResult]:
    """Build the module for `target` and run it on `samples`."""
    task, compiled = compile_for(data, target, folder, options or {})
    cache = from_environment().toolchain_cache
    files = job_files.read(folder / "out")
    library = build_library(files, compiled, task.name, target, cache=cache)
    return compiled, run_module(library, task.name, target, compiled, samples, cache=cache)
