"""The layers of detectors, transformers and recurrent networks, beside onnxruntime."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

import numpy as np
import pytest
from onnx import numpy_helper, parser

from tests.support.optional import needs, optional
from tests.support.workers.compilers.gpu.running import GpuModule
from tinymlaas.compiler.memory.planner import BufferPlacement
from tinymlaas.contract.errors import Failure, UnsupportedModel
from tinymlaas.models.onnx.ort import ort
from tinymlaas.workers.compilers.gpu import memory
from tinymlaas.workers.compilers.gpu.kernels import product, tiles

needs("wgpu", "gpu")


def make_model(text: str, **weight_shapes: tuple[int, ...]) -> bytes:
    """Return the ONNX graph `text`, with random weights of these shapes."""
    model = parser.parse_model(f'<ir_version: 9, opset_import: ["" : 20]> g {text}')
    rng = np.random.default_rng(0)
    for name, shape in weight_shapes.items():
        weights = rng.normal(0, np.prod(shape[1:] or 9) ** -0.5, shape).astype(np.float32)
        model.graph.initializer.append(numpy_helper.from_array(weights, name))
    return model.SerializeToString()


def detector() -> bytes:
    text = """(float[1,3,16,12] x) => (float[1,6,16,12] y, float[1,12,11,9] z, int64[1,16,12] top)
    <float[4] twice = {1, 1, 2, 2}, int64[4] size = {1, 12, 11, 9}> {
        stem = Conv<strides = [2, 2], pads = [1, 1, 1, 1]>(x, w, b)
        gate = Sigmoid(stem)
        silu = Mul(stem, gate)
        grouped = Conv<group = 2, pads = [1, 1, 1, 1]>(silu, g)
        joined = Concat<axis = 1>(silu, grouped)
        z = Resize<mode = "linear">(joined, , , size)
        near = Resize<mode = "nearest">(grouped, , twice)
        up = ConvTranspose<strides = [2, 2]>(joined, t)
        both = Concat<axis = 1>(near, up)
        y = InstanceNormalization(both, gain, shift)
        top = ArgMax<axis = 1, keepdims = 0>(y)
    }"""
    shapes = {"w": (8, 3, 3, 3), "b": (8,), "g": (4, 4, 3, 3), "t": (12, 2, 2, 2)}
    return make_model(text, **shapes, gain=(6,), shift=(6,))


def transformer() -> bytes:
    text = """(int64[1,37] words) => (float[1,37,32] y)
    <int64[4] heads = {1, 37, 2, 16}, int64[3] tokens = {1, 37, 32}, int64[3] rows = {1, 1, 37},
     float scale = {0.25}, float zero = {0}, float never = {-10000}> {
        x = Gather(table, words)
        normal = LayerNormalization(x, gain, shift)
        queries = MatMul(normal, q)
        by_head = Reshape(queries, heads)
        query = Transpose<perm = [0, 2, 1, 3]>(by_head)
        key = Transpose<perm = [0, 2, 3, 1]>(by_head)
        products = MatMul(query, key)
        scores = Mul(products, scale)
        is_seen = Greater(scores, zero)
        masked = Where(is_seen, scores, never)
        shares = Softmax(masked)
        mixed = MatMul(shares, query)
        by_token = Transpose<perm = [0, 2, 1, 3]>(mixed)
        attended = Reshape(by_token, tokens)
        wide = MatMul(attended, up)
        bent = Gelu(wide)
        narrow = MatMul(bent, down)
        y = Add(narrow, x)
    }"""
    shapes = {"table": (50, 32), "q": (32, 32), "up": (32, 70), "down": (70, 32)}
    return make_model(text, **shapes, gain=(32,), shift=(32,))


def recurrent() -> bytes:
    """The last GRU has more units than a block has threads."""
    text = """(float[5,2,6] x) => (float[5,2,2,7] all, float[2,2,7] cell, float[1,2,9] after,
                                   float[1,2,261] before) {
        all, hidden, cell = LSTM<hidden_size = 7, direction = "bidirectional", clip = 0.9>(
            x, w, r, b, , , , peepholes)
        unused, after = GRU<hidden_size = 9, linear_before_reset = 1>(x, w1, r1, b1)
        also_unused, before = GRU<hidden_size = 261, direction = "reverse">(x, w2, r2, b2)
    }"""
    shapes = {"w": (2, 28, 6), "r": (2, 28, 7), "b": (2, 56), "peepholes": (2, 21)}
    shapes |= {"w1": (1, 27, 6), "r1": (1, 27, 9), "b1": (1, 54)}
    return make_model(text, **shapes, w2=(1, 783, 6), r2=(1, 783, 261), b2=(1, 1566))


def check_beside_onnxruntime(model: bytes, *runs: Callable) -> None:
    session = ort.InferenceSession(model)
    (spec,) = session.get_inputs()
    rng = np.random.default_rng(1)
    is_float = "float" in spec.type
    x = rng.normal(size=spec.shape).astype("f") if is_float else rng.integers(-50, 50, spec.shape)
    expected_outputs = session.run(None, {spec.name: x})
    for run in runs:
        for output, expected in zip(run([[x]])[0], expected_outputs, strict=True):
            tolerance = 1e-5 * np.abs(expected).max()
            np.testing.assert_allclose(output, expected, 0, tolerance, err_msg=run.__name__)


@pytest.mark.parametrize("network", [detector, transformer, recurrent])
def test_network_equals_onnxruntime_in_c_cuda_and_wgsl(network: Callable, tmp_path: Path) -> None:
    module = GpuModule(network(), tmp_path)
    check_beside_onnxruntime(network(), module.run_as_c, module.run_on_mock, module.run_by_webgpu)


def test_activations_residuals_and_copies_join_their_layers(tmp_path: Path) -> None:
    text = """(float[1,8,1,1] x) => (float[1,16,1,1] y) {
        first = Conv(x, w)
        gate = Sigmoid(first)
        silu = Mul(first, gate)
        second = Conv(silu, w)
        bent = Tanh(second)
        sum = Add(bent, silu)
        y = Concat<axis = 1>(silu, sum)
    }"""
    model = make_model(text, w=(8, 8, 1, 1))
    module = GpuModule(model, tmp_path)
    assert module.kernels == ["convolution", "convolution"]
    check_beside_onnxruntime(model, module.run_as_c)


@pytest.mark.wide(every=6)
@pytest.mark.parametrize("seed", range(24))
def test_any_tiling_gives_the_same_sums(seed: int, tmp_path: Path, monkeypatch) -> None:
    rng = np.random.default_rng(seed)

    def draw_tiling(shape: tiles.ProductShape) -> tiles.Tiling:
        tilings = list(tiles.list_tilings(shape))
        return tilings[rng.integers(len(tilings))]

    monkeypatch.setattr(product, "choose_tiling", draw_tiling)
    depth, channels, columns = rng.choice([3, 12, 13, 20, 70], 3)
    text = f"""(float[1,{depth},7,5] x) => (float[1,{channels},7,{columns}] y) {{
        image = Conv<pads = [1, 1, 1, 1]>(x, w, b)
        y = MatMul(image, m)
    }}"""
    model = make_model(text, w=(channels, depth, 3, 3), b=(channels,), m=(5, columns))
    module = GpuModule(model, tmp_path)
    check_beside_onnxruntime(model, module.run_as_c, module.run_by_webgpu)


def test_sums_are_wrong_without_their_barrier(tmp_path: Path) -> None:
    """So the mock of CUDA really runs a block's threads side by side."""
    model = make_model("(float[1,512] x) => (float[1,512] y) { y = Softmax(x) }")
    module = GpuModule(model, tmp_path)
    check_beside_onnxruntime(model, module.run_on_mock)
    kernels = tmp_path / "src/m_kernels.h"
    kernels.write_text(kernels.read_text().replace("  BARRIER;\n", ""))
    with pytest.raises(AssertionError, match="Not equal to tolerance"):
        check_beside_onnxruntime(model, module.run_on_mock)


def test_int64_serves_for_masks_and_indices_of_any_size(tmp_path: Path) -> None:
    text = """(int64[6] x) => (float[6] real, bool[6] is_low, float[6] entry, int64[6] flags)
    <int64 three = {3}> {
        real = Cast<to = 1>(x)
        is_low = Less(x, three)
        flags = Cast<to = 7>(is_low)
        entry = Gather(table, flags)
    }"""
    model = make_model(text, table=(2,))
    x = np.array([0, -1, 3, (1 << 32) + 1, -(1 << 40), 1 << 31])
    expected_outputs = ort.InferenceSession(model).run(None, {"x": x})
    module = GpuModule(model, tmp_path)
    for run in (module.run_as_c, module.run_by_webgpu):
        for output, expected in zip(run([[x]])[0], expected_outputs, strict=True):
            np.testing.assert_array_equal(output, expected)


def test_padding_alone_and_the_largest_float_give_a_valid_shader(tmp_path: Path) -> None:
    text = """(float[1,2,1,1] x) => (float[1,3,1,1] y)
    <float low = {-0.5}, float high = {3.4028234e38}> {
        sums = Conv<pads = [1, 1, 0, 0], strides = [2, 2]>(x, w, b)
        y = Clip(sums, low, high)
    }"""
    model = make_model(text, w=(3, 2, 1, 1), b=(3,))
    check_beside_onnxruntime(model, GpuModule(model, tmp_path).run_by_webgpu)
    assert "e+38" not in (tmp_path / "src/gpu/kernels.wgsl").read_text()


def test_dynamically_quantised_onnx_equals_onnxruntime(tmp_path: Path) -> None:
    tools = import_module(".quantization", ort.__name__)
    text = "(float[1,3,6,5] x) => (float[1,4,4,7] y) { image = Conv(x, w)  y = MatMul(image, m) }"
    (tmp_path / "float.onnx").write_bytes(make_model(text, w=(4, 3, 3, 3), m=(3, 7)))
    tools.quantize_dynamic(
        tmp_path / "float.onnx", tmp_path / "int8.onnx", weight_type=tools.QuantType.QUInt8
    )
    model = (tmp_path / "int8.onnx").read_bytes()
    module = GpuModule(model, tmp_path)
    assert module.kernels.count("quantise_rows") == 2
    check_beside_onnxruntime(model, module.run_as_c, module.run_by_webgpu)


def test_memory_plan_that_overlaps_live_tensors_is_caught(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(memory, "plan", lambda buffers: BufferPlacement((0,) * len(buffers), 4096))
    with pytest.raises(Failure, match="memory plan loses a tensor"):
        GpuModule(detector(), tmp_path)


def test_arithmetic_on_int64_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UnsupportedModel, match="GPU kernels have no int64"):
        GpuModule(make_model("(int64[4] x) => (int64[4] y) { y = Add(x, x) }"), tmp_path)


@pytest.mark.skipif(not shutil.which("nvcc"), reason=optional("nvcc is not installed"))
@pytest.mark.wide("sm_90")
@pytest.mark.parametrize("architecture", ["sm_75", "sm_90"])
def test_nvcc_compiles_the_kernels_without_a_warning(architecture: str, tmp_path: Path) -> None:
    GpuModule(transformer(), tmp_path)
    command = ["nvcc", "--fmad=false", f"-arch={architecture}", "-Werror=all-warnings"]
    subprocess.run([*command, "-c", "src/gpu/cuda.cu"], cwd=tmp_path, check=True)
