"""The references answer as the formats' own documents define, quietly, or with a typed error."""

import subprocess
import sys

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.support.models import mlperf
from tests.support.models.builders import onnx_model, tflite_builder, tiny_onnx, tiny_tflite
from tests.support.project.project import ROOT
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.reference import open_reference

FLOAT = TensorProto.FLOAT
MLPERF = mlperf.FOLDER


def test_onnx_reference_matches_numpy():
    node = helper.make_node("Gemm", ["a", "b"], ["y"], alpha=0.5)
    model = onnx_model([node], {"a": ((2, 3), FLOAT), "b": ((3, 4), FLOAT)}, {"y": ((2, 4), FLOAT)})
    generator = np.random.default_rng(3)
    a, b = (generator.integers(-4, 5, s).astype("f4") for s in ((2, 3), (3, 4)))
    (y,) = open_reference(model.SerializeToString(), ModelFormat.ONNX).run([a, b])
    assert np.array_equal(y, 0.5 * a @ b)


def test_tflite_reference_matches_numpy():
    x = np.arange(36, dtype="f4").reshape(1, 6, 6, 1)
    (y,) = open_reference(tiny_tflite(), ModelFormat.TFLITE).run([x])
    generator = np.random.default_rng(1)
    kernel = generator.normal(size=18).astype("f4").reshape(2, 3, 3)
    dense = generator.normal(size=96).astype("f4").reshape(3, 32)
    windows = np.lib.stride_tricks.sliding_window_view(x[0, :, :, 0], (3, 3))
    conv = np.maximum(np.einsum("hwij,oij->hwo", windows, kernel), 0)
    assert np.allclose(y, dense @ conv.ravel() + 1, rtol=1e-5)


@pytest.mark.parametrize(
    ("data", "format", "name", "shape"),
    [
        (tiny_onnx(), ModelFormat.ONNX, "onnxruntime ", (1, 3, 8, 8)),
        (tiny_tflite(), ModelFormat.TFLITE, "LiteRT ", (1, 6, 6, 1)),
    ],
    ids=["onnx", "tflite"],
)
def test_one_session_answers_many_samples(data, format, name, shape, capfd):
    reference = open_reference(data, format)
    samples = [np.full(shape, value, "f4") for value in (0, 1, 0)]
    first, second, third = (reference.run([sample])[0] for sample in samples)
    assert np.array_equal(first, third)
    assert not np.array_equal(first, second)
    assert reference.name.startswith(name)
    assert reference.name.split()[1][0].isdigit()
    assert capfd.readouterr() == ("", "")


@pytest.mark.shared
@pytest.mark.skipif(not MLPERF.is_dir(), reason=mlperf.MISSING)
def test_int8_models_use_tflm_as_reference(capfd):
    data = (MLPERF / "ad_int8.tflite").read_bytes()
    sample = np.arange(640, dtype="i4").astype("i1").reshape(1, 640)
    micro = open_reference(data, ModelFormat.TFLITE, DType.INT8)
    lite = open_reference(data, ModelFormat.TFLITE)
    assert (micro.name.split()[0], micro.exact) == ("tflite-micro", True)
    assert (lite.name.split()[0], lite.exact) == ("LiteRT", False)
    (one,), (again,), (other,) = micro.run([sample]), micro.run([sample]), lite.run([sample])
    assert np.array_equal(one, again)
    # LiteRT rounds once where TFLM rounds twice, which adds up to 3 steps.
    assert 0 < np.abs(one.astype(int) - other.astype(int)).max() <= 3
    with pytest.raises(UnsupportedModel, match="TFLM cannot run the model"):
        micro.run([sample[:, :5]])
    assert capfd.readouterr() == ("", "")


def test_float_models_use_litert_as_reference():
    assert open_reference(tiny_tflite(), ModelFormat.TFLITE, DType.FLOAT32).name[:6] == "LiteRT"


def test_operator_unknown_to_the_reference_is_refused(capfd):
    io = ((2,), FLOAT)
    node = helper.make_node("Frobnicate", ["x"], ["y"], domain="org.example")
    model = onnx_model([node], {"x": io}, {"y": io}, domains=["org.example"])
    with pytest.raises(UnsupportedModel, match=r"the reference \(onnxruntime .*cannot run"):
        open_reference(model.SerializeToString(), ModelFormat.ONNX)
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize(
    ("data", "format"),
    [(tiny_onnx(), ModelFormat.ONNX), (tiny_tflite(), ModelFormat.TFLITE)],
    ids=["onnx", "tflite"],
)
@pytest.mark.parametrize("inputs", [[], [np.zeros((2, 2), "f4")], [np.zeros((1, 6, 6, 1), "i4")]])
def test_mismatched_reference_inputs_raise_a_typed_error(data, format, inputs):
    with pytest.raises(UnsupportedModel, match="cannot run"):
        open_reference(data, format).run(inputs)


def test_output_shape_other_than_declared_is_refused():
    build, inputs, outputs = tflite_builder()
    build.tensors[-1].shape = [1, 4]
    with pytest.raises(InvalidModel, match=r"\(1, 4\).*computes.*\(1, 3\)"):
        open_reference(build.bytes(inputs, outputs), ModelFormat.TFLITE).run(
            [np.zeros((1, 6, 6, 1), "f4")]
        )


_NO_ROOM = """
import resource, sys
from tests.support.models.builders import tiny_tflite
from tinymlaas.models.tflite import tflm_host
import tflite_micro
resource.setrlimit(resource.RLIMIT_DATA, (200 << 20, 200 << 20))
try:
    tflm_host.load(tiny_tflite())
except MemoryError as error:
    sys.exit(str(error))
"""


def test_a_lack_of_memory_is_not_the_models_fault():
    """Or another reference would judge the module, and what it says would be stored."""
    command = [sys.executable, "-c", _NO_ROOM]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "cannot allocate 256 MiB for TFLM's arena" in done.stderr


def test_an_opset_that_onnxruntime_lacks_is_refused_with_the_next_step():
    io = ((2,), FLOAT)
    model = onnx_model([helper.make_node("Relu", ["x"], ["y"])], {"x": io}, {"y": io})
    model.opset_import[0].version = 99
    with pytest.raises(UnsupportedModel, match=r"opset 99 is not supported yet \(up to \d+\): exp"):
        open_reference(model.SerializeToString(), ModelFormat.ONNX)
