"""Runs a TFLite model in TFLM's own interpreter, and as our C on this machine."""

from __future__ import annotations

import ctypes
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
import pytest

from tests.support import libraries
from tinymlaas.compiler.switches import OPTIONS, parse
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.workers.compilers.native.compile_model import BuiltModule, build

ALL_OFF = {name: "off" for name, allowed in OPTIONS.items() if allowed == ("on", "off")}
HOST = CapabilityClass(core=Core.HOST)
# Tests of kernels have gcc optimise, for its warnings and its use of the rules of aliasing. Tests
# of which kernels a graph becomes need not, and compile in less than half the time.
OPTIMISED, UNOPTIMISED = ("-O1",), ("-O0",)
_ARENA = 4 << 20


class Oracle:
    """The real TFLM interpreter."""

    def __init__(self, data: bytes) -> None:
        package = pytest.importorskip(
            "tflite_micro", reason="the oracle (PyPI tflite-micro) is not installed"
        )
        self.interpreter = package.runtime.Interpreter.from_bytes(data, arena_size=_ARENA)

    def run(self, inputs: Sequence[np.ndarray], outputs: int) -> list[np.ndarray]:
        for number, value in enumerate(inputs):
            self.interpreter.set_input(value, number)
        self.interpreter.invoke()
        return [np.array(self.interpreter.get_output(number)) for number in range(outputs)]


class Module:
    """A module built with the host's compiler and called in this process."""

    def __init__(self, built: BuiltModule, folder: Path, flags: Sequence[str] = OPTIMISED) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        strict = ["-std=c11", "-Wall", "-Wextra", "-Werror", "-fstrict-aliasing"]
        own = [flag for flag in built.cflags if flag != "-DNN_MEMX"]
        self.library = libraries.load(built.write(folder), [*strict, *own, *flags])
        self.built = built
        # a guard behind the arena shows writes past its end
        size = max(built.layout.size, built.arena_bytes)  # a module in steps has a flag at the end
        self.raw = np.full(size + 128, 0xA5, np.uint8)
        self.start = -self.raw.ctypes.data % 16
        self.arena = self.raw[self.start : self.start + size]
        self.arena[:] = np.random.default_rng(7).integers(0, 256, self.arena.size)
        if built.module.init_name:
            assert self._call(built.module.init_name) == 0

    def _call(self, name: str) -> int:
        return getattr(self.library, name)(ctypes.c_void_p(self.arena.ctypes.data))

    def run(self, inputs: Sequence[np.ndarray]) -> list[np.ndarray]:
        program, layout = self.built.program, self.built.layout
        for number, value in zip(program.inputs, inputs, strict=True):
            start = layout.values[number]
            self.arena[start : start + value.nbytes] = np.frombuffer(value.tobytes(), np.uint8)
        assert self._call("m_run") == 0
        assert (self.raw[: self.start] == 0xA5).all()
        assert (self.raw[self.start + self.arena.size :] == 0xA5).all()
        results = []
        for number in program.outputs:
            value, start = program.values[number], layout.values[number]
            data = self.arena[start : start + value.nbytes].tobytes()
            results.append(np.frombuffer(data, value.dtype.value).reshape(value.shape))
        return results


def compiled(
    data: bytes,
    folder: Path,
    options: Mapping[str, str] | None = None,
    target: CapabilityClass = HOST,
    flags: Sequence[str] = OPTIMISED,
) -> Module:
    """Compile `data` and load the module."""
    return Module(build(data, "m_run", target, parse(options or {})), folder, flags)


def assert_equal(got: Sequence[np.ndarray], want: Sequence[np.ndarray], note: str = "") -> None:
    """Compare outputs bit for bit."""
    for number, (a, b) in enumerate(zip(got, want, strict=True)):
        if not np.array_equal(a, b.reshape(a.shape)):  # far quicker than what explains it
            np.testing.assert_array_equal(a, b.reshape(a.shape), err_msg=f"output {number} {note}")
