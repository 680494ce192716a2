"""The GPU kernels give the reference's numbers: their CUDA as C, and their WGSL on a device."""

from __future__ import annotations

import ctypes
import json
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators import random_pools_and_sums as sums
from tests.support.compiler.operators import random_single_input_operators as single
from tests.support.compiler.operators import random_state as state
from tests.support.compiler.operators import random_weighted_operators as weighted
from tests.support.compiler.operators.networks import KIND, conv, weights_of
from tests.support.compiler.operators.random_cases import Case, draw, merged, values
from tests.support.compiler.operators.running import HOST, Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.graphs import GRAPHS
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain import c_interface
from tinymlaas.workers.compilers.gpu import plugin

needs("wgpu", "gpu")
WITHOUT_KERNEL = (
    single.resize_nearest,
    single.resize_bilinear,
    single.transpose_conv,
    weighted.matmul,
)
CASES = [c for c in (*weighted.CASES, *single.CASES, *sums.CASES) if c not in WITHOUT_KERNEL]
RUN = """
import pickle, sys
from src.gpu.run import Module
pickle.dump(Module(".")(*pickle.load(sys.stdin.buffer)), sys.stdout.buffer)
"""


def compiled(data: bytes, folder: Path) -> Compiled:
    found = inspect(data, "model")
    summary = found.summary
    task = CompileTask(name="m", model="m", format=summary.format, summary=summary, target=HOST)
    return plugin.compile(task, found.model, folder / "src")


def runners(data: bytes, folder: Path) -> Iterator[Callable[..., list[np.ndarray]]]:
    made = compiled(data, folder)
    (folder / "src/m.h").write_text(c_interface.generate_header("m", made))
    (folder / "manifest.json").write_text(json.dumps({"name": "m", **made.model_dump()}))
    command = ["gcc", "-std=c11", "-Werror", *made.cflags, "-shared", "-fPIC", "src/m_cpu.c"]
    subprocess.run([*command, "-lm"], cwd=folder, check=True)
    arena = np.full(made.arena.size, 0xA5, np.uint8)
    given, results = (
        [np.ndarray(t.spec.shape, t.spec.dtype.value, arena, t.offset) for t in side]
        for side in (made.inputs, made.outputs)
    )

    def on_cpu(*inputs: np.ndarray) -> list[np.ndarray]:
        for place, value in zip(given, inputs, strict=True):
            place[...] = value
        assert ctypes.CDLL(str(folder / "a.out")).m_run(ctypes.c_void_p(arena.ctypes.data)) == 0
        return results

    def by_webgpu(*inputs: np.ndarray) -> list[np.ndarray]:
        # In a process of its own: Mesa's LLVM must not meet those that other tests have loaded.
        command = [sys.executable, "-c", RUN]
        return pickle.loads(
            subprocess.check_output(command, cwd=folder, input=pickle.dumps(inputs))
        )

    yield on_cpu
    yield by_webgpu


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
@pytest.mark.exhaustive(every=2)
def test_random_operators_equal_tflm(case: Case, tmp_path: Path) -> None:
    model, rng = merged(draw(case, 12)[::2]), np.random.default_rng(1)
    oracle = Oracle(model.to_bytes())
    for run in runners(model.to_bytes(), tmp_path):
        for _ in range(2):
            inputs = [values(rng, model.tensors[n]) for n in model.inputs]
            assert_equal(run(*inputs), oracle.run(inputs, len(model.outputs)), str(run))


@pytest.mark.slow
def test_unusual_graphs_on_the_gpu_match_tflm(tmp_path: Path) -> None:
    model = merged([each for name, each in GRAPHS.items() if name != "long_rows"])
    rng = np.random.default_rng(1)
    inputs = [values(rng, model.tensors[n]) for n in model.inputs]
    want = Oracle(model.to_bytes()).run(inputs, len(model.outputs))
    for run in runners(model.to_bytes(), tmp_path):
        assert_equal(run(*inputs), want, str(run))


def test_constants_must_fit_a_buffer(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("tinymlaas.workers.compilers.gpu.launches._MAX_BYTES", 4000)
    model, shape = Model(), (1, 1, 1, 64)
    x = model.input(T(shape, *KIND))
    model.outputs.append(conv(model, x, weights_of((64, 1, 1, 64)), shape))
    with pytest.raises(UnsupportedModel, match="its constants take 4,"):
        compiled(model.to_bytes(), tmp_path)


def test_iterations_add_up_in_sequence_and_multiply_when_nested() -> None:
    """A loop also counts the iteration that ends it, as llvmpipe's limit does."""
    from tinymlaas.workers.compilers.gpu.kernel import ConstantBuffer, GpuKernel

    kernel = GpuKernel("k", ConstantBuffer())
    total = kernel.declare(0)
    with kernel.loop(10) as i:
        total.value += i
    assert kernel.iterations == 11
    with kernel.loop(3):
        with kernel.nested_loops((4, 5)) as (i, j):
            total.value += i * j
        with kernel.if_block(total.value > 0), kernel.loop(7) as i:
            total.value += i
    assert kernel.iterations == 11 + 4 + 3 * (5 + 4 * 6 + 8)


def test_an_error_of_the_device_is_a_gpu_error(tmp_path: Path, capfd) -> None:
    _, by_webgpu = runners(GRAPHS["no_weights"].to_bytes(), tmp_path)
    (tmp_path / "src/gpu/kernels.wgsl").write_text("no shader")
    with pytest.raises(subprocess.CalledProcessError):
        by_webgpu()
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
    for run in runners(model.SerializeToString(), tmp_path):
        for got, expected in zip(run(x), want, strict=True):
            np.testing.assert_allclose(got, expected, rtol=1e-5, atol=1e-6)


def test_state_and_huge_tensors_are_refused(tmp_path: Path) -> None:
    huge, tensor = Model(), T((3000, 3000), *KIND)
    huge.outputs.append(huge.op("RELU", [huge.input(tensor)], tensor))
    for model, said in ((state.streaming(), "keeps no state"), (huge, "more than 8,388,480")):
        with pytest.raises(UnsupportedModel, match=said):
            compiled(model.to_bytes(), tmp_path)
