"""State as PyTorch and Keras write it becomes the module's; each framework is the reference."""

import copy
import io
import zipfile
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

import tinymlaas
from tests.support.quantise.models import with_tensorflow
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.client.workflows.local import compression
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.state_pairs import declare_state
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.replay.archive_run import run_archive
from tinymlaas.prepare.compression.judging import measure_loss
from tinymlaas.prepare.quantise.deviation import run_quantised
from tinymlaas.targets import catalog

CALLS = 1000
X = np.random.default_rng(0).normal(size=(CALLS, 1, 3)).astype(np.float32)
X += np.linspace(0, 2, CALLS, dtype=np.float32)[:, None, None]  # a sensor that drifts


def compile_for_host(model, folder: Path, **options):
    return tinymlaas.compile(model, "host", folder, compiler="native", first=True, **options)


def assert_equal_before_and_after_reset(module, x, wanted, cache: Path, tolerance=1e-4) -> None:
    assert any(map(Code.KEEPS_STATE.matches, module.remarks))
    archive = read_archive(module.path.read_bytes())
    ran = run_archive(archive, [[each] for each in (*x, *x)], cache, resets=[len(x)])
    got = np.array([y for (y,) in ran.outputs], np.float64)
    if steps := archive.manifest.outputs[0].spec.quantization:
        got = (got - steps.zero_point) * steps.scale
    twice = np.concatenate([wanted, wanted]).reshape(got.shape)
    np.testing.assert_allclose(got, twice, rtol=0, atol=tolerance * np.ptp(wanted))


@pytest.mark.slow
def test_compress_plays_a_recording_through_a_model_with_declared_state(tmp_path: Path) -> None:
    old, new = declare_state("mean")
    random = np.random.default_rng(0)
    weights = {"keep": [0.9], "w": random.normal(size=(3, 512)), "v": random.normal(size=(512, 2))}
    nodes = [
        helper.make_node("Mul", [old, "keep"], ["kept"]),
        helper.make_node("MatMul", ["x", "w"], ["wide"]),
        helper.make_node("Add", ["kept", "wide"], [new]),
        helper.make_node("MatMul", [new, "v"], ["y"]),
    ]
    x, y, *state = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, size])
        for name, size in (("x", 3), ("y", 2), (old, 512), (new, 512))
    )
    constants = [numpy_helper.from_array(np.float32(v), name) for name, v in weights.items()]
    graph = helper.make_graph(nodes, "mean", [x, state[0]], [y, state[1]], constants)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9)
    (path := tmp_path / "mean.onnx").write_bytes(model.SerializeToString())
    np.savez(samples := tmp_path / "recording.npz", x=X[:400])
    options = Options(calibration=samples, meanings={"y": "values"}).checked()
    board = catalog.find("nucleo-l4r5zi").profile
    output = tmp_path / "small.tflite"
    request = compression.make_compression_request(path, board, options, output, None, 0, False)
    result = compression.run(replace(request, smallest=False), Silent(), lambda _: None)
    (best, *_), held = result.forms, result.checking
    assert [each.output for each in held.meanings] == ["y"]
    # The loss that it reports is that of a run in which the int8 model keeps its own state.
    runner, summary = TfliteReference(best.model), inspect(best.model, "small").summary
    kept, got = np.zeros((1, 512), np.float32), []
    for each in X[:400]:
        ((y, kept),) = run_quantised(runner, [[each, kept]], summary.inputs, summary.outputs)
        got.append([y])
    played = measure_loss(held, [got[call] for call in held.indices])
    assert best.form.loss.value == pytest.approx(played.value, rel=0.05)


def test_declared_state_is_kept_without_an_option(tmp_path: Path, cache: Path) -> None:
    old, new = declare_state("total")
    nodes = [helper.make_node("Add", [old, "x"], [new]), helper.make_node("Neg", [new], ["y"])]
    x, y, *state = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, 3])
        for name in ("x", "y", old, new)
    )
    graph = helper.make_graph(nodes, "sum", [x, state[0]], [y, state[1]])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9)
    module = compile_for_host(model, tmp_path)
    assert_equal_before_and_after_reset(module, X, -X.cumsum(axis=0), cache)


def make_torch_model(step, **buffers):
    """Return a module with some layers and `buffers`, whose forward is `step`."""
    import torch

    torch.manual_seed(0)
    model = type("Net", (torch.nn.Module,), {"forward": step})()
    model.dense, model.lstm = torch.nn.Linear(3, 2), torch.nn.LSTM(3, 4)
    model.conv = torch.nn.Conv1d(3, 2, 4)
    for name, values in buffers.items():
        model.register_buffer(name, torch.tensor(values))
    return model.eval()


def drift(self, x):
    self.baseline.lerp_(x, 1e-3)
    return self.dense(x - self.baseline)


def alarm(self, x):
    self.hits += (x.max() > 4).long()  # in none of the generated inputs
    return x * (self.hits >= 5)


def lstm(self, x):
    y, (self.h, self.c) = self.lstm(x[None], (self.h, self.c))
    return y


def window(self, x):
    self.past.copy_(self.past.roll(-1, 2))
    self.past[:, :, -1] = x
    return self.conv(self.past)


def extremes(self, x):
    self.low, self.high = self.low.minimum(x), self.high.maximum(x)
    return self.high - self.low


def delay(self, x):
    y, self.second, self.first = self.second, self.first, x
    return y


ZEROS = np.zeros((1, 3), np.float32)
TORCH_BUFFERS = {
    drift: {"baseline": ZEROS + 0.5},
    alarm: {"hits": 0},
    lstm: dict.fromkeys("hc", np.zeros((1, 1, 4), np.float32)),
    window: {"past": np.zeros((1, 3, 4), np.float32)},
    extremes: {"low": ZEROS + np.inf, "high": ZEROS - np.inf},
    delay: {"first": ZEROS, "second": ZEROS},
}


def run_torch(model, x):
    import torch

    twin = copy.deepcopy(model)
    with torch.no_grad():
        return np.array([twin(torch.tensor(each)).numpy().copy() for each in x])


@pytest.mark.slow
@pytest.mark.parametrize("step", TORCH_BUFFERS, ids=lambda step: step.__name__)
def test_pytorch_buffers_become_the_modules_state(step, tmp_path: Path, cache: Path) -> None:
    model = make_torch_model(step, **TORCH_BUFFERS[step])
    module = compile_for_host(model, tmp_path, example=X[0])
    for name, values in TORCH_BUFFERS[step].items():
        np.testing.assert_array_equal(model.get_buffer(name), values)
    assert_equal_before_and_after_reset(module, X, run_torch(model, X), cache)


@pytest.mark.slow
def test_state_of_a_pt2_file_is_calibrated_on_a_recording(tmp_path: Path, cache: Path) -> None:
    import torch

    def smooth(self, x):
        return self.dense(self.mean.lerp_(x, 0.3))

    model, file = make_torch_model(smooth, mean=ZEROS + 0.5), io.BytesIO()
    wanted = run_torch(model, X)
    torch.export.save(torch.export.export(model, (torch.tensor(X[0]),)), file)
    module = compile_for_host(file.getvalue(), tmp_path, calibration={"x": X}, quantised_only=True)
    steps = read_archive(module.path.read_bytes()).manifest.inputs[0].spec.quantization
    x = np.rint(X / steps.scale + steps.zero_point).clip(-128, 127).astype(np.int8)
    assert_equal_before_and_after_reset(module, x, wanted, cache, tolerance=0.04)


@pytest.mark.slow
def test_pytorch_state_outside_buffers_is_refused_and_left_as_it_was() -> None:
    def count(self, x):
        self.calls += 1
        return x * (self.calls > 1000)

    def grow(self, x):
        self.past = self.past.repeat(2, 1)
        return x + self.past.sum()

    def remember(self, x):
        self.last = x
        return 2 * x

    model = make_torch_model(count)
    model.calls = 0
    with pytest.raises(UnsupportedModel, match=r"self\.calls, which is no buffer"):
        serialise_model(model, X[0])
    assert model.calls == 0
    with pytest.raises(UnsupportedModel, match=r"self\.past, which changes its shape"):
        serialise_model(make_torch_model(grow, past=ZEROS), X[0])
    assert b"tinymlaas_state" not in serialise_model(make_torch_model(remember), X[0])


_KERAS_MODELS = """
import keras, numpy as np, tensorflow as tf, tf_keras

def save(name, version, steps, make):
    version.utils.set_random_seed(0)
    own = version.layers
    layers = [own.Input((steps, 3), batch_size=1), *make(own), own.Dense(2, name="level")]
    model = version.Sequential(layers)
    model.save(name)
    call = tf.function(model)
    np.save(name, [call(each) for each in x.repeat(steps, axis=1)[:, None]])

kept = {"stateful": True}
save("lstm.keras", keras, 1, lambda own: [own.LSTM(8, **kept)])
save("stacked.keras", keras, 3, lambda own: [
    own.GRU(5, return_sequences=True, **kept), own.SimpleRNN(4, **kept)
])
save("both_ways.keras", keras, 2, lambda own: [own.Bidirectional(own.GRU(4, **kept))])
save("cells.keras", keras, 1, lambda own: [own.RNN([own.LSTMCell(4), own.GRUCell(3)], **kept)])
save("keras2.h5", tf_keras, 2, lambda own: [own.LSTM(4, **kept)])
"""


@pytest.fixture(scope="module")
def keras_files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return with_tensorflow(_KERAS_MODELS, tmp_path_factory.mktemp("stateful"), x=X)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "steps"),
    {
        "lstm.keras": 1,
        "stacked.keras": 3,
        "both_ways.keras": 2,
        "cells.keras": 1,
        "keras2.h5": 2,
    }.items(),
)
def test_stateful_keras_layers_become_the_modules_state(
    keras_files: Path, name: str, steps: int, tmp_path: Path, cache: Path
) -> None:
    module = compile_for_host(keras_files / name, tmp_path, name="net")
    x, wanted = X.repeat(steps, axis=1)[:, None], np.load(keras_files / f"{name}.npy")
    assert_equal_before_and_after_reset(module, x, wanted, cache)
    with zipfile.ZipFile(module.path) as archive:
        header = archive.read("include/net.h").decode()
    assert "net_reset" in header
    assert "#define NET_OUTPUT_INDEX_LEVEL 0\n" in header


@pytest.mark.slow
def test_stateful_keras_model_is_calibrated_on_a_recording(
    keras_files: Path, tmp_path: Path, cache: Path
) -> None:
    module = compile_for_host(keras_files / "lstm.keras", tmp_path, calibration={"x": X})
    steps = read_archive(module.path.read_bytes()).manifest.inputs[0].spec.quantization
    x = np.rint(X / steps.scale + steps.zero_point).clip(-128, 127).astype(np.int8)[:, None]
    wanted = np.load(keras_files / "lstm.keras.npy")
    assert_equal_before_and_after_reset(module, x, wanted, cache, tolerance=0.06)
    assert module.report.coverage.export.samples == 256
