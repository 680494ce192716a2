"""What Keras and TensorFlow save, as users have it: read without running code of the file's own."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.farm import farm
from tests.support.optional import needs
from tests.support.quantise.models import quantised, with_tensorflow
from tests.support.samples.files import npz
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.models.graph import from_tflite
from tinymlaas.prepare.frameworks.saved_models import pack

needs("tensorflow", "quantize")

LIMIT = 1 << 26
# The same weights in every form. tf_keras is Keras 2, which most .h5 files are of.
_MODELS = """
import keras, numpy as np, tensorflow as tf, tf_keras

keras.utils.set_random_seed(1)
tf_keras.utils.set_random_seed(1)

def made(keras, act):
    layers = keras.layers
    image = layers.Input((6, 6, 2), name="image")
    x = layers.Conv2D(4, 3, activation="relu", name="c")(image)
    x = layers.Lambda(lambda v: v * 2)(x) if act else x
    return keras.Model(image, layers.Dense(3, name="scores")(layers.Flatten()(x)))

new, old = made(keras, False), made(tf_keras, False)
rng = np.random.default_rng(1)
weights = [rng.normal(size=w.shape).astype("f4") for w in new.get_weights()]
new.set_weights(weights)
old.set_weights(weights)
new.save("m.keras")
new.save("keras3.h5")
old.save("keras2.h5")
new.save_weights("m.weights.h5")
new.export("exported", verbose=False)
old.save("saved", save_format="tf")
made(keras, True).save("lambda3.h5")
made(tf_keras, True).save("lambda2.h5")

layers = keras.layers
a, b = layers.Input((6,), name="a"), layers.Input((4,), name="b")
both = layers.Concatenate()([layers.Dense(5, activation="relu")(a), layers.Dense(3)(b)])
keras.Model({"b": b, "a": a}, {"p": layers.Dense(2)(both)}).save("named.keras")
for version, name in ((keras, "recurrent.keras"), (tf_keras, "recurrent2.h5")):
    version.utils.set_random_seed(0)
    own = version.layers
    cells = own.LSTM(5, return_sequences=True), own.GRU(4)
    version.Sequential([own.Input((4, 3)), *cells, own.Dense(2)]).save(name)

keras.Sequential([layers.Input((4,)), layers.Dense(3, activation="sigmoid")]).save("tags.keras")

class Reader(tf.Module):
    @tf.function(input_signature=[tf.TensorSpec((1, 4), tf.float32)])
    def __call__(self, x):
        return x + tf.cast(tf.strings.length(tf.io.read_file("/etc/hostname")), tf.float32)

tf.saved_model.save(Reader(), "reader")
x = rng.normal(size=(20, 6, 6, 2)).astype("f4")
np.savez("x.npz", image=x)
np.save("y.npy", new(x))
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return with_tensorflow(_MODELS, tmp_path_factory.mktemp("models"))


def read(path: Path) -> bytes:
    return pack(path, LIMIT) if path.is_dir() else path.read_bytes()


@pytest.mark.wide("keras2.h5", "exported")
@pytest.mark.parametrize("name", ["keras3.h5", "keras2.h5", "exported", "saved"])
def test_all_saved_model_formats_are_quantised_alike(folder: Path, name: str) -> None:
    samples = (folder / "x.npz").read_bytes()
    made, outcome = quantised(read(folder / name), samples)
    report = outcome.report
    assert [(spec.name, spec.shape) for spec in report.inputs] == [("image", (1, 6, 6, 2))]
    assert [spec.shape for spec in report.outputs] == [(1, 3)]
    assert report.errors[0].sqnr_db is not None
    assert report.errors[0].sqnr_db > 25
    wanted = np.load(folder / "y.npy")
    assert report.errors[0].range == pytest.approx(float(np.ptp(wanted)), rel=1e-4)
    assert len(made) < 4000


@pytest.mark.slow
def test_keras_model_that_ends_in_a_sigmoid_is_judged_by_its_labels(folder: Path) -> None:
    samples = npz(x=np.random.default_rng(0).normal(size=(50, 4)).astype(np.float32))
    _, outcome = quantised(read(folder / "tags.keras"), samples)
    assert outcome.report.evaluation.outputs[0].task == "multi-label"


@pytest.mark.parametrize(
    ("name", "kind", "reason"),
    [
        ("lambda3.h5", UnsupportedModel, "is a Lambda: Python code in a file is not run"),
        ("lambda2.h5", UnsupportedModel, "is a Lambda: Python code in a file is not run"),
        ("reader", UnsupportedModel, r"accesses files.*\(ReadFile\)"),
        ("m.weights.h5", InvalidModel, r"only weights.*save with model\.save\(\)"),
    ],
)
def test_saved_model_with_custom_code_or_file_access_is_refused(
    folder: Path, name: str, kind: type[Exception], reason: str
) -> None:
    with pytest.raises(kind, match=reason):
        quantised(read(folder / name), npz(x=np.ones((2, 1, 4), np.float32)))


def normal(*shape: int) -> np.ndarray:
    return np.random.default_rng(0).normal(size=shape).astype(np.float32)


@pytest.mark.slow
def test_keras_inputs_may_be_named(folder: Path) -> None:
    report = quantised(read(folder / "named.keras"), npz(a=normal(9, 6), b=normal(9, 4)))[1].report
    assert [(t.name, t.shape) for t in report.inputs] == [("a", (1, 6)), ("b", (1, 4))]
    assert report.errors[0].sqnr_db > 30


@pytest.mark.slow
@pytest.mark.parametrize("name", ["recurrent.keras", "recurrent2.h5"])
def test_recurrent_layers_stay_loops(folder: Path, name: str) -> None:
    model, outcome = quantised(read(folder / name), npz(x=normal(20, 4, 3)))
    assert outcome.report.errors[0].sqnr_db > 25
    assert [each.name for each in from_tflite.read(model).operators].count("WHILE") == 2


@pytest.mark.slow
def test_saved_model_without_samples_compiles_as_float(
    folder: Path, cli: Cli, tmp_path: Path
) -> None:
    model = folder / "m.keras"
    seen = cli("inspect", model, "--json")
    assert seen.status == 0, seen.err
    assert '"image"' in seen.out
    built = cli("compile", model, "--board", "host", "--first", "-o", tmp_path, "--json")
    assert built.status == 0, built.err
    assert not built.json["candidates"][built.json["chosen"]]["quantised"]
    classes = np.load(folder / "y.npy").argmax(axis=1)
    assert len(set(classes)) > 1
    np.savez(tmp_path / "keras.npz", image=np.load(folder / "x.npz")["image"], labels=classes)
    ran = cli("run", built.json["module"], tmp_path / "keras.npz", "--json")
    assert ran.status == 0, ran.err
    assert ran.json["accuracy"] == 1


@pytest.mark.slow
def test_saved_model_with_samples_compiles_as_int8(folder: Path, cli: Cli, tmp_path: Path) -> None:
    given = ("--calibration", folder / "x.npz", "--first", "-o", tmp_path, "--json")
    ran = cli("compile", folder / "exported", "--board", "host", *given)
    assert ran.status == 0, ran.err
    found = ran.json
    assert found["candidates"][found["chosen"]]["quantised"]
    assert "compiled as int8" in ran.err


@pytest.mark.slow
def test_farm_accepts_saved_models_as_float_models(folder: Path, cli: Cli, caches: Path) -> None:
    classes = np.load(folder / "y.npy").argmax(axis=1)
    np.savez(cli.home / "x.npz", image=np.load(folder / "x.npz")["image"], labels=classes)
    asked = ("--board", "nucleo-l4r5zi", "--first", "--data", "x.npz", "--min-accuracy", "1")
    token = cli.environment["TINYMLAAS_API_TOKEN"] = "the-token-of-tenant-acme"
    variables = {
        "TINYMLAAS_API_TOKENS": f"acme={token}",
        "TINYMLAAS_KEYRING": str(cli.home / "farm" / "keys" / "keyring.json"),
        "XDG_CACHE_HOME": str(caches),
    }
    with farm(cli.home / "farm", ["native"], **variables) as running:
        by_http = ("--farm", running.schedulers[0].url)
        for model in (folder / "m.keras", folder / "exported"):
            ran = cli("compile", model, *asked, *by_http, "--json")
            assert ran.status == 0, ran.err
            assert not ran.json["candidates"][ran.json["chosen"]]["quantised"]
            ran = cli("submit", model, *asked, "--wait", **running.environment)
            assert ran.status == 0, ran.err
