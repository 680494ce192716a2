"""The MLPerf Tiny models on this machine, against LiteRT's reference kernels."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.models import mlperf
from tests.support.workers.compilers.tvm import harness
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.with_tvm import generate

HOST = CapabilityClass(core=Core.HOST)


@pytest.mark.pairwise(each=1)
@pytest.mark.wide("ad-fp32")
@pytest.mark.shared
@pytest.mark.parametrize("kind", ["fp32", "int8"])
@pytest.mark.parametrize(
    "model", ["kws", "ad", *(pytest.param(each, marks=pytest.mark.slow) for each in ("ic", "vww"))]
)
def test_tvm_mlperf_models_match_litert(model, kind, tmp_path):
    path = mlperf.FOLDER / f"{model}_{kind}.tflite"
    if not path.exists():
        pytest.skip(mlperf.MISSING)
    from ai_edge_litert.interpreter import Interpreter, OpResolverType

    interpreter = Interpreter(str(path), experimental_op_resolver_type=OpResolverType.BUILTIN_REF)
    interpreter.allocate_tensors()
    (source,), (result,) = interpreter.get_input_details(), interpreter.get_output_details()
    rng = np.random.default_rng(0)
    values = rng.normal(0, 1, source["shape"]).astype(np.float32)
    if source["dtype"] == np.int8:
        values = rng.integers(-128, 128, source["shape"]).astype(np.int8)
    interpreter.set_tensor(source["index"], values)
    interpreter.invoke()
    expected = interpreter.get_tensor(result["index"]).astype(np.float64)
    made = generate(path.read_bytes(), ModelFormat.TFLITE, HOST)
    (got,) = harness.run(made, [values], tmp_path)
    error = np.abs(got.reshape(expected.shape) - expected).max()
    if kind == "int8":
        # LiteRT rounds once where TFLM rounds twice. One different rounding changes all later
        # results. Noise as input is the worst case.
        assert error <= 12
        assert got.argmax() == expected.argmax()
    else:
        assert error <= 1e-4 * np.ptp(expected)
