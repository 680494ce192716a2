"""Activations, conversions, resizes, data movement and transposed convolution against TFLM."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from hypothesis import strategies as st

from tests.support.compiler.operators.draws import scales
from tests.support.compiler.operators.options import LeakyReluOptions
from tests.support.compiler.operators.random_cases import Case, amounts, check
from tests.support.compiler.operators.random_single_input_operators import CASES
from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.models.reference import TfliteReference


@amounts
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_random_single_input_operators_match_tflm(case: Case, wanted: int, tmp_path: Path) -> None:
    check(case, tmp_path, wanted)


@pytest.mark.parametrize("given", ["float32", "uint8"])
def test_quantising_to_uint8_matches_litert(given: str, tmp_path: Path) -> None:
    """TFLM has neither. Values include halves, both ends of the range, and some outside it."""
    real = np.concatenate([np.arange(-300, 800) / 4, [1e6, -1e6]]).astype("f4")
    values = real if given == "float32" else np.arange(256).astype("u1")
    model = Model()
    source = model.input(T(values.shape, given, *((0.5, 3) if given == "uint8" else ())))
    model.outputs.append(model.op("QUANTIZE", (source,), T(values.shape, "uint8", 0.7, 33)))
    (got,) = compiled(model.to_bytes(), tmp_path).run([values])
    (want,) = TfliteReference(model.to_bytes()).run([values])
    np.testing.assert_array_equal(got, want)


@pytest.mark.parametrize("name", ["ABS", "HARD_SWISH", "LEAKY_RELU", "QUANTIZE", "RELU", "RSQRT"])
def test_results_on_rounding_ties_match_tflm(name: str, tmp_path: Path) -> None:
    """There it shows whether TFLM takes the ratio of the scales in float32 or in float64."""

    def case(draw: st.DrawFn, model: Model) -> None:
        one, steps = float(np.float32(draw(scales))), draw(st.integers(1, 120))
        real = (one * steps) ** (-0.5 if name == "RSQRT" else 1)
        ratio = 2.0 ** draw(st.floats(-1, 1))
        zero = -128 if name == "RSQRT" else 0
        target = T((600,), "int8", real / (int(steps * ratio) + 0.5), -128)
        options = LeakyReluOptions(0.25) if name == "LEAKY_RELU" else None
        source = model.input(T((600,), "int8", one, zero))
        model.outputs.append(model.op(name, (source,), target, options))

    check(case, tmp_path, 25)


def test_rsqrt_matches_tflm_where_float32_would_round_its_factor(tmp_path: Path) -> None:
    model, every = Model(), [np.arange(-128, 128, dtype=np.int8)]
    source = model.input(T((256,), "int8", 0.1691168248653412, -128))
    target = T((256,), "int8", 0.005674778949469328, -128)
    model.outputs.append(model.op("RSQRT", (source,), target))
    content = model.to_bytes()
    assert_equal(compiled(content, tmp_path).run(every), Oracle(content).run(every, 1))
