"""Compiles streams for this machine, and computes what they must give with the whole model."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from tests.support import libraries
from tinymlaas.compiler.wrapper import wrap_compiled_network
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.summary import inspect
from tinymlaas.sandbox import job_files
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native import plugin as native

M4 = CapabilityClass(core=Core.CORTEX_M4, dsp=True)
_GUARD = 64


class Module:
    """The plain C of a Cortex-M4's module, in an arena that begins as garbage."""

    def __init__(
        self, file: bytes, folder: Path, options=None, *, wrapped=False, flags=("-O0",), **asked
    ) -> None:
        """If `wrapped`, only the bare network is compiled, and the wrapper makes it a stream."""
        found = inspect(file, "model")
        found = add_stream_summary(found, StreamRequest(**asked)) if asked else found
        self.summary, self.notes = found.summary, "\n".join(found.notes)
        about = {"format": found.format, "summary": found.summary, "options": options or {}}
        task = CompileTask(name="net", model="model", target=M4, kernels="portable", **about)
        folder.mkdir(parents=True, exist_ok=True)
        if wrapped:
            bare = task.model_copy(update={"summary": task.summary.unstreamed()})
            network = native.compile(bare, found.model, folder)
            compiled, files = wrap_compiled_network(network, job_files.read(folder), task)
            job_files.write(folder := folder / "wrapped", files)
        else:
            compiled = native.compile(task, found.model, folder)
        self.compiled = compiled
        flags = ["-std=c11", "-Wall", "-Wextra", "-Werror", *compiled.cflags, *flags]
        first, *others = (folder / source for source in compiled.sources)
        self._library = libraries.load(first, [*flags, *map(str, others)])
        self._memory = np.full(compiled.arena.size + 2 * _GUARD, 0x5A, np.uint8)
        self._start = _GUARD - self._memory.ctypes.data % 16
        self._arena = self._memory[self._start :][: compiled.arena.size]
        self.reset()

    def _call(self, function: str, *arguments: int, status: int = 0) -> None:
        arena = ctypes.c_void_p(self._arena.ctypes.data)
        assert getattr(self._library, function)(arena, *arguments) == status
        around = (self._memory[: self._start], self._memory[self._start + len(self._arena) :])
        assert all((each == 0x5A).all() for each in around), "it wrote outside its arena"

    def reset(self) -> None:
        if self.compiled.init:
            self._call(self.compiled.init)

    def lose_all_but_the_state(self) -> None:
        """Do what the header allows firmware to do between two inferences."""
        state = self.compiled.state
        place = slice(state.offset, state.offset + state.size)
        saved = self._arena[place].copy()
        self._arena[:] = 0xC3
        if state.needs_init:
            self.reset()
        self._arena[place] = saved

    def run(self, inputs: Sequence[np.ndarray], status=0, *, in_steps=False) -> list[np.ndarray]:
        for tensor, value in zip(self.compiled.inputs, inputs, strict=True):
            assert (value.shape, value.dtype) == (tensor.spec.shape, tensor.spec.dtype.value)
            self._arena[tensor.offset :][: value.nbytes] = np.frombuffer(value.tobytes(), np.uint8)
        if in_steps:
            for step in range(self.compiled.steps):
                self._call(f"{self.compiled.entry}_step", step, status=status)
        else:
            self._call(self.compiled.entry, status=status)
        outputs = [
            np.ndarray(out.spec.shape, out.spec.dtype.value, self._arena, out.offset).copy()
            for out in self.compiled.outputs
        ]
        if self.compiled.state:
            self.lose_all_but_the_state()
        return outputs


def recording(spec: TensorSpec, axis: int, steps: int, rng: np.random.Generator) -> np.ndarray:
    """Return a window of real zeros, and `steps` random ones after it."""
    shape = (*spec.shape[:axis], steps, *spec.shape[axis + 1 :])
    scale, zero = spec.quantization.model_dump().values() if spec.quantization else (1, 0)
    signal = rng.normal(size=shape) / scale + zero
    signal = signal.round().clip(-128, 127) if spec.quantization else signal
    return np.concatenate([np.full(spec.shape, zero), signal], axis).astype(spec.dtype.value)


def ending(signal: np.ndarray, axis: int, end: int, steps: int) -> np.ndarray:
    return signal.take(range(end - steps, end), axis)
