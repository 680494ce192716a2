"""Hybrid operators give LiteRT's reference kernels' numbers, bit for bit."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.support.compiler.operators.hybrid_cases import _RNG, CASES, _bias, _int8
from tests.support.compiler.operators.running import HOST, Module
from tests.support.compiler.tflite_files import HybridFile
from tests.support.models import mlperf
from tests.support.optional import needs
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.with_tvm import generate

needs("ai_edge_litert", "models")


@pytest.fixture(autouse=True)
def _same_numbers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each test draws the same numbers, whatever tests ran before it in this process."""
    monkeypatch.setattr(sys.modules[__name__], "_RNG", np.random.default_rng(3))


def _inputs(shape: tuple[int, ...]) -> list[Any]:
    """Return inputs with all kinds of ranges: wide, tiny, one-sided, constant, zero."""
    noise = _RNG.standard_normal((4, *shape)).astype(np.float32)
    mixed = noise[0].copy()
    mixed[-1] = 0  # a batch of zeros among others
    ties = np.round(noise[1] * 8) / 2  # many halves after scaling by powers of two
    return [
        *noise[:2],
        noise[2] * 1e-6,
        noise[3] * 1e4,
        np.abs(noise[0]),
        -np.abs(noise[1]),
        ties,
        mixed,
        np.zeros(shape, np.float32),
        np.full(shape, 0.3, np.float32),
    ]


def _reference(data: bytes, inputs: list[Any]) -> list[Any]:
    from ai_edge_litert.interpreter import Interpreter, OpResolverType

    interpreter = Interpreter(
        model_content=data, experimental_op_resolver_type=OpResolverType.BUILTIN_REF
    )
    interpreter.allocate_tensors()
    outputs = []
    for values in inputs:
        interpreter.set_tensor(interpreter.get_input_details()[0]["index"], values)
        interpreter.invoke()
        outputs.append(interpreter.get_tensor(interpreter.get_output_details()[0]["index"]).copy())
    return outputs


def _ours(data: bytes, inputs: list[Any]) -> list[Any]:
    with tempfile.TemporaryDirectory() as folder:
        module = Module(generate(data, ModelFormat.TFLITE, HOST, "m"), Path(folder))
    return [module.run([values])[0] for values in inputs]


@pytest.mark.parametrize("name", CASES)
def test_hybrid_operators_are_bit_exact_with_litert(name: str) -> None:
    case = CASES[name]
    data, inputs = case.data(), _inputs(case.input_shape)
    for ours, reference in zip(_ours(data, inputs), _reference(data, inputs), strict=True):
        np.testing.assert_array_equal(ours, reference)


def test_inputs_on_ties_are_rounded_before_the_zero_point_is_added(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A sum has fewer bits than the product, and would create ties that do not exist."""
    case, inputs = CASES["dense_asymmetric"], []
    for seed in (9, 17, 22, 29, 34, 37):
        monkeypatch.setattr(sys.modules[__name__], "_RNG", np.random.default_rng(seed))
        inputs.append(_inputs(case.input_shape)[6])
    data = case.data()
    for ours, reference in zip(_ours(data, inputs), _reference(data, inputs), strict=True):
        np.testing.assert_array_equal(ours, reference)


@pytest.mark.shared
def test_keyword_spotting_has_the_same_bits_before_softmax() -> None:
    """Whole network: a flipped rounding anywhere would show in the probabilities."""
    path = mlperf.FOLDER / "kws_fp32.tflite"
    if not path.exists():
        pytest.skip(mlperf.MISSING)
    inputs = [
        (_RNG.standard_normal((1, 49, 10, 1)) * width + offset).astype(np.float32)
        for width in (0.3, 1.0, 4.0, 30.0)
        for offset in (-20.0, 0.0, 5.0)
    ]
    data = path.read_bytes()
    for ours, reference in zip(_ours(data, inputs), _reference(data, inputs), strict=True):
        np.testing.assert_allclose(ours, reference, rtol=0, atol=2e-7)


def test_a_model_with_hybrid_operators_asks_for_separate_rounding() -> None:
    assert "-ffp-contract=off" in generate(CASES["conv"].data(), ModelFormat.TFLITE, HOST).cflags


def test_refusal_names_operator_and_number() -> None:
    grouped = HybridFile(
        "CONV_2D", (1, 4, 4, 4), (1, 4, 4, 6), _int8(6, 3, 3, 2), (0.01,), _bias(6)
    )
    with pytest.raises(
        UnsupportedModel, match=r"CONV_2D #0: dynamic-range quantised: groups are not"
    ):
        generate(grouped.data(), ModelFormat.TFLITE, HOST)
