"""Whatever our own kernels compute can stay on the core beside an Ethos-U."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.loop_models import looping
from tests.support.compiler.operators import options
from tests.support.compiler.operators.litert_cases import DILATED, dilated, litert, unsigned_network
from tests.support.compiler.operators.networks import KIND, int32
from tests.support.compiler.operators.running import assert_equal, compiled
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.graphs import SHAPE, layer
from tests.support.workers.compilers.ethos_u.running import Module, equals_tflm
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.ethos_u import plugin
from tinymlaas.workers.compilers.native import plugin as native

needs("ethosu", "ethos-u")
NPUS = ["ethos-u55-128", "ethos-u85-256"]


def reasons(data: bytes) -> tuple[str, ...]:
    """Return why the plugin refuses the model, as far as its summary shows."""
    target = catalog.get("corstone-300-u55-128").capability_class()
    summary = inspect(data, "m.tflite").summary
    task = CompileTask(name="m", model="m", format=summary.format, summary=summary, target=target)
    return plugin.supports(task).reasons


def top_three() -> bytes:
    model = Model()
    x = layer(model)
    shape, scores = (*SHAPE[:3], 3), model.tensors[x]
    best = model.add(T(shape, "int8", scores.scale, scores.zero))
    model.outputs += [best, model.add(T(shape, "int32"))]
    model.operators.append(Op("TOPK_V2", (x, int32(model, 3)), tuple(model.outputs)))
    return model.to_bytes()


def float_head() -> bytes:
    """A float dense layer whose weights are stored as int8, after a layer for the NPU."""
    model, rng = Model(), np.random.default_rng(0)
    x = model.op("DEQUANTIZE", [layer(model)], T(SHAPE, "float32"))
    stored = model.add(T((4, 105), "int8", 0.01, 0, rng.integers(-127, 128, (4, 105))))
    weights = model.op("DEQUANTIZE", [stored], T((4, 105), "float32"))
    result = T((1, 4), "float32")
    x = model.op("FULLY_CONNECTED", [x, weights, -1], result, options.FullyConnectedOptions())
    model.outputs.append(model.op("TANH", [x], result))
    return model.to_bytes()


def with_a_loop() -> bytes:
    model = looping()
    model.outputs.append(layer(model))
    return model.to_bytes()


def batched() -> bytes:
    *sizes, more = DILATED["not joined"]
    return dilated("int8", *sizes, **more)


@pytest.mark.parametrize("accelerator", NPUS)
@pytest.mark.parametrize("network", [top_three, float_head, with_a_loop, batched])
def test_core_and_npu_together_equal_litert(network, accelerator: str, tmp_path: Path) -> None:
    data = network()
    assert not reasons(data)
    found = inspect(data, "m.tflite")
    module = Module(found.model, accelerator, tmp_path)
    for inputs in golden_inputs(found.summary, 4):
        for got, wanted in zip(module.run(inputs), litert(data, inputs), strict=True):
            np.testing.assert_allclose(got, wanted, atol=1e-4)
    assert module.calls


@pytest.mark.parametrize("accelerator", NPUS)
@pytest.mark.parametrize("outliers", [0, 0.3])
def test_uint8_layers_run_on_the_npu(outliers: float, accelerator: str, tmp_path: Path) -> None:
    data = unsigned_network(outliers)
    found = inspect(data, "m.tflite")
    module, core = Module(found.model, accelerator, tmp_path), compiled(found.model, tmp_path / "c")
    on_core = {step.origin.split()[0] for step in module.made.built.program.steps}
    assert on_core.isdisjoint({"CONV_2D", "DEPTHWISE_CONV_2D", "FULLY_CONNECTED"})
    for inputs in golden_inputs(found.summary, 8):
        got = module.run(inputs)
        assert_equal(got[:3], litert(data, inputs)[:3])
        # LiteRT rounds a dense layer once, while TFLM's kernels and ours round it twice.
        assert_equal(got, core.run(inputs))


def test_ethos_u_operators_are_natives_except_some_that_tvm_has() -> None:
    from tinymlaas.workers.compilers.tvm.supported_operators import names_for

    def declared(description) -> set[tuple[str, str, bool]]:
        rows = (each for each in description.operators if each.format is ModelFormat.TFLITE)
        return {(each.dtype, name, each.exact) for each in rows for name in each.operators}

    ours, theirs = declared(plugin.describe()), declared(native.describe())
    assert ours <= theirs
    assert all(name in names_for(ModelFormat.TFLITE, dtype) for dtype, name, _ in theirs - ours)


def test_float_model_is_refused_with_advice_to_quantise() -> None:
    (reason,) = reasons(looping().to_bytes())
    assert "--calibration makes an int8 model" in reason


@pytest.mark.parametrize("batches", [(3, 3), (3, 3, 1), (2, 3, 2), (1, 2, 3)], ids=str)
def test_batch_matmul_is_right_in_every_batch(batches: tuple[int, ...], tmp_path: Path) -> None:
    model = Model()
    left = model.input(T((*batches, 4, 5), "int8", 0.05, 3))
    right = model.input(T((*batches, 5, 2), "int8", 0.05, -2))
    result = T((*batches, 4, 2), "int8", 0.7, 1)
    product = model.op("BATCH_MATMUL", [left, right], result, options.BatchMatMulOptions(0, 0))
    model.outputs += [product, layer(model)]
    data = model.to_bytes()
    found = inspect(data, "m.tflite")
    module = Module(found.model, "ethos-u55-128", tmp_path)
    for inputs in golden_inputs(found.summary, 4):
        # LiteRT rounds a product once, and TFLM twice.
        np.testing.assert_allclose(module.run(inputs)[0], litert(data, inputs)[0], atol=1)


@pytest.mark.parametrize("accelerator", NPUS)
def test_product_transposes_an_operand_that_the_cpu_quantises(
    accelerator: str, tmp_path: Path
) -> None:
    """As in YOLO11's attention. Vela renames that operand, and drops its scale."""
    model = Model()
    values = model.input(T((1, 1, 4, 16), *KIND))
    real = model.input(T((1, 1, 4, 4), "float32"))
    weights = model.op("QUANTIZE", [real], T((1, 1, 4, 4), "int8", 0.02, -3))
    result = T((1, 1, 16, 4), "int8", 0.1, 5)
    transposes = options.BatchMatMulOptions(True, True)
    model.outputs.append(model.op("BATCH_MATMUL", [values, weights], result, transposes))
    equals_tflm(model, accelerator, tmp_path)
