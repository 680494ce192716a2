"""Keras models in memory, and the ordinary files of Keras 2 and 3."""

import re
import zipfile
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.support.optional import needs
from tests.support.quantise.models import with_tensorflow
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.contract.codes import Code, fields_of
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.replay.archive_run import run_archive

needs("tensorflow", "quantize")
pytestmark = pytest.mark.slow

X = np.random.default_rng(0).normal(size=(20, 6, 3)).astype(np.float32)
X[::2, 4:] = 0  # steps to mask
_MODELS = """
import keras, numpy as np, tf_keras

def save(name, version, policy, make):
    version.utils.set_random_seed(0)
    version.mixed_precision.set_global_policy(policy)
    own = version.layers
    model = version.Sequential([own.Input((6, 3)), *make(own), own.Dense(3)])
    model.save(name)
    np.save(name, np.asarray(model(x), "f4"))

def convolve(own):
    return [own.Conv1D(4, 3, activation="relu"), own.BatchNormalization(), own.Flatten()]

class Twice(keras.layers.Layer):
    def call(self, x):
        return 2 * x

for policy in ("mixed_float16", "bfloat16", "float64"):
    save(f"{policy}.keras", keras, policy, convolve)
save("mixed2.h5", tf_keras, "mixed_float16", convolve)
save("keras2.keras", tf_keras, "float32", convolve)
save("masked.keras", keras, "float32", lambda own: [own.Masking(), own.LSTM(4)])
save("masked2.h5", tf_keras, "float32", lambda own: [own.Masking(), own.GRU(4)])
tf_keras.Sequential([tf_keras.Input((6, 3), 1), tf_keras.layers.LSTM(4)]).save("saved_lstm")
for name, version in (("open_batch2", tf_keras), ("open_batch3", keras)):
    own = version.layers
    model = version.Sequential([own.Input((6, 3)), own.GRU(3, return_sequences=True), own.LSTM(4)])
    np.save(name, np.asarray(model(x), "f4"))
    (model.export if version is keras else model.save)(name)
for name in ("custom.keras", "custom.h5"):
    save(name, keras, "float32", lambda own: [Twice()])
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return with_tensorflow(_MODELS, tmp_path_factory.mktemp("keras"), x=X)


def compile_and_run(model, folder: Path, cache: Path, **options):
    module = tinymlaas.compile(model, "host", folder, compiler="native", first=True, **options)
    ran = run_archive(read_archive(module.path.read_bytes()), [[x[None]] for x in X], cache)
    return module, [np.concatenate(each) for each in zip(*ran.outputs, strict=True)]


@pytest.mark.parametrize(
    ("name", "types", "tolerance"),
    [
        ("mixed_float16.keras", ["float16"], 0.01),
        ("mixed2.h5", ["float16"], 0.01),
        ("bfloat16.keras", ["bfloat16"], 0.05),
        ("float64.keras", ["float64"], 1e-5),
        ("keras2.keras", [], 1e-5),
        ("masked.keras", [], 1e-5),
        ("masked2.h5", [], 1e-5),
        ("open_batch2", [], 1e-5),
        ("open_batch3", [], 1e-5),
    ],
)
def test_ordinary_keras_file_gives_the_results_of_keras(
    folder: Path, name: str, types: list[str], tolerance: float, tmp_path: Path, cache: Path
) -> None:
    module, (got,) = compile_and_run(folder / name, tmp_path, cache)
    np.testing.assert_allclose(got, np.load(folder / f"{name}.npy"), atol=tolerance)
    notes = filter(Code.COMPUTED_IN_FLOAT32.matches, module.remarks)
    assert [fields_of(note)["types"] for note in notes] == types
    assert module.report.coverage.export.framework.startswith(("Keras ", "TensorFlow "))


def test_saved_model_with_an_lstm_is_compared_sample_by_sample(folder: Path, tmp_path) -> None:
    options = {"compiler": "native", "first": True, "data": {"x": X}}
    module = tinymlaas.compile(folder / "saved_lstm", "host", tmp_path, **options)
    assert module.report.coverage.export.samples == len(X)


@pytest.mark.parametrize("name", ["custom.keras", "custom.h5"])
def test_custom_keras_layer_is_named_with_the_next_step(folder: Path, name, tmp_path) -> None:
    with pytest.raises(Rejection, match=r"Twice is a custom .* model\.export") as raised:
        tinymlaas.compile(folder / name, "host", tmp_path)
    assert len(raised.value.reasons) == 1


@pytest.mark.filterwarnings("ignore")
def test_keras_model_in_memory_is_compiled_with_its_names(tmp_path: Path, cache: Path) -> None:
    import keras

    pulse = keras.Input((6, 3), name="pulse")
    flat = keras.layers.Flatten()(pulse)
    outputs = {name: keras.layers.Dense(1)(flat) for name in ("systolic", "diastolic")}
    model = keras.Model(pulse, outputs)
    model.compile("adam", lambda truth, predicted: (truth - predicted) ** 2)
    module, got = compile_and_run(model, tmp_path, cache, name="net", data={"pulse": X})
    with zipfile.ZipFile(module.path) as archive:
        header = archive.read("include/net.h").decode()
    places = dict(re.findall(r"#define NET_OUTPUT_INDEX_(\w+) (\d)", header))
    for name in outputs:
        np.testing.assert_allclose(got[int(places[name.upper()])], model(X)[name], atol=1e-5)
    # Programs know the tensors by the names that released versions gave them.
    manifest = read_archive(module.path.read_bytes()).manifest
    assert manifest.inputs[0].spec.name == "pulse"
    assert all(each.spec.name.startswith("keras_tensor") for each in manifest.outputs)
    assert module.report.coverage.export.samples == len(X)
    assert serialise_model(model) == serialise_model(model)
    with pytest.raises(UsageError, match="not built"):
        serialise_model(keras.Sequential([keras.layers.Dense(1)]))
