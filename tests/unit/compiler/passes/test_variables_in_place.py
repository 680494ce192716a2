"""TFLite's variables are updated in place too, with the results of TFLM."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.networks import KIND, conv, int32, weights_of
from tests.support.compiler.operators.options import (
    ConcatenationOptions,
    StridedSliceOptions,
    VarHandleOptions,
)
from tests.support.compiler.operators.running import UNOPTIMISED, Module, Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, Op, T
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.summary import summarise
from tinymlaas.workers.compilers.native.with_tvm import generate


def read(model: Model, shape: tuple[int, ...]) -> tuple[int, int]:
    """Return the handle of a new variable, and its content."""
    handle = model.add(T((), "resource"))
    model.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", "state")))
    return handle, model.op("READ_VARIABLE", (handle,), T(shape, *KIND))


def checked(model: Model, folder: Path, core: Core, **options: str) -> BuiltModule:
    data, fmt = model.to_bytes(), ModelFormat.TFLITE
    target = CapabilityClass(core=core)
    built = generate(data, fmt, target, "m", options, summary=summarise(data, fmt))
    module, oracle = Module(built, folder, UNOPTIMISED), Oracle(data)
    shape = model.tensors[model.inputs[0]].shape
    for x in np.random.default_rng(0).integers(-128, 128, (45, *shape), np.int8):
        assert_equal(module.run([x]), oracle.run([x], 1))
    return built


@pytest.mark.parametrize("depth", [15, 16])
def test_streaming_convolution_window_is_stored_once_in_ram(depth: int, tmp_path: Path) -> None:
    model, shape, longer = Model(), (1, 40, 1, depth), (1, 41, 1, depth)
    x = model.input(T((1, 1, 1, depth), *KIND))
    handle, window = read(model, shape)
    whole = model.op("CONCATENATION", (window, x), T(longer, *KIND), ConcatenationOptions(1, 0))
    bounds = [int32(model, each) for each in ([0, 1, 0, 0], longer, [1] * 4)]
    options = StridedSliceOptions(0, 0, 0, 0, 0, False)
    rest = model.op("STRIDED_SLICE", (whole, *bounds), T(shape, *KIND), options)
    model.operators.append(Op("ASSIGN_VARIABLE", (handle, rest), ()))
    weights = weights_of((2, 41, 1, depth)) // 16
    model.outputs.append(conv(model, whole, weights, (1, 1, 1, 2), padding=1))
    built = checked(model, tmp_path, Core.CORTEX_M0PLUS, specialise="off")
    assert built.arena_bytes < 1.3 * 41 * depth


def test_a_chain_of_rows_does_not_overwrite_the_state_that_it_reads(tmp_path: Path) -> None:
    model, shape, wide = Model(), (1, 8, 8, 2), (1, 8, 8, 16)
    x = model.input(T(shape, *KIND))
    handle, state = read(model, shape)
    hidden = conv(model, state, weights_of((16, 3, 3, 2)), wide, bias=np.arange(16) * 900)
    following = conv(model, hidden, weights_of((2, 1, 1, 16)), shape)
    model.operators.append(Op("ASSIGN_VARIABLE", (handle, following), ()))
    joined = T((1, 8, 8, 4), *KIND)
    model.outputs.append(
        model.op("CONCATENATION", (following, x), joined, ConcatenationOptions(3, 0))
    )
    checked(model, tmp_path, Core.AVR, objective="ram")
