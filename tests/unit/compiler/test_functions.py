"""Functions of one element, and ScatterND, against LiteRT, onnxruntime and Python's own."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.float_builds import checked, layers
from tests.support.compiler.function_models import assert_near, curves
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.options import GeluOptions
from tests.support.compiler.operators.running import HOST, Module, Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T
from tests.support.workers.compilers.tvm import harness
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.workers.compilers.native.with_tvm import generate

_GELUS = [("GELU", GeluOptions(False)), ("GELU", GeluOptions(True))]


def test_native_function_approximations_are_close_to_exact(tmp_path: Path) -> None:
    model, x = curves(30_000)
    built = generate(model, ModelFormat.ONNX, HOST, "m")
    assert set(layers(built)) == {"ActivationF32"}
    assert_near(x, Module(built, tmp_path).run([x]), 2e-38)


def test_float_elementwise_functions_match_litert(tmp_path: Path) -> None:
    model, shape = Model(), T((300,), "float32")
    x = model.input(shape)
    size = model.op("ABS", [x], shape)
    named = [(name, None) for name in ("NEG", "EXP", "SQUARE")]
    model.outputs += [model.op(name, [x], shape, options) for name, options in (*named, *_GELUS)]
    model.outputs += [model.op(name, [size], shape) for name in ("LOG", "SQRT", "RSQRT")]
    model.outputs.append(model.op("SQUARED_DIFFERENCE", [x, size], shape))
    inputs, wanted = harness.reference(model.to_bytes(), np.random.default_rng(0))
    for got, expected in zip(compiled(model.to_bytes(), tmp_path).run(inputs), wanted, strict=True):
        np.testing.assert_allclose(got, expected, rtol=1e-6, atol=1e-6)


def test_lookup_tables_that_tflm_lacks_match_litert(tmp_path: Path) -> None:
    model, rng = Model(), np.random.default_rng(0)
    for name, options in [("EXP", None), ("LOG", None), *_GELUS] * 5:
        one, other = (
            T((2000,), "int8", 2.0 ** rng.uniform(-7, -4), int(rng.integers(-128, 60)))
            for _ in range(2)
        )
        model.outputs.append(model.op(name, [model.input(one)], other, options))
    inputs, wanted = harness.reference(model.to_bytes(), rng)
    assert_equal(compiled(model.to_bytes(), tmp_path).run(inputs), wanted)


def test_a_float_function_between_int8_tensors_becomes_a_table(tmp_path: Path) -> None:
    model, real = Model(), T((256,), "float32")
    x = model.op("DEQUANTIZE", [model.input(T((256,), "int8", 0.03, -25))], real)
    x = model.op("NEG", [model.op("ELU", [x], real)], real)
    model.outputs.append(model.op("QUANTIZE", [x], T((256,), "int8", 0.017, 90)))
    module, every = compiled(model.to_bytes(), tmp_path), [np.arange(-128, 128, dtype=np.int8)]
    assert layers(module.built) == ["Lut"]
    assert_equal(module.run(every), Oracle(model.to_bytes()).run(every, 1))


def test_rsqrt_lookup_table_rounds_ties_as_tflm_does(tmp_path: Path) -> None:
    """An output's scale that was calibrated on the `least` input puts a result on a tie."""
    model = Model()
    real = T((255,), "float32")
    x = model.op("DEQUANTIZE", [model.input(T((255,), "int8", 0.013, -128))], real)
    for least in range(20, 60):
        scale = (0.013 * least) ** -0.5 / 255
        y = model.op("RSQRT", [x], real)
        model.outputs.append(model.op("QUANTIZE", [y], T((255,), "int8", scale, -128)))
    module = compiled(model.to_bytes(), tmp_path)
    positive = [np.arange(-127, 128, dtype=np.int8)]
    assert set(layers(module.built)) == {"Lut"}
    assert_equal(module.run(positive), Oracle(model.to_bytes()).run(positive, 40))


def _slice_of(shape: tuple[int, ...], *index: slice) -> np.ndarray:
    """Return the indices with which PyTorch exports ``x[index] = y``."""
    return np.moveaxis(np.indices(shape[: len(index)]), 0, -1)[index]


@pytest.mark.parametrize(
    "index",
    [(slice(0, 1), slice(1, 3)), (slice(None), slice(None, None, -2), slice(1, 2), slice(1, 5, 3))],
    ids=["channels", "strides"],
)
def test_scatter_writes_into_its_input(index: tuple[slice, ...], tmp_path: Path) -> None:
    n = Net(1, 2, 4, 5)
    x, indices = n.conv("x", 6, 2, 1, 1), _slice_of((1, 6, 4, 5), *index)
    part = n.conv("x", 2, 2, 1, 1) if len(index) == 2 else n.weights(1, 3, 1, 2)
    built = checked(
        n.model(n("ReduceSum", n("Tanh", n("ScatterND", x, indices, part)), [0])), tmp_path
    )
    (step,) = (s for s in built.program.steps if s.origin.startswith("ScatterND"))
    assert built.layout.values[step.inputs[0]] == built.layout.values[step.outputs[0]]


def test_scatter_at_irregular_places_is_left_to_tvm() -> None:
    n = Net(6, 2)
    model = n.model(n("ScatterND", n.dense("x", 2, 2), [[0], [1], [4]], n.weights(3, 2)))
    with pytest.raises(UnsupportedModel, match="indices must be those of a slice"):
        lower(OnnxModel(model).read())


_RARE = {
    **{"Acosh": np.arccosh, "Asinh": np.arcsinh, "Atanh": np.arctanh},
    **{"Ceil": np.ceil, "Floor": np.floor, "Round": np.rint},
    "Softplus": lambda x: np.logaddexp(0, x),
    "Mish": lambda x: x * np.tanh(np.logaddexp(0, x)),
}


def test_functions_that_small_c_libraries_lack_are_close_to_exact(tmp_path: Path) -> None:
    near_one = 1 + np.outer([-1, 1], np.geomspace(1e-7, 1, 500)).ravel()
    halves = np.append(np.arange(0, 9, 0.5), [0.49999997, 2**23 - 0.5, 2**23 + 1, 2**31, 3e38])
    x = np.concatenate([curves(3000)[1], near_one, -near_one, halves, -halves]).astype(np.float32)
    n = Net(len(x))
    built = generate(
        n.model(*(n(name, "x") for name in _RARE), opset=18), ModelFormat.ONNX, HOST, "m"
    )
    assert set(layers(built)) == {"ActivationF32"}
    for (name, exact), got in zip(_RARE.items(), Module(built, tmp_path).run([x]), strict=True):
        with np.errstate(all="ignore"):
            wanted = exact(x.astype(np.float64)).astype(np.float32)
        whole = name in ("Ceil", "Floor", "Round")
        np.testing.assert_allclose(got, wanted, 0 if whole else 6e-7, 1e-35, err_msg=name)
