"""The GPU kernels give the reference's numbers: their CUDA as C, and their WGSL on a device."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators import random_pools_and_sums as sums
from tests.support.compiler.operators import random_single_input_operators as single
from tests.support.compiler.operators import random_state as state
from tests.support.compiler.operators import random_weighted_operators as weighted
from tests.support.compiler.operators.networks import KIND, conv, weights_of
from tests.support.compiler.operators.random_cases import Case, draw, merged, values
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.graphs import GRAPHS
from tests.support.workers.compilers.gpu.running import GpuModule
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.gpu.language.kernel import THREAD, ConstantBuffer, GpuKernel

needs("wgpu", "gpu")
CASES = [*weighted.CASES, *single.CASES, *sums.CASES, state.lstm]


def draw_model(case: Case, count: int) -> Model:
    """Return one model of so many cases at most, without those that compute in int16."""
    models = [
        model
        for model in draw(case, 2 * count)[::-1]
        if model.tensors[model.inputs[0]].dtype != "int16"
    ]
    if case is weighted.matmul:
        models = [model for model in models if model.tensors[0].dtype == "int8"]
    return merged(models[:count])


def check_beside_tflm(model: Model, rng: np.random.Generator, folder: Path) -> None:
    """Run two inferences in a row, so that an LSTM's state has to last."""
    samples = [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(2)]
    oracle = Oracle(model.to_bytes())
    expected = [oracle.run(inputs, len(model.outputs)) for inputs in samples]
    module = GpuModule(model.to_bytes(), folder)
    for run in (module.run_as_c, module.run_on_mock, module.run_by_webgpu):
        for outputs, expected_outputs in zip(run(samples), expected, strict=True):
            assert_equal(outputs, expected_outputs, run.__name__)


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
@pytest.mark.exhaustive(every=2)
def test_random_operators_equal_tflm(case: Case, tmp_path: Path) -> None:
    check_beside_tflm(draw_model(case, 6), np.random.default_rng(1), tmp_path)


@pytest.mark.slow
def test_unusual_graphs_on_the_gpu_match_tflm(tmp_path: Path) -> None:
    # These have an int8 LOG_SOFTMAX, which has no GPU kernel, and sums too long for llvmpipe.
    left_out = {"hidden_tensor", "long_rows"}
    model = merged([graph for name, graph in GRAPHS.items() if name not in left_out])
    check_beside_tflm(model, np.random.default_rng(1), tmp_path)


@pytest.mark.parametrize(
    "case",
    [
        single.resize_bilinear,
        single.resize_nearest,
        single.transpose_conv,
        weighted.matmul,
        state.lstm,
    ],
)
def test_int8_layers_of_detectors_and_sequences_equal_tflm(case: Case, tmp_path: Path) -> None:
    check_beside_tflm(draw_model(case, 3), np.random.default_rng(2), tmp_path)


@pytest.mark.parametrize(("rows", "size"), [(900, 3), (40, 12_000)])
def test_int8_l2_normalisation_equals_tflm(rows: int, size: int, tmp_path: Path) -> None:
    """The rows' sums of squares range from 0 to over 2^29, where the inverse root scales them."""
    model = Model()
    x = model.input(T((rows, size), "int8", 0.1, -128))
    model.outputs.append(model.op("L2_NORMALIZATION", [x], T((rows, size), "int8", 1 / 128, 0)))
    peaks = np.geomspace(1, 2000, rows)[:, None]
    steps = np.random.default_rng(3).uniform(0, peaks, (rows, size)).clip(0, 255).astype(int)
    inputs = [(steps - 128).astype(np.int8)]
    expected = Oracle(model.to_bytes()).run(inputs, 1)
    module = GpuModule(model.to_bytes(), tmp_path)
    for run in (module.run_as_c, module.run_by_webgpu):
        assert_equal(run([inputs])[0], expected, run.__name__)


def test_constants_must_fit_a_buffer(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("tinymlaas.workers.compilers.gpu.launches._MAX_BYTES", 4000)
    model, shape = Model(), (1, 1, 1, 64)
    x = model.input(T(shape, *KIND))
    model.outputs.append(conv(model, x, weights_of((64, 1, 1, 64)), shape))
    with pytest.raises(UnsupportedModel, match="its constants take 4,"):
        GpuModule(model.to_bytes(), tmp_path)


def test_iterations_add_up_in_sequence_and_multiply_when_nested() -> None:
    """A loop also counts the iteration that ends it, as llvmpipe's limit does."""
    kernel = GpuKernel("k", ConstantBuffer())
    with kernel.loop(10):
        pass
    assert kernel.iterations == 11
    with kernel.loop(3):
        with kernel.loop(4), kernel.loop(5):
            pass
        with kernel.branch(THREAD > 0), kernel.loop(7):
            pass
    assert kernel.iterations == 11 + 4 + 3 * (5 + 4 * 6 + 8)


def test_an_error_of_the_device_is_a_gpu_error(tmp_path: Path, capfd) -> None:
    module = GpuModule(GRAPHS["no_weights"].to_bytes(), tmp_path)
    (tmp_path / "src/gpu/kernels.wgsl").write_text("no shader")
    with pytest.raises(subprocess.CalledProcessError):
        module.run_by_webgpu([])
    assert "GpuError: WebGPU cannot run it: " in capfd.readouterr().err


FLOATS = """
<ir_version: 8, opset_import: ["" : 17]>
g (float[1,2,4,4] x) => (float[1,2,2,2] a, float[1,2] b, float[1,2,4,4] c, uint8[1,2,4,4] d)
<float[2,2,1,1] w = {0.5, -1.25, 0.3, 0.7}, float[2,1,1,2] v = {0.1, 0.9, -0.4, 0.2},
 float step = {0.5}, uint8 zero = {130}>
{
    mixed = Conv(x, w)
    sum = Add(mixed, x)
    leaky = LeakyRelu<alpha = 0.123456789>(sum)
    each = Conv<group = 2, pads = [0, 1, 0, 0]>(leaky, v)
    most = MaxPool<kernel_shape = [3, 3], pads = [1, 1, 1, 1]>(each)
    a = AveragePool<kernel_shape = [3, 3], strides = [2, 2], pads = [1, 1, 1, 1]>(most)
    bent = Tanh(each)
    mean = ReduceMean<axes = [2, 3], keepdims = 0>(bent)
    b = Softmax(mean)
    gate = Sigmoid(x)
    swish = HardSwish(x)
    c = Div(swish, gate)
    d = QuantizeLinear(x, step, zero)
}
"""


def test_gpu_float_layers_and_rounding_of_halves_match_onnx(tmp_path: Path) -> None:
    from onnx import parser, reference, version_converter

    model = parser.parse_model(FLOATS)
    x = np.random.default_rng(2).permutation(np.arange(-16, 16, dtype="f") / 4).reshape(1, 2, 4, 4)
    want = reference.ReferenceEvaluator(version_converter.convert_version(model, 19)).run(
        None, {"x": x}
    )
    module = GpuModule(model.SerializeToString(), tmp_path)
    for run in (module.run_as_c, module.run_by_webgpu):
        for got, expected in zip(run([[x]])[0], want, strict=True):
            np.testing.assert_allclose(got, expected, rtol=1e-5, atol=1e-6)


def test_state_and_huge_tensors_are_refused(tmp_path: Path) -> None:
    huge, tensor = Model(), T((3000, 3000), *KIND)
    huge.outputs.append(huge.op("RELU", [huge.input(tensor)], tensor))
    for model, said in ((state.streaming(), "keeps no state"), (huge, "more than 8,388,480")):
        with pytest.raises(UnsupportedModel, match=said):
            GpuModule(model.to_bytes(), tmp_path)
