"""Compiles a model for the board gpu, and runs its kernels in each way that needs no GPU."""

from __future__ import annotations

import ctypes
import json
import os
import pickle
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from tests.support.compiler.operators.running import HOST
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain import c_interface
from tinymlaas.workers.compilers.gpu import plugin

Samples = Sequence[Sequence[np.ndarray]]
_RUN = """
import pickle, sys
from src.gpu.run import Module
module = Module(".", sys.argv[1])
pickle.dump([module(*inputs) for inputs in pickle.load(sys.stdin.buffer)], sys.stdout.buffer)
"""


def write_mock_nvcc(folder: Path) -> None:
    """Write an nvcc that builds run.py's library with g++ and our ``cuda_runtime.h``."""
    compiler = f'g++ -shared -fPIC -fwrapv -ffp-contract=off "-I{Path(__file__).parent}" -xc++'
    (folder / "nvcc").write_text(f'#!/bin/sh\nexec {compiler} "$4" "$5" "$6" "$7"\n')
    (folder / "nvcc").chmod(0o755)


class GpuModule:
    """A module in a folder. Each way of running it begins anew, and takes the samples in turn."""

    def __init__(self, model: bytes, folder: Path) -> None:
        inspection = inspect(model, "model")
        summary = inspection.summary
        task = CompileTask(name="m", model="m", format=summary.format, summary=summary, target=HOST)
        self.folder = folder
        self.compiled = plugin.compile(task, inspection.model, folder / "src")
        assert not plugin.supports(task).reasons, "a job would be refused before it is compiled"
        (folder / "src/m.h").write_text(c_interface.generate_header("m", self.compiled))
        manifest = {"name": "m", **self.compiled.model_dump()}
        (folder / "manifest.json").write_text(json.dumps(manifest))

    @property
    def kernels(self) -> list[str]:
        """The kind of each kernel, such as "convolution"."""
        launches = json.loads((self.folder / "src/gpu/plan.json").read_text())["launches"]
        return [name.partition("_")[2] for name, _ in launches]

    def run_as_c(self, samples: Samples) -> list[list[np.ndarray]]:
        """Run the module's own library for a CPU, built in another working directory."""
        compiled = self.compiled
        library_file = self.folder / "cpu.so"
        command = ["gcc", "-std=c11", "-Wall", "-Wextra", "-Werror", *compiled.cflags, "-shared"]
        command += ["-fPIC", self.folder / "src/m_cpu.c", "-lm", "-o", library_file]
        subprocess.run(command, cwd=self.folder.parent, check=True)
        library = ctypes.CDLL(str(library_file))
        arena = np.full(compiled.arena.size, 0xA5, np.uint8)
        address = ctypes.c_void_p(arena.ctypes.data)
        input_views, output_views = (
            [np.ndarray(t.spec.shape, t.spec.dtype.value, arena, t.offset) for t in side]
            for side in (compiled.inputs, compiled.outputs)
        )
        assert library.m_setup(address) == 0
        outputs = []
        for inputs in samples:
            for view, array in zip(input_views, inputs, strict=True):
                view[...] = array
            assert library.m_run(address) == 0
            outputs.append([view.copy() for view in output_views])
        return outputs

    def run_on_mock(self, samples: Samples) -> list[list[np.ndarray]]:
        """Run the CUDA runner, with a thread of its own for each of a block's threads."""
        write_mock_nvcc(self.folder)
        return self._run_python("cuda", samples)

    def run_by_webgpu(self, samples: Samples) -> list[list[np.ndarray]]:
        """Run the shader, on Mesa's software device if there is no GPU."""
        return self._run_python("webgpu", samples)

    def _run_python(self, api: str, samples: Samples) -> list[list[np.ndarray]]:
        # In a process of its own: Mesa's LLVM must not meet those that other tests have loaded.
        answer = subprocess.check_output(
            [sys.executable, "-c", _RUN, api],
            cwd=self.folder,
            env=os.environ | {"PATH": f"{self.folder}{os.pathsep}{os.environ['PATH']}"},
            input=pickle.dumps(samples),
        )
        return pickle.loads(answer)
