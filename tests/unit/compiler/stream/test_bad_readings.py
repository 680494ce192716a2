"""NaN, infinity and an overflow cost a module with state one inference."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.support.compiler.operators.options import AddOptions, VarHandleOptions
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.compiler.stream.running import Module
from tests.support.compiler.stream.stateful_models import accumulator, model, node
from tinymlaas.module.toolchain.c_interface import generate_header

NOT_FINITE = -1000
STATE = {"state": {"h": "H"}}
FORMS = {
    "plain": {},
    "fast-math": {"flags": ("-O2", "-ffast-math")},
    "steps": {"options": {"steps": "layers"}},
    "updatable steps": {"options": {"steps": "layers", "weights-block": "on"}},
    "wrapped": {"wrapped": True},
}


def row(last: float) -> list[np.ndarray]:
    return [np.float32([[1, 2, last]])]


@pytest.mark.parametrize("form", FORMS)
def test_bad_input_keeps_the_state_and_an_overflow_resets_it(form: str, tmp_path: Path) -> None:
    module = Module(accumulator(), tmp_path, **STATE, **FORMS[form])
    header = generate_header("net", module.compiled)
    assert "If input 0 has NaN" in header
    assert "If the state has overflowed" in header
    module.run(row(3))
    for count, bad in enumerate((np.nan, -np.nan, np.inf, -np.inf), 2):
        in_steps = "steps" in form and count % 2
        assert np.isnan(module.run(row(bad), NOT_FINITE, in_steps=in_steps)).all()
        assert (module.run(row(3), in_steps=in_steps)[0] == count * row(3)[0]).all()
    module.run(row(-3e38))
    assert np.isnan(module.run(row(-3e38), NOT_FINITE)).all()
    assert module.run(row(3))[0].tolist() == [[1, 2, 3]]


def test_integer_state_behind_a_float_input_is_kept(tmp_path: Path) -> None:
    made = Model()
    floats = T((1, 3), "float32")
    integers = T((1, 3), "int8", 1.0, 0)
    handle = made.add(T((), "resource"))
    made.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", "sum")))
    reading = made.op("QUANTIZE", (made.input(floats),), integers)
    before = made.op("READ_VARIABLE", (handle,), integers)
    total = made.op("ADD", (before, reading), integers, AddOptions(0, False))
    made.operators.append(Op("ASSIGN_VARIABLE", (handle, total), ()))
    made.outputs.append(made.op("DEQUANTIZE", (total,), floats))
    module = Module(made.to_bytes(), tmp_path)
    module.run(row(3))
    module.run(row(np.inf), NOT_FINITE)
    assert module.run(row(3))[0].tolist() == [[2, 4, 6]]


def test_window_skips_a_bad_hop_and_may_hold_the_logarithm_of_zero(tmp_path: Path) -> None:
    nodes = [node("Log", ["x"], ["v"]), node("Conv", ["v", "w"], ["y"])]
    file = model(nodes, {"x": (1, 1, 4)}, {"y": (1, 1, 1)}, w=np.ones((1, 1, 4)))
    module = Module(file, tmp_path, hop=1)
    for reading in (2, 3, np.nan, 4, 5):
        (last,) = module.run([np.float32([[[reading]]])], NOT_FINITE if np.isnan(reading) else 0)
    assert last.item() == pytest.approx(np.log(120), rel=1e-5)


@pytest.mark.parametrize("form", ["plain", "wrapped"])
def test_model_that_fills_in_missing_values_gets_them(form: str, tmp_path: Path) -> None:
    nodes = node("IsNaN", ["x"], ["m"]), node("Where", ["m", "mean", "x"], ["v"])
    module = Module(accumulator(*nodes, mean=7), tmp_path, **STATE, **FORMS[form])
    assert module.run(row(np.nan))[0].tolist() == [[1, 2, 7]]


def test_attention_mask_may_be_infinite(tmp_path: Path) -> None:
    nodes = [node("Add", ["h", "x"], ["H"]), node("Add", ["H", "m"], ["s"])]
    nodes.append(node("Softmax", ["s"], ["y"]))
    file = model(nodes, dict.fromkeys("xmh", (1, 3)), dict.fromkeys("yH", (1, 3)))
    module = Module(file, tmp_path, **STATE)
    module.run(row(-np.inf) + row(0), NOT_FINITE)
    assert module.run(row(0) + row(-np.inf))[0][0, 2] == pytest.approx(0)


def test_state_may_hold_an_infinite_constant(tmp_path: Path) -> None:
    file = accumulator(node("Add", ["x", "floor"], ["v"]), floor=[[0, 0, -np.inf]])
    module = Module(file, tmp_path, **STATE)
    module.run(row(3))
    assert module.run(row(3))[0].tolist() == [[2, 4, 0]]


def test_model_without_state_passes_nan_on(tmp_path: Path) -> None:
    module = Module(model([node("Neg", ["x"], ["y"])], {"x": (1, 3)}, {"y": (1, 3)}), tmp_path)
    np.testing.assert_array_equal(module.run(row(np.nan))[0], [[-1, -2, np.nan]])


_DETECT = """
#include <string.h>
#include "net.h"
int main(void) {
  net_detector detector;
  float good[3] = {0, 1, 0}, bad[3];
  memset(bad, 0xff, sizeof bad);
  net_detector_init(&detector, 2, 0.9f, 0, 0);
  return net_detect(&detector, good) != -1 || net_detect(&detector, bad) != -1 ||
         net_detect(&detector, good) != 1;
}
"""


def test_detector_skips_an_inference_without_an_answer(tmp_path: Path) -> None:
    compiled = Module(accumulator(), tmp_path, **STATE).compiled
    (tmp_path / "net.h").write_text(generate_header("net", compiled))
    (tmp_path / "main.c").write_text(_DETECT)
    subprocess.run(["gcc", "-O2", "-ffast-math", "main.c"], cwd=tmp_path, check=True)
    subprocess.run([tmp_path / "a.out"], check=True)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["host", "nucleo-l4r5zi", "wasm"])
def test_model_whose_state_overflows_on_test_inputs_is_verified(board: str, tmp_path: Path) -> None:
    nodes = [node("Log", ["x"], ["v"]), node("Add", ["h", "v"], ["H"]), node("Neg", ["H"], ["y"])]
    file = tmp_path / "net.onnx"
    file.write_bytes(model(nodes, dict.fromkeys("xh", (1, 1)), dict.fromkeys("yH", (1, 1))))
    tinymlaas.compile(file, board, tmp_path, compiler="native", first=True, state={"h": "H"})
