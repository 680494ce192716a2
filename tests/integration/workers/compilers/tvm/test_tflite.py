"""Every TFLite operator that ``tvm`` supports, compared with LiteRT's reference kernels."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.models.tflite.unusual_files import sparse
from tests.support.models.tflite.writer import TfliteBuilder
from tests.support.workers.compilers.tvm import harness, tflite_cases
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import from_tflite
from tinymlaas.models.summary import summarise
from tinymlaas.workers.compilers.native.with_tvm import generate
from tinymlaas.workers.compilers.tvm.supported_operators import TFLITE, TFLITE_QUANTISED, names_for

HOST = CapabilityClass(core=Core.HOST)
FLOAT = list(tflite_cases.float_cases())
QUANTISED = list(tflite_cases.quantised_cases())


def _params(cases):
    return [pytest.param(model, id=f"{name} {variant}") for name, variant, model in cases]


def _outputs(model: bytes, tmp_path):
    inputs, expected = harness.reference(model, np.random.default_rng(0))
    got = harness.run(generate(model, ModelFormat.TFLITE, HOST), inputs, tmp_path)
    return [(g.reshape(e.shape), e) for g, e in zip(got, expected, strict=True)]


@pytest.mark.wide(every=3)
@pytest.mark.parametrize("model", _params(FLOAT))
def test_tvm_float_operators_match_litert(model, tmp_path):
    for got, expected in _outputs(model, tmp_path):
        assert got.dtype == expected.dtype
        np.testing.assert_allclose(got, expected, rtol=1e-4, atol=1e-5)


@pytest.mark.wide(every=3)
@pytest.mark.parametrize("model", _params(QUANTISED))
def test_tvm_quantised_operators_are_within_one_step_of_litert(model, tmp_path):
    for got, expected in _outputs(model, tmp_path):
        atol = 1 if expected.dtype == np.int8 else 1e-5
        np.testing.assert_allclose(got.astype(float), expected.astype(float), rtol=0, atol=atol)


def _claims(dtype: DType) -> dict[str, bytes]:
    """Return a model for each operator that the table lists for `dtype`, as far as there is one."""
    wanted, found = names_for(ModelFormat.TFLITE, dtype), {}
    kinds = {dtype.value, "float32", "int8"}  # some read truth values or indices, whatever else
    for name, _, model in (case for kind in sorted(kinds) for case in tflite_cases.cases(kind)):
        if name in wanted and name not in found:
            used = summarise(model, ModelFormat.TFLITE).operators
            if any((use.name, use.dtype) == (name, dtype) for use in used):
                found[name] = model
    return found


# int16: TFLite interpolates with 10 bits, which are 32 steps of 32,768
STEPS = {"RESIZE_BILINEAR": 100, "SOFTMAX": 2}


@pytest.mark.wide("int16")
@pytest.mark.parametrize(
    "dtype", [DType.UINT8, DType.INT16, DType.INT32, DType.INT64, DType.BOOL], ids=str
)
def test_tvm_operator_table_is_accurate_for_other_dtypes(dtype, tmp_path):
    claims = _claims(dtype)
    assert set(claims) == names_for(ModelFormat.TFLITE, dtype)
    for name, model in claims.items():
        for got, expected in _outputs(model, tmp_path):
            steps = STEPS.get(name, 1) if dtype in (DType.UINT8, DType.INT16) else 1e-5
            error = np.abs(got.astype(float) - expected.astype(float)).max()
            assert error <= steps, name


def test_every_claimed_operator_has_a_case():
    assert {name for name, _, _ in FLOAT} == set(TFLITE) - {"DEQUANTIZE", "QUANTIZE"}
    assert {name for name, _, _ in QUANTISED} == set(TFLITE_QUANTISED)


def test_a_sparse_constant_is_unsupported_and_not_damaged():
    with pytest.raises(UnsupportedModel, match="must not be stored sparse"):
        generate(sparse(), ModelFormat.TFLITE, HOST)
    with pytest.raises(UnsupportedModel, match="must not be stored sparse"):
        lower(from_tflite.read(sparse()))


def test_concatenation_of_more_tensors_than_a_stack_holds(tmp_path):
    """TVM nests a condition for each tensor, and cannot handle hundreds of them."""
    build = TfliteBuilder()
    x = build.tensor("x", (1, 4))
    parts = []
    for number in range(200):
        own = build.tensor(f"c{number}", (1, 4), data=np.full((1, 4), number, "f4"))
        parts.append(build.tensor(f"y{number}", (1, 4)))
        build.operator("ADD", [x, own], parts[-1:], "AddOptions")
    whole = build.tensor("whole", (1, 800))
    build.operator("CONCATENATION", parts, [whole], "ConcatenationOptions", axis=1)
    ((got, expected),) = _outputs(build.bytes([x], [whole]), tmp_path)
    np.testing.assert_allclose(got, expected, rtol=1e-6)
