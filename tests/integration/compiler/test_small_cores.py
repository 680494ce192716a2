"""Cores of 8 and 16 bits: an AVR reads its weights from flash, an MSP430 is linked and run."""

from __future__ import annotations

import numpy as np
import onnx
import pytest

from tests.integration.compiler.cores import shared, slow_but
from tests.integration.compiler.dense_models import dense_model
from tests.integration.compiler.measuring import measure
from tests.support.compiler.float_builds import ALL
from tests.support.compiler.onnx_networks import Net, quantised, samples
from tests.support.compiler.operators import core_cases, random_int16, random_weighted_operators
from tests.support.compiler.operators.hybrid_cases import CASES
from tests.support.compiler.operators.random_cases import draw, merged, values
from tests.support.compiler.operators.running import Module, Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.operators.simulate import simulate
from tests.support.graph.from_onnx import onnx_builders as graphs
from tests.support.project.project import DIGITS
from tests.support.toolchain.handmade import MSP430
from tinymlaas.compiler.integer_io import with_integer_io
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import DoesNotFit, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.module.toolchain.firmware import CannotLink
from tinymlaas.workers.compilers.native import plugin as native
from tinymlaas.workers.compilers.native.with_tvm import generate

MEGA, UNO = "arduino-mega2560", "arduino-uno"
MSP = "msp-exp430fr5994"
INTEGER_CASES = [*core_cases.CASES, *random_int16.CASES]
AVR = CapabilityClass(core=Core.AVR, cpu="atmega1284p")


def test_digits_model_runs_in_the_ram_of_an_arduino_uno(cache):
    found = measure(native, (DIGITS / "digits_int8.tflite").read_bytes(), UNO, cache)
    assert found.error == 0
    assert found.ram < found.arena + 250


def test_avr_weights_may_lie_beyond_64_kb_and_exceed_the_array_limit(cache):
    found = measure(native, dense_model(300, 470, weight_scale=0.0004), MEGA, cache)
    assert found.error == 0
    assert found.flash > 141_000
    assert found.ram < 1_000


def test_support_vectors_stay_in_flash(cache):
    rng = np.random.default_rng(0)
    vectors, coefficients = (rng.normal(size=count).tolist() for count in (3000, 600))
    machine = graphs.node(
        *("SVMRegressor", ["x"], ["y"]),
        **{"kernel_type": "RBF", "kernel_params": [0.2, 0.0, 3.0], "rho": [0.5], "n_supports": 600},
        support_vectors=vectors,
        coefficients=coefficients,
        domain="ai.onnx.ml",
    )
    model = onnx.load_from_string(graphs.model([machine], {"x": (1, 5)}, {"y": (graphs.FLOAT, 2)}))
    model.opset_import.add(domain="ai.onnx.ml", version=1)
    found = measure(native, model.SerializeToString(), UNO, cache)
    assert found.error < 1e-5
    assert found.ram < 200


def test_int16_minus_zero_point_does_not_overflow_16_bit_int(cache):
    model = Model()
    source = model.input(T((1, 32), "int16", 0.01, -20_000))
    model.outputs.append(model.op("QUANTIZE", [source], T((1, 32), "int8", 5.0)))
    assert measure(native, model.to_bytes(), MEGA, cache).error == 0


@pytest.mark.parametrize("name", slow_but("classifier", ALL))
def test_float_weights_stay_in_flash(name, cache):
    found = measure(native, ALL[name](), MEGA, cache)
    assert found.error < 1e-5
    assert found.ram < found.arena + 400


@pytest.mark.slow
@pytest.mark.parametrize("case", random_weighted_operators.CASES, ids=lambda case: case.__name__)
def test_random_layers_equal_tflm_in_the_kernels_for_avr(case, tmp_path):
    """On this machine, by their plain C."""
    rng = np.random.default_rng(0)
    cases = draw(case, 25)
    for number in range(5):  # all of them in one module would exceed an AVR's addresses
        model = merged(cases[number::5])
        data, inputs = model.to_bytes(), [values(rng, model.tensors[n]) for n in model.inputs]
        module = compiled(data, tmp_path / str(number), target=AVR)
        assert_equal(module.run(inputs), Oracle(data).run(inputs, len(model.outputs)))


@pytest.mark.slow
@pytest.mark.shared
def test_keyword_spotting_runs_on_an_atmega2560(cache):
    found = measure(native, shared("kws_int8"), MEGA, cache)
    assert found.error == 0
    assert found.ram < 6_700  # one of its images has 8,000 bytes


def chain(seed: int) -> bytes:
    """Windows of every kind and shape over a tall image, which is deepest between them."""
    n, rng, depth = Net(1, 1, 90, 7), np.random.default_rng(seed), 6
    x = n("Relu", n.conv("x", depth, 1, 3, 2))
    for kind in rng.permutation(["conv", "depthwise", "MaxPool", "AveragePool"]):
        size = [rng.integers(1, 4), rng.integers(1, 3)]
        window = {"strides": [rng.choice([1, 1, 2]), 1], "pads": list(rng.integers(0, size * 2))}
        if "Pool" in kind:
            x = n(str(kind), x, kernel_shape=size, **window)
            continue
        group, more = depth if kind == "depthwise" else 1, depth * rng.integers(1, 3)
        window["dilations"] = [rng.integers(1, 3), 1]
        x, depth = n.conv(x, more, depth // group, *size, group=group, **window), more
    return quantised(n.model(n.conv(x, 1, depth, 1, 1) if seed % 2 else n("GlobalAveragePool", x)))


@pytest.mark.parametrize("seed", slow_but(0, range(24)))
@pytest.mark.exhaustive(every=5)
def test_row_by_row_execution_is_bit_exact_in_less_ram(seed, tmp_path):
    data = with_integer_io(chain(seed), "m", {}).model
    whole, rows = (
        Module(generate(data, ModelFormat.ONNX, AVR, "m", {"objective": each}), tmp_path / each)
        for each in ("flash", "ram")
    )
    assert rows.built.arena_bytes < 0.8 * whole.built.arena_bytes
    for x in samples(data, 5):
        assert_equal(rows.run([x]), whole.run([x]))


@pytest.mark.slow
@pytest.mark.parametrize("board", [MEGA, MSP])
def test_digits_model_matches_tflm_row_by_row(board, cache):
    data = (DIGITS / "digits_int8.tflite").read_bytes()
    rows, whole = (measure(native, data, board, cache, objective=each) for each in ("ram", "flash"))
    assert rows.error == 0
    assert rows.ram < whole.ram


def test_constant_operands_take_ram_only_while_their_layer_runs(cache):
    n, x = Net(1, 150), "x"
    for operator in ("Add", "Mul", "Sub", "PRelu"):
        x = n(operator, x, n.weights(150))
    found = measure(native, n.model(x), UNO, cache, **{"separate-io": "off"})
    assert found.error < 1e-6
    assert found.ram < 2 * 600 + 100


@pytest.mark.parametrize(
    ("shape", "reason"),
    [
        ((100, 100), "40,000 B of flash for one layer"),
        ((300, 300), "the board has 253,952 B"),
        ((1, 9000), "B of RAM"),
    ],
)
def test_model_exceeding_16_bit_c_limits_is_refused(shape, reason, cache):
    n = Net(1, shape[1])
    with pytest.raises(UnsupportedModel, match=reason):
        measure(native, n.model(n.dense("x", *shape)), MEGA, cache)


def test_digits_model_matches_tflm_on_msp430(cache):
    found = measure(native, (DIGITS / "digits_int8.tflite").read_bytes(), MSP, cache)
    assert found.error == 0
    assert found.instructions > 23_680  # its products
    assert found.arena < found.ram < found.arena + 250


@pytest.mark.slow
@pytest.mark.parametrize("name", ALL)
def test_float_layers_on_an_msp430(name, cache):
    assert measure(native, ALL[name](), MSP, cache).error < 1e-5


@pytest.mark.slow
@pytest.mark.parametrize("board", [MEGA, MSP])
@pytest.mark.parametrize("name", ["conv", "dense_asymmetric"])
def test_dynamic_range_layers_are_exact_on_small_cores(name, board, cache):
    assert measure(native, CASES[name].data(), board, cache).error == 0


@pytest.mark.parametrize(
    ("board", "error", "reason"),
    [
        (MSP, CannotLink, "16-bit addresses reach 49,024 B"),
        ("msp-exp430g2et", DoesNotFit, "flash of 16 kB"),
    ],
)
def test_module_beyond_16_bit_addresses_is_not_reported_as_linked(board, error, reason, cache):
    n = Net(1, 110)
    with pytest.raises(error, match=reason):
        measure(native, n.model(n.dense("x", 120, 110)), board, cache)


def assert_equal_tflm(cases, target, tmp_path):
    def size(model: Model) -> int:
        return sum(int(np.prod(tensor.shape)) for tensor in model.tensors)

    model = merged([min(draw(case, 10), key=lambda each: abs(size(each) - 200)) for case in cases])
    data, rng = model.to_bytes(), np.random.default_rng(1)
    samples, oracle = (
        [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(3)],
        Oracle(data),
    )
    for sample, got in zip(
        samples, simulate(data, target, tmp_path, samples)[1].outputs, strict=True
    ):
        assert_equal(got, oracle.run(sample, len(model.outputs)))


@pytest.mark.slow
@pytest.mark.parametrize("part", range(10))
def test_every_integer_operator_equals_tflm_with_its_constants_in_flash(part, tmp_path):
    assert_equal_tflm(INTEGER_CASES[part::10], AVR, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("part", range(6))
def test_every_integer_operator_equals_tflm_where_int_has_16_bits(part, tmp_path):
    assert_equal_tflm(INTEGER_CASES[part::6], MSP430, tmp_path)
