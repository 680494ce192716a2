"""Runs a module for an NPU on this machine: its C by gcc, its streams by the interpreter."""

from __future__ import annotations

import ctypes
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path

import numpy as np

from tests.support.compiler.operators.networks import KIND, conv, depthwise, int32, weights_of
from tests.support.compiler.operators.options import AddOptions, SoftmaxOptions
from tests.support.compiler.operators.random_cases import values
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.module.verify.ethos_u.commands import decode
from tinymlaas.module.verify.ethos_u.interpreter import execute
from tinymlaas.workers.compilers.ethos_u.compile_model import build

# The declarations are those of ethosu_driver.h in Arm's ethos-u-core-driver. Built with
# ETHOSU_MULTI_VARIANT, its ethosu_driver.c (2.0) reserves NULL, and ethosu_invoke_v3 takes that.
DRIVER = """
#include <stddef.h>
#include <stdint.h>
struct ethosu_driver { int reserved; } only;
int multi_variant;
int (*npu)(const void *, size_t, uint64_t, size_t, size_t);
struct ethosu_driver *ethosu_reserve_driver(void) {
  return multi_variant || only.reserved++ ? NULL : &only;
}
void ethosu_release_driver(struct ethosu_driver *driver) { if (driver) driver->reserved = 0; }
int ethosu_invoke_v3(struct ethosu_driver *driver, const void *data, const int size,
                     uint64_t *const bases, const size_t *sizes, const int count, void *user) {
  if (!driver && !multi_variant) return -1;
  return count == 2 && !user ? npu(data, size, bases[0], sizes[0], sizes[1]) : -1;
}
#include "npu.c"
"""


class Module:
    """A compiled model. `calls` counts the driver's, which answers `status`."""

    def __init__(self, data: bytes, accelerator: str, folder: Path, **options: object) -> None:
        # The kernels of a Cortex-M3 are plain C.
        target = CapabilityClass(core=Core.CORTEX_M3, accelerator=accelerator)
        self.made = build(data, "m", target, **options)
        self.made.write(folder)
        (folder / "driver.c").write_text(DRIVER)
        flags = ["-std=c11", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o", "m.so"]
        flags += self.made.built.cflags
        subprocess.run(["gcc", *flags, "model.c", "driver.c", "-lm"], cwd=folder, check=True)
        self._library = ctypes.CDLL(str(folder / "m.so"))
        self._hook = ctypes.CFUNCTYPE(ctypes.c_int, *[ctypes.c_size_t] * 5)(self._npu)
        address = ctypes.cast(self._hook, ctypes.c_void_p).value
        ctypes.c_void_p.in_dll(self._library, "npu").value = address
        self.arena = bytearray(np.random.default_rng(7).bytes(self.made.built.arena_bytes))
        self.calls, self.status, self._errors, self._decode = 0, 0, [], cache(decode)
        self.named_weight_bytes, self._weights = 0, b""
        self.reset()

    def reset(self) -> None:
        assert self.call("m_setup") == 0

    def use_multi_variant_driver(self) -> None:
        ctypes.c_int.in_dll(self._library, "multi_variant").value = 1

    def _npu(self, payload: int, size: int, weights: int, length: int, shared: int) -> int:
        self.calls += 1
        self.named_weight_bytes += length
        if length:  # as behind a data cache, the NPU sees only what a job has named
            self._weights = ctypes.string_at(weights, length)
        try:
            stream = self._decode(ctypes.string_at(payload, size), self.made.accelerator)
            execute(stream, (self._weights, memoryview(self.arena)[:shared]))
        except Exception as error:
            self._errors.append(error)
        return self.status

    def call(self, function: str) -> int:
        status = self._library[function](ctypes.byref(ctypes.c_char.from_buffer(self.arena)))
        if self._errors:
            raise self._errors[0]
        return status

    def run(self, inputs: Sequence[np.ndarray]) -> list[np.ndarray]:
        program = self.made.built.program
        for number, value in zip(program.inputs, inputs, strict=True):
            self.tensor(number)[...] = value
        assert self.call("m_run") == 0
        return [self.tensor(number).copy() for number in program.outputs]

    def tensor(self, number: int) -> np.ndarray:
        value, start = self.made.built.program.values[number], self.made.built.layout.values[number]
        return np.ndarray(value.shape, value.dtype.value, self.arena, start)


def equals_tflm(model: Model, accelerator: str, folder: Path) -> Module:
    folder.mkdir(exist_ok=True)
    data, rng = model.to_bytes(), np.random.default_rng(1)
    module, oracle = Module(data, accelerator, folder), Oracle(data)
    for _ in range(3):
        inputs = [values(rng, model.tensors[n]) for n in model.inputs]
        assert_equal(module.run(inputs), oracle.run(inputs, len(model.outputs)), accelerator)
    return module


def origins(module: Module) -> list[str]:
    """Return the operators of the steps that compute."""
    steps = module.made.built.program.steps
    return [step.origin.split()[0] for step in steps if step.origin != "copy"]


def network(*, mixed: bool = False, middle: str = "L2_NORMALIZATION") -> Model:
    """A residual block and a softmax. If `mixed`, a tensor outlives the core's `middle`."""
    model, shape = Model(), (1, 6, 5, 40)
    image = model.input(T((1, 12, 10, 3), *KIND))
    skip = conv(model, image, weights_of((40, 3, 3, 3)), shape, stride=2)
    x = depthwise(model, skip, weights_of((1, 3, 3, 40)), shape)
    x = conv(model, x, weights_of((40, 1, 1, 40)), shape)
    if mixed:
        x = model.op(middle, [x], T(shape, "int8", 1 / 128, 0))
    total = model.op("ADD", [x, skip], T(shape, "int8", 0.07, 3), AddOptions(0, False))
    rows = model.op("RESHAPE", [total, int32(model, [120, 10])], T((120, 10), "int8", 0.07, 3))
    shares = model.op("SOFTMAX", [rows], T((120, 10), "int8", 1 / 256, -128), SoftmaxOptions(1.0))
    model.outputs.append(shares)
    return model


def float_ends() -> Model:
    """A convolution between two operators of the core, each of 2,048 elements."""
    model, shape = Model(), (1, 16, 16, 8)
    x = model.op("QUANTIZE", [model.input(T(shape, "float32"))], T(shape, *KIND))
    x = conv(model, x, weights_of((8, 1, 1, 8)), shape)
    model.outputs.append(model.op("DEQUANTIZE", [x], T(shape, "float32")))
    return model


def dense_network() -> Model:
    """A layer of 64 KiB for one pixel, so that each weight is read once."""
    model = Model()
    pixel = model.input(T((1, 1, 1, 256), *KIND))
    model.outputs.append(conv(model, pixel, weights_of((256, 1, 1, 256)), (1, 1, 1, 256)))
    return model
