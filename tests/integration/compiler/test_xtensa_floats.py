"""The float kernels for the FPU of the ESP32 and ESP32-S3, beside onnxruntime and NumPy."""

from __future__ import annotations

import numpy as np
import pytest

from tests.integration.compiler.fpu_layers import assert_like, cells, check, convolutions
from tests.support.compiler.onnx_networks import Net, samples
from tests.support.compiler.operators.running import Module
from tests.support.compiler.operators.simulate import compile_for, simulate
from tests.support.compiler.xtensa_tools import ESP32, compile_with_gcc, with_tools
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.workers.compilers.native.with_tvm import generate

pytestmark = with_tools


@pytest.mark.parametrize(("seed", "fma"), [(0, "auto"), (1, "off")])
def test_convolutions_match_onnxruntime(seed, fma, tmp_path):
    source = check(convolutions(seed), ESP32, {"fma": fma}, tmp_path)
    assert "indirect_product_4x2x1_add" in source
    assert ("madd.s" in source) == (fma == "auto")


@pytest.mark.parametrize(("size", "fma"), [(7, "auto"), (12, "off")])
def test_recurrent_cells_handle_ordinary_and_saturated_gates(size, fma, tmp_path):
    scales = (1.0, 30.0, 1e30)
    source = check(cells(size), ESP32, {"fma": fma}, tmp_path, scales=scales, tolerance=2e-5)
    assert "nn_each_tanh_xtensa" in source
    assert ("madd.s" in source) == (fma == "auto")


def test_saturated_gates_keep_the_state_and_tanh_is_accurate(tmp_path):
    size, n = 64, Net(20, 1, 1)
    start = np.append(np.geomspace(1e-3, 60, size - 2), [1e-12, 0]) * np.resize([1, -1], size)
    start = start.astype(np.float32)[None, None]
    bias = np.append(np.repeat([-100.0, 100.0, 30.0, 1.0], size), np.zeros(4 * size))[None]
    arrays = np.zeros((1, 4 * size, 1)), np.zeros((1, 4 * size, size)), bias, "", start, start
    model = n.model(*n("LSTM", "x", *arrays, hidden_size=size, results=3)[1:])
    _, ran = simulate(model, ESP32, tmp_path, [samples(model, 1)])
    ((hidden, cell),) = ran.outputs
    np.testing.assert_array_equal(cell.ravel(), start.ravel())
    np.testing.assert_allclose(hidden.ravel(), np.tanh(start.astype(float)).ravel(), rtol=3e-7)
    assert abs(hidden).max() <= 1


@pytest.mark.parametrize("rows", [1, 6])
def test_without_fma_a_dense_layer_has_the_bits_of_a_sum_in_order(rows, tmp_path):
    n = Net(rows, 37)
    weights, bias = (n.rng.normal(size=shape).astype(np.float32) for shape in ((37, 15), 15))
    model = n.model(n("Gemm", "x", weights, bias))
    (x,) = samples(model, 1)
    _, ran = simulate(model, ESP32, tmp_path, [[x]], {"fma": "off"})
    wanted = np.cumsum(x[:, :, None] * weights, axis=1)[:, -1] + bias
    np.testing.assert_array_equal(ran.outputs[0][0], wanted)


@pytest.mark.parametrize("operator", ["Div", "Sqrt"])
def test_divisions_and_roots_are_exact_and_cost_as_on_the_fpu(operator, tmp_path, cache):
    """ESP-IDF's tests allow a division 70 cycles (IDF_PERFORMANCE_MAX_CYCLES_PER_DIV)."""
    n = Net(1, 512)
    x = n.rng.integers(0, 2**32, (1, 512), np.uint32).view(np.float32)
    x[0, :5] = 0, -0.0, np.inf, 1e-42, np.nan
    dividends = n.rng.normal(size=x.shape).astype(np.float32)
    model = n.model(n("Div", dividends, "x") if operator == "Div" else n("Sqrt", "x"))
    _, compiled = compile_for(model, ESP32, tmp_path, {})
    library = build_library(job_files.read(tmp_path / "out"), compiled, "net", ESP32)
    ran = run_module(library, "net", ESP32, compiled, [[x]], cache=cache, layers=compiled.layers)
    with np.errstate(all="ignore"):
        wanted = dividends / x if operator == "Div" else np.sqrt(x)
    np.testing.assert_array_equal(ran.outputs[0][0], wanted)
    assert 32 < ran.work.total.cycles / x.size < 70


@pytest.mark.parametrize("write", [convolutions, cells])
def test_their_plain_c_matches_onnxruntime(write, tmp_path):
    model = write(5)
    module = Module(generate(model, ModelFormat.ONNX, ESP32, "m", {}), tmp_path)
    sample = samples(model, 1)
    assert_like(module.run(sample), open_reference(model, ModelFormat.ONNX).run(sample), 2e-5)


@pytest.mark.parametrize("write", [convolutions, cells])
def test_gcc_gets_the_assembly_only_with_an_fpu(write, tmp_path):
    compile_for(write(5), ESP32, tmp_path, {})
    for flags, assembly in (
        ("-D__XCHAL_HAVE_FP=1 -O0 -fno-omit-frame-pointer", True),
        ("-U__XTENSA_SOFT_FLOAT__ -Os", True),
        ("-D__XCHAL_HAVE_FP=1 -DNN_NO_XTENSA_FPU", False),
        ("", False),
    ):
        assert ("madd.s" in compile_with_gcc(tmp_path, flags)) == assembly
