"""Each function of one int8 value is one lookup table on the NPU, with TFLM's results."""

from __future__ import annotations

from dataclasses import replace
from itertools import product
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators import options
from tests.support.compiler.operators.networks import KIND, conv, int32, weights_of
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tests.support.graph.from_onnx import float_gaps
from tests.support.graph.from_onnx.qdq_operators import stepped
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.graphs import SHAPE, reshape
from tests.support.workers.compilers.ethos_u.running import Module, equals_tflm, origins
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.convert import convert_unchecked
from tinymlaas.module.verify.ethos_u.commands import decode
from tinymlaas.workers.compilers.ethos_u import tables

needs("ethosu", "ethos-u")
NPUS = ["ethos-u55-32", "ethos-u85-256"]
ROW = (1, 256)


def sigmoid(model: Model, x: int) -> int:
    return model.op("LOGISTIC", [x], T(model.tensors[x].shape, "int8", 1 / 256, -128))


def silu(model: Model, x: int) -> int:
    result = T(model.tensors[x].shape, "int8", 0.021, -115)
    return model.op("MUL", [x, sigmoid(model, x)], result, options.MulOptions(0))


def run_every_value(model: Model, accelerator: str, folder: Path) -> Module:
    """Compare a model whose inputs are a `ROW` with TFLM, for all 256 values."""
    data = model.to_bytes()
    inputs = [np.arange(-128, 128, dtype=np.int8).reshape(ROW)] * len(model.inputs)
    module = Module(data, accelerator, folder)
    assert_equal(module.run(inputs), Oracle(data).run(inputs, len(model.outputs)))
    assert origins(module) == ["DRIVER"]
    return module


@pytest.mark.parametrize("accelerator", NPUS)
def test_silu_adds_no_operation_to_its_convolution(accelerator: str, tmp_path: Path) -> None:
    model = Model()
    shape = 1, 3, 5, 24
    x = model.input(T(shape, *KIND))
    for seed in (1, 2):
        x = silu(model, conv(model, x, weights_of((24, 1, 1, 24), seed) // 4, shape))
    model.outputs.append(x)
    (job,) = equals_tflm(model, accelerator, tmp_path).made.optimised.npu_operators
    kinds = [operation.kind for operation in decode(job.inputs[0].data.tobytes(), accelerator)]
    assert [kind for kind in kinds if kind != "DMA"] == ["CONV", "CONV"]


@pytest.mark.parametrize("accelerator", NPUS)
def test_nearly_equal_scales_get_their_own_tables(accelerator: str, tmp_path: Path) -> None:
    model = Model()
    for zero in (-128, 0, 127):
        for step in range(8):
            x = model.input(T(ROW, "int8", 0.03 * (1 + step * 2e-4), zero))
            model.outputs += [silu(model, x), model.op("TANH", [x], T(ROW, "int8", 1 / 128, 0))]
    run_every_value(model, accelerator, tmp_path)


def test_equal_tables_are_stored_once(tmp_path: Path) -> None:
    model = Model()
    model.outputs += [sigmoid(model, model.input(T(ROW, *KIND))) for _ in range(5)]
    assert len(run_every_value(model, NPUS[0], tmp_path).made.optimised.weights) < 2 * 256


@pytest.mark.parametrize("accelerator", NPUS)
def test_functions_in_a_row_are_right_at_each_output(accelerator: str, tmp_path: Path) -> None:
    """Vela folds a table into the one before it, also across what it removes."""
    model = Model()
    first = silu(model, model.input(T(ROW, *KIND)))
    second = sigmoid(model, reshape(model, first, 256, 1))
    turned = model.op("TRANSPOSE", [second, int32(model, [1, 0])], T(ROW, "int8", 1 / 256, -128))
    third = silu(model, turned)
    other = model.input(T(ROW, *KIND))
    total = model.op("ADD", [third, other], T(ROW, "int8", 0.09, 2), options.AddOptions())
    model.outputs += [first, second, total, sigmoid(model, third)]
    run_every_value(model, accelerator, tmp_path)


def test_function_after_a_transposition_on_a_small_npu(tmp_path: Path) -> None:
    model = Model()
    x = model.input(T((1, 4, 4, 5), *KIND))
    turned = model.op("TRANSPOSE", [x, int32(model, [0, 3, 1, 2])], T((1, 5, 4, 4), *KIND))
    y = model.op("TRANSPOSE", [x, int32(model, [0, 2, 1, 3])], T((1, 4, 4, 5), *KIND))
    z = model.op("TRANSPOSE", [x, int32(model, [0, 1, 3, 2])], T((1, 4, 5, 4), *KIND))
    model.outputs += [silu(model, source) for source in (turned, y, z)]
    assert origins(equals_tflm(model, "ethos-u55-64", tmp_path)) == ["DRIVER"]


def test_activations_on_both_sides_of_a_transposition_on_a_u85(tmp_path: Path) -> None:
    model, shape = Model(), (1, 4, 4, 8)

    def transposed(x: int) -> int:
        return model.op("TRANSPOSE", [x, int32(model, [0, 2, 1, 3])], replace(model.tensors[x]))

    def relu6(model: Model, x: int) -> int:
        return model.op("RELU6", [x], replace(model.tensors[x]))

    def clamped_layer(model: Model, x: int) -> int:
        return conv(model, x, weights_of((8, 1, 1, 8)), shape, act=2)  # RELU_N1_TO_1

    for first, second in product((silu, relu6, clamped_layer), (sigmoid, relu6)):
        x = first(model, model.input(T(shape, *KIND)))
        model.outputs.append(second(model, transposed(x)))
    assert origins(equals_tflm(model, "ethos-u85-256", tmp_path)) == ["DRIVER"]


def test_float_function_between_int8_tensors_is_a_table(tmp_path: Path) -> None:
    model, real = Model(), T(ROW, "float32")
    x = model.op("DEQUANTIZE", [model.input(T(ROW, *KIND))], real)
    model.outputs.append(model.op("QUANTIZE", [model.op("NEG", [x], real)], T(ROW, *KIND)))
    run_every_value(model, NPUS[0], tmp_path)


@pytest.mark.wide(every=4)
@pytest.mark.parametrize("case", float_gaps.CASES)
def test_float_nodes_of_a_quantised_onnx_model_run_on_the_npu(case: str, tmp_path: Path) -> None:
    data = convert_unchecked(float_gaps.build_case(case), ModelFormat.ONNX)
    module = Module(data, "ethos-u55-128", tmp_path)
    inputs = [np.random.default_rng(0).normal(0, 1, float_gaps.SHAPE).astype(np.float32)]
    assert_equal(module.run(inputs), Oracle(data).run(inputs, 1))
    assert [name for name in origins(module) if name != "RESHAPE"] == [
        "QUANTIZE",
        "DRIVER",
        "DEQUANTIZE",
    ]


@pytest.mark.parametrize("accelerator", NPUS)
def test_table_after_a_strided_slice_equals_tflm(accelerator: str, tmp_path: Path) -> None:
    net = Net(*float_gaps.SHAPE)
    columns = net("Slice", float_gaps.convolve(net, stepped(net, "x")), [0], [6], [3], [2])
    result = float_gaps.convolve(net, stepped(net, net("Tanh", columns), 0.02, -60))
    data = convert_unchecked(net.model(result), ModelFormat.ONNX)
    inputs = [np.random.default_rng(0).normal(0, 1, float_gaps.SHAPE).astype(np.float32)]
    assert_equal(Module(data, accelerator, tmp_path).run(inputs), Oracle(data).run(inputs, 1))


def test_relus_are_exact_where_velas_own_are_not(tmp_path: Path) -> None:
    """Vela's multipliers are float32, and it is wrong for slopes below 2^-31."""
    model = Model()
    # With the scales of a calibration, half of an even range gives 127.5 steps.
    x = model.input(T(ROW, "int8", 0.0172, 11))
    scale = np.float32(0.0172) * (127 - 11) / 255
    model.outputs.append(model.op("RELU", [x], T(ROW, "int8", scale, -128)))
    row = T(ROW, "int8", 0.02, 78)
    for alpha in (0, 1e-9, 1e-12, -1.5e-10):
        slope = options.LeakyReluOptions(alpha)
        model.outputs.append(model.op("LEAKY_RELU", [model.input(row)], row, slope))
    run_every_value(model, NPUS[0], tmp_path)


def test_functions_with_extreme_scales_stay_on_the_cpu(tmp_path: Path) -> None:
    model = Model()
    for scale in (1e-12, 2e-9, 5e8, 1e12):
        x = model.input(T(ROW, "int8", scale, 3))
        model.outputs.append(model.op("RELU", [x], T(ROW, "int8", 0.7 * scale, -128)))
    assert origins(equals_tflm(model, NPUS[0], tmp_path)).count("RELU") == 2


def test_a_table_that_vela_has_changed_is_noticed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = Model()
    model.outputs.append(sigmoid(model, model.input(T(SHAPE, *KIND))))
    monkeypatch.setattr(tables, "EVERY_INT8", tables.EVERY_INT8 + 1)
    with pytest.raises(Failure, match="has not stored the lookup tables"):
        Module(model.to_bytes(), NPUS[0], tmp_path)
