"""Writing an input never changes an output, as docs/firmware/use-a-module.md promises."""

from __future__ import annotations

import numpy as np
import pytest
from onnx.helper import make_node as node

from tests.support.compiler.operators.networks import KIND
from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module, Oracle, compiled
from tests.support.compiler.operators.schema import Model, T
from tests.support.workers.compilers.tvm.onnx_models import build, reference
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.with_tvm import generate

RNG = np.random.default_rng(0)
TIGHT = {"separate-io": "off"}


def f32(*shape: int) -> np.ndarray:
    return RNG.normal(0, 0.3, shape).astype(np.float32)


def made(model: bytes, options: dict[str, str] | None = None) -> BuiltModule:
    return generate(model, ModelFormat.ONNX, HOST, "m", options)


def dense(*widths: int) -> bytes:
    nodes = [node("MatMul", [f"t{n}", f"w{n}"], [f"t{n + 1}"]) for n in range(len(widths) - 1)]
    weights = {f"w{n}": f32(*widths[n : n + 2]) for n in range(len(nodes))}
    return build(nodes, {"t0": (1, widths[0])}, [f"t{len(nodes)}"], weights)


def tensor(module: Module, number: int) -> np.ndarray:
    value, start = module.built.program.values[number], module.built.layout.values[number]
    return np.ndarray(value.shape, value.dtype.value, module.arena, start)


def test_a_state_is_copied_from_outputs_to_inputs(tmp_path) -> None:
    nodes = [
        node("LSTM", ["x", "w", "r", "", "", "h", "c"], ["", "h2", "c2"], hidden_size=8),
        node("MatMul", ["h2", "d"], ["y"]),
    ]
    shapes = {"x": (1, 1, 40), "h": (1, 1, 8), "c": (1, 1, 8)}
    weights = {"w": f32(1, 32, 40), "r": f32(1, 32, 8), "d": f32(8, 2)}
    model = build(nodes, shapes, ["y", "h2", "c2"], weights)
    module = Module(made(model), tmp_path, UNOPTIMISED)
    program, state = module.built.program, [f32(1, 1, 8), f32(1, 1, 8)]
    ins, outs = ([tensor(module, n) for n in side] for side in (program.inputs, program.outputs))
    outs[1][...], outs[2][...] = state
    for frame in f32(5, 1, 1, 40):
        for target, source in zip(ins, (frame, *outs[1:]), strict=True):
            target[...] = source
        assert module._call("m_run") == 0
        y, *state = reference(model, [frame, *state])
        np.testing.assert_allclose(outs[0], y, atol=1e-5)


CUT = {"a": np.int64([4]), "b": np.int64([12]), "axis": np.int64([1])}
# Each with the least arena in floats, and the steps that need code.
CASES = {
    "in place": (
        build(
            [node("Relu", ["x"], ["t"]), node("Flatten", ["t"], ["y"], axis=0)],
            {"x": (2, 32)},
            ["y"],
        ),
        128,
        1,
    ),
    "slice": (build([node("Slice", ["x", *CUT], ["y"])], {"x": (1, 64)}, ["y"], CUT), 72, 1),
    "autoencoder": (dense(64, 8, 8, 64), 128, 3),
    "classifier": (dense(64, 32, 8, 4), 96, 3),
    "equal widths": (dense(64, 64, 64), 128, 3),  # the output is copied: in place it takes 192
}


@pytest.mark.parametrize("name", CASES)
def test_outputs_survive_writing_the_next_input_in_minimal_ram(name: str, tmp_path) -> None:
    model, floats, steps = CASES[name]
    module = Module(made(model), tmp_path, UNOPTIMISED)
    program = module.built.program
    sample = f32(*program.values[program.inputs[0]].shape)
    module.run([sample])
    tensor(module, program.inputs[0])[...] = np.nan
    got = tensor(module, program.outputs[0])
    np.testing.assert_allclose(got, reference(model, [sample])[0], atol=1e-5)
    assert (module.built.arena_bytes, len(module.built.module.live_steps())) == (4 * floats, steps)


def test_tight_layout_option_minimises_the_arena() -> None:
    assert made(CASES["autoencoder"][0], TIGHT).arena_bytes == 4 * (64 + 8)


def test_an_input_that_is_an_output_is_copied(tmp_path) -> None:
    model = Model()
    source = model.input(T((1, 8), *KIND))
    model.outputs += [source, model.op("RELU", [source], T((1, 8), *KIND))]
    data, sample = model.to_bytes(), np.arange(-40, 40, 10, dtype=np.int8).reshape(1, 8)
    module = compiled(data, tmp_path, flags=UNOPTIMISED)
    module.run([sample])
    tensor(module, source)[...] = 99
    got = [tensor(module, number) for number in module.built.program.outputs]
    np.testing.assert_array_equal(got, Oracle(data).run([sample], 2))
