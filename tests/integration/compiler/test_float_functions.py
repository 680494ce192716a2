"""Every element-wise float function, from every printer, beside NumPy's in float64."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.module_batch import Batches
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST, Module
from tests.support.optional import needs
from tests.support.workers.compilers.gpu.running import GpuModule
from tinymlaas.compiler.kernels.common import float_functions
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.operators import OPERATORS
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.compile_model import build

needs("wgpu", "gpu")
SIZES = np.append(np.geomspace(1e-6, 0.999, 40), [0, 1.5, 2.5, 3, 3.9, 7.3, 21, 44, 80])
X = np.concatenate([SIZES, -SIZES, [np.nan]]).astype(np.float32)
OTHER = np.roll(X, 31)
# Each has ONNX's operator, its further inputs and attributes, and its function of x.
CASES = [
    *((x.onnx, (), {}, x.function) for x in OPERATORS.values() if x.function and x.onnx),
    ("Ceil", (), {}, np.ceil),
    ("Floor", (), {}, np.floor),
    ("Round", (), {}, np.rint),
    ("Elu", (), {"alpha": 0.5}, lambda x: np.where(x < 0, np.expm1(x) / 2, x)),
    ("Gelu", (), {}, lambda x: x / 2 * np.vectorize(math.erfc)(-x / 2**0.5)),
    (
        "Gelu",
        (),
        {"approximate": "tanh"},
        lambda x: x / 2 * (1 + np.tanh((2 / np.pi) ** 0.5 * (x + 0.044715 * x**3))),
    ),
    ("HardSigmoid", (), {"alpha": 0.25}, lambda x: np.clip(x / 4 + 0.5, 0, 1)),
    ("LeakyRelu", (), {"alpha": 0.25}, lambda x: np.where(x < 0, x / 4, x)),
    ("Pow", (2.0,), {}, np.square),
    ("Add", (OTHER,), {}, lambda x: x + OTHER),
    ("Sub", (OTHER,), {}, lambda x: x - OTHER),
    ("Mul", (OTHER,), {}, lambda x: x * OTHER),
    ("Div", (OTHER,), {}, lambda x: x / OTHER),
    ("Max", (OTHER,), {}, lambda x: np.maximum(x, OTHER)),
    ("Min", (OTHER,), {}, lambda x: np.minimum(x, OTHER)),
    ("PRelu", (OTHER,), {}, lambda x: np.where(x < 0, x * OTHER, x)),
]
# Near their zeros these are differences of larger numbers, or WGSL bounds only an absolute error.
WITH_ABSOLUTE_ERROR = {"Gelu", "HardSigmoid", "HardSwish", "Acos", "Cos", "Log", "Sin", "Tan"}


def make_model(cases: Sequence[tuple] = CASES) -> bytes:
    net = Net(len(X))
    outputs = [net(name, "x", *inputs, **attributes) for name, inputs, attributes, _ in cases]
    return net.model(*outputs, opset=24)


def check(outputs: Sequence[np.ndarray], *, is_wgsl: bool = False) -> None:
    for (name, _, _, function), output in zip(CASES, outputs, strict=True):
        with np.errstate(all="ignore"):
            expected = function(X.astype(np.float64))
        # WGSL leaves open what is not finite, and allows its atan 4,096 units in the last place.
        is_defined = np.isfinite(expected + X + OTHER) if is_wgsl else slice(None)
        share = 1e-4 if is_wgsl else 2e-5
        floor = 2e-6 if name in WITH_ABSOLUTE_ERROR else 1e-34
        np.testing.assert_allclose(
            output.ravel()[is_defined], expected[is_defined], rtol=share, atol=floor, err_msg=name
        )


def compile_for(target: CapabilityClass, cases: Sequence[tuple] = CASES):
    return build(make_model(cases), "m_run", target, parse({}), fmt=ModelFormat.ONNX)


def test_every_function_in_plain_c(tmp_path: Path) -> None:
    check(Module(compile_for(HOST), tmp_path).run([X]))


def test_every_function_with_the_vectors_of_linux(tmp_path: Path) -> None:
    check(Module(compile_for(CapabilityClass(core=Core.X86_64)), tmp_path).run([X]))


def test_every_function_with_helium(tmp_path: Path) -> None:
    board = catalog.get("corstone-300-u55-128")
    (run,) = Batches(board, tmp_path).run([(compile_for(board.capability_class()), [X])])
    check(run.outputs)


def test_every_function_in_cuda_and_wgsl(tmp_path: Path) -> None:
    module = GpuModule(make_model(), tmp_path)
    check(module.run_as_c([[X]])[0])
    check(module.run_by_webgpu([[X]])[0], is_wgsl=True)


def test_nan_is_not_negative_with_helium(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setitem(
        float_functions.FUNCTIONS, "softsign", lambda x: float_functions.where_negative(x, -1, 1)
    )
    board = catalog.get("corstone-300-u55-128")
    built = compile_for(board.capability_class(), [("Softsign", (), {}, None)])
    (run,) = Batches(board, tmp_path).run([(built, [X])])
    np.testing.assert_array_equal(run.outputs[0], np.where(X < 0, -1, 1))


def test_a_gpu_declines_a_function_whose_primitive_it_lacks(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setitem(
        float_functions.FUNCTIONS, "softsign", lambda x: float_functions.apply("gamma", x)
    )
    with pytest.raises(UnsupportedModel, match="no GPU kernel"):
        GpuModule(make_model([("Softsign", (), {}, None)]), tmp_path)
