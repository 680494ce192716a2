"""On Linux, silence and dead filters leave no subnormal numbers, unless a zero would be wrong."""

from __future__ import annotations

import ctypes
import platform
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
import pytest

from tests.support.compiler.loop_models import Recurrence
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Module
from tests.support.compiler.operators.simulate import CORES
from tests.support.optional import optional
from tests.support.workers.compilers.tvm.onnx_models import reference
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native.compile_model import build

pytestmark = pytest.mark.skipif(
    platform.machine() != "x86_64", reason=optional("needs an x86-64 machine")
)
X86 = CapabilityClass(core=Core.X86_64)
UNITS = 19
SMALLEST_NORMAL = np.finfo(np.float32).smallest_normal
# MXCSR is the last word of the C library's fenv_t. Its lowest six bits are flags, the others modes.
_MXCSR_WORD = 7
_FLAGS = 0x3F
_SUBNORMAL_OPERAND = 0x02


@contextmanager
def expect_subnormal_operands(is_expected: bool) -> Iterator[None]:
    """Check whether the processor meets a subnormal number, and that its modes stay as they are.

    It flags such an operand also if it is not slowed by it.
    """
    libm, environment = ctypes.CDLL("libm.so.6"), (ctypes.c_uint32 * 8)()
    libm.fegetenv(environment)
    modes = environment[_MXCSR_WORD] = environment[_MXCSR_WORD] & ~_FLAGS
    libm.fesetenv(environment)
    yield
    libm.fegetenv(environment)
    assert environment[_MXCSR_WORD] & ~_FLAGS == modes
    assert bool(environment[_MXCSR_WORD] & _SUBNORMAL_OPERAND) == is_expected


def compile_net(model: bytes, target=X86, state=None, **options: str):
    inspected = inspect(model, "model")
    if state:
        inspected = add_stream_summary(inspected, StreamRequest(state=state))
    switches = parse({name.replace("_", "-"): value for name, value in options.items()})
    return build(
        inspected.model, "m_run", target, switches, fmt=ModelFormat.ONNX, summary=inspected.summary
    )


def add_recurrent(n: Net, kind: str, *states: str) -> list[str]:
    """Add a layer whose state decays slowly, since only its update or forget gate has a bias."""
    gates, keeping_gate = (3, 0) if kind == "GRU" else (4, 2)
    biases = np.zeros((2 * gates, UNITS))
    biases[keeping_gate] = 1
    weights = n.weights(gates * UNITS, 8)[None], 0.2 * n.weights(gates * UNITS, UNITS)[None]
    operands = (*weights, biases.reshape(1, -1), "", *states)
    return n(kind, "x", *operands, hidden_size=UNITS, results=2)


def make_gru() -> tuple[bytes, str]:
    n = Net(1, 1, 8)
    n.inputs["h"] = (1, 1, UNITS)
    _, state = add_recurrent(n, "GRU", "h")
    normalised = n("LayerNormalization", state, np.ones(UNITS))
    return n.model(n("MatMul", normalised, n.weights(UNITS, 8)), state), state


def make_average(end=lambda n, average: n("Neg", average)) -> tuple[bytes, str]:
    """Return a model that keeps the running mean of the input's square, and that state's name."""
    n = Net(1, 1, 8)
    n.inputs["h"] = (1, 1, 8)
    average = n("Add", n("Mul", "h", 0.75), n("Mul", "x", "x"))
    return n.model(end(n, average), average), average


@pytest.mark.parametrize(
    ("make_model", "target", "options"),
    [
        (make_gru, X86, {}),
        (make_gru, X86, {"objective": "flash"}),
        (make_average, X86, {}),
        (make_average, X86, {"steps": "layers"}),
        (make_average, X86, {"weights_block": "on"}),
        (make_average, CORES["m4"], {}),
    ],
)
def test_a_silent_module_computes_no_subnormal_numbers(make_model, target, options, tmp_path):
    model, state_name = make_model()
    module = Module(compile_net(model, target, {"h": state_name}, **options), tmp_path)
    state = np.zeros((1, 1, UNITS if make_model is make_gru else 8), "f4")
    for x in np.random.default_rng(0).normal(size=(5, 1, 1, 8)).astype("f4"):
        expected, state = reference(model, [x, state])
        np.testing.assert_allclose(module.run([x])[0].ravel(), expected.ravel(), 1e-5, 1e-5)
    silence = np.zeros((1, 1, 8), "f4")
    for _ in range(600):
        module.run([silence])
    with expect_subnormal_operands(target is not X86):  # a microcontroller's module is the control
        module.run([silence])


@pytest.mark.parametrize("objective", ["latency", "flash"])
@pytest.mark.parametrize("kind", ["GRU", "LSTM"])
def test_a_long_silence_within_one_sequence_is_flushed(kind, objective, tmp_path):
    n = Net(600, 1, 8)
    model = n.model(add_recurrent(n, kind)[0])
    signal = np.zeros((600, 1, 8), "f4")
    signal[:10] = n.rng.normal(size=(10, 1, 8))
    (output,) = Module(compile_net(model, objective=objective), tmp_path).run([signal])
    (expected,) = reference(model, [signal])
    np.testing.assert_allclose(output.ravel(), expected.ravel(), 0, 1e-5)
    assert 0 < np.abs(output[output != 0]).min() < 1e-28
    assert not ((output != 0) & (np.abs(output) < 1e-31)).any()


@pytest.mark.parametrize("target", [X86, CORES["m4"]])
def test_the_state_of_a_loop_is_flushed(target, tmp_path):
    model = Recurrence("float32", turns=4, depth=8, units=8)
    module = Module(build(model.file, "m_run", target, parse({})), tmp_path)
    model.check(module)
    inputs = [np.zeros(shape, "f4") for shape in ((1, 8), (1, 8), (1, 8), (4, 1, 8))]
    inputs[0][:] = 1e-33
    state, *_ = module.run(inputs)
    assert state.any() == (target is not X86)


@pytest.mark.parametrize(
    ("end", "is_flushed"),
    [
        (lambda n, average: n("Div", "x", n("Sqrt", average)), False),
        (lambda n, average: n("Div", "x", n("Add", n("Sqrt", average), 1e-12)), False),
        (lambda n, average: n("Div", "x", n("Sqrt", n("Add", average, 1e-12))), True),
        (lambda n, average: n("Log", average), False),
        (lambda n, average: n("Log", n("Max", average, 1e-10)), True),
        (lambda n, average: n("Log", n("Add", average, 1e-35)), False),
        (lambda n, average: n("Cast", n("Greater", average, 0.0), to=1), False),
        (lambda n, average: n("Cast", n("Greater", average, 0.5), to=1), True),
        (lambda n, average: n("Mul", average, 1e30), False),
        (lambda n, average: n("Div", average, 1e-30), False),
        (lambda n, average: n("MatMul", average, 1e30 * np.eye(8)), False),
    ],
)
def test_a_state_is_flushed_only_if_no_later_step_can_tell(end, is_flushed, tmp_path):
    model, state_name = make_average(end)
    module = Module(compile_net(model, state={"h": state_name}), tmp_path, ["-O0"])
    silence = np.zeros((1, 1, 8), "f4")
    module.run([silence + 1])
    for _ in range(259):
        module.run([silence])
    expected, _ = reference(model, [silence, silence + np.float32(0.75**259)])
    np.testing.assert_allclose(module.run([silence])[0].ravel(), expected.ravel(), 1e-4)
    assert ("nn_flush(" in module.built.source) == is_flushed


def test_an_updatable_module_trusts_no_constant_to_guard_a_division():
    model, state_name = make_average(lambda n, average: n("Log", n("Add", average, 1e-6)))
    assert "nn_flush(" in compile_net(model, state={"h": state_name}).source
    assert "nn_flush(" not in compile_net(model, state={"h": state_name}, weights_block="on").source


@pytest.mark.parametrize(("end", "is_flushed"), [("Relu", True), ("Log", False)])
def test_subnormal_weights_are_flushed_only_if_no_later_step_can_tell(end, is_flushed, tmp_path):
    n = Net(1, 32)
    weights, bias = n.rng.uniform(1, 2, (16, 32)), np.ones(16)
    weights[3] *= SMALLEST_NORMAL / 4
    bias[3] = SMALLEST_NORMAL / 4
    model = n.model(n(end, n("Gemm", "x", weights, bias, transB=1)))
    x = np.ones((1, 32), "f4")
    module = Module(compile_net(model), tmp_path)
    with expect_subnormal_operands(not is_flushed):
        (output,) = module.run([x])
    np.testing.assert_allclose(output, reference(model, [x])[0], 1e-5, 1e-30)


def test_tiny_weights_of_a_huge_input_stay(tmp_path):
    n = Net(1, 4)
    weights = n.rng.uniform(1, 2, (2, 4))
    weights[:, 0] *= 2e-31  # for a star's mass in kilograms
    weights[:, 1] *= SMALLEST_NORMAL / 4  # for an input that training has ignored
    model = n.model(n("Gemm", n("Abs", "x"), weights, np.ones(2), transB=1))
    x = np.float32([[2e30, 1, 1, 1]])
    module = Module(compile_net(model), tmp_path)
    with expect_subnormal_operands(False):
        (output,) = module.run([x])
    np.testing.assert_allclose(output, reference(model, [x])[0], 1e-5)
