"""Files as TensorFlow writes them get modules with TensorFlow's own answers, without TVM."""

from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.support.optional import needs
from tests.support.quantise.models import with_tensorflow
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection

needs("tensorflow", "quantize")
pytestmark = pytest.mark.slow

_RANDOM = np.random.default_rng(0)
STEPS = _RANDOM.normal(size=(40, 6, 3)).astype("f4")
STEPS[::2, 4:] = STEPS[::3, :2] = 0  # to be masked
SOUND = _RANDOM.normal(size=(8, 1000)).astype("f4")
_MODELS = r"""
import zipfile
import h5py, keras, numpy as np, tensorflow as tf, tf_keras

def convert(name, function, x, batch=None):
    traced = tf.function(function, autograph=False)
    traced = traced.get_concrete_function(tf.TensorSpec([batch, *x.shape[1:]], x.dtype))
    if hasattr(function, "layers"):
        converter = tf.lite.TFLiteConverter.from_keras_model(function)
    else:
        converter = tf.lite.TFLiteConverter.from_concrete_functions([traced])
    if batch is None:  # as the converter's own error advises
        sets = tf.lite.OpsSet
        converter.target_spec.supported_ops = [sets.TFLITE_BUILTINS, sets.SELECT_TF_OPS]
        converter._experimental_lower_tensor_list_ops = False
    with open(f"{name}.tflite", "wb") as file:
        file.write(converter.convert())
    np.savez(name, x=x, y=np.concatenate([traced(tf.constant(each[None])) for each in x]))

def recurrent(name, version, *layers, batch=None):
    model = version.Sequential([version.Input((6, 3), batch), *layers])
    convert(name, model, steps, batch)

keras.utils.set_random_seed(0)
tf_keras.utils.set_random_seed(0)
new, old = keras.layers, tf_keras.layers
both_ways = new.Bidirectional(new.GRU(3, return_sequences=True))
recurrent("lists", keras, new.Masking(), both_ways, new.LSTM(4))
in_parts = old.Reshape((2, 3, 3)), old.TimeDistributed(old.SimpleRNN(4))
recurrent("lists_of_keras2", tf_keras, *in_parts, old.SimpleRNN(2, return_sequences=True))
recurrent("mask", keras, new.Masking(), new.LSTM(4), batch=1)

def collect(name, size, dynamic_size=False):
    def function(x):
        write = lambda n, rows: (n + 1, rows.write(n, tf.tanh(x[:, n])))
        rows = tf.TensorArray(tf.float32, size, dynamic_size=dynamic_size)
        rows = tf.while_loop(lambda n, _: n < 6, write, (0, rows))[1]
        return tf.transpose(rows.stack(), (1, 0, 2))
    convert(name, function, steps)
collect("growing", 1, dynamic_size=True)
collect("growing_from_empty", 0, dynamic_size=True)
collect("full_size", 6)

def cell_with_a_loop(name, unroll):
    class Cell(new.Layer):
        state_size = 3
        def call(self, x, states):
            y = self.inner(tf.stack([x, states[0]], 1))
            return y, [y]
    cell = Cell()
    cell.inner = new.SimpleRNN(3, unroll=unroll)
    cell.inner.build((None, 2, 3))
    recurrent(name, keras, new.RNN(cell, unroll=unroll))
cell_with_a_loop("nested", False)
cell_with_a_loop("nested_unrolled", True)

mel = tf.signal.linear_to_mel_weight_matrix(16, 129).numpy()
convert("complex", lambda x: tf.signal.stft(x, 255, 128), sound)
convert("stft", lambda x: tf.abs(tf.signal.stft(x, 255, 128)) @ mel, sound)
def power(x):
    spectrum = tf.signal.stft(x, 200, 80, pad_end=True)
    return tf.math.real(spectrum) ** 2 + tf.math.imag(spectrum) ** 2
convert("power", power, sound, 1)
convert("complex_input", lambda x: tf.abs(x), steps[:, 2] + 1j * steps[:, 3], 1)
convert("two_parts", lambda x: tf.sqrt(x[:, 0] ** 2 + x[:, 1] ** 2), steps[:, 2:4], 1)
filters = np.random.default_rng(0).normal(0, 0.2, (3, 16, 8)).astype("f4")
def network(x):
    bands = tf.math.log(tf.abs(tf.signal.stft(x, 255, 128)) @ mel + 1e-3)
    return tf.nn.conv1d(bands, filters, 1, "VALID")
convert("network", network, sound)

x = tf_keras.Input((6, 3))
model = tf_keras.Model(x, old.LSTM(2)(old.MultiHeadAttention(2, 4)(x, x)))
np.savez("windows", x=steps, y=model(steps))
# Keras 2 joins the paths of weights with this function, which on Windows gives backslashes.
from tf_keras.src.saving import saving_lib
join = tf.io.gfile.join
saving_lib.tf.io.gfile.join = lambda a, b: join(a, b) if a[:1] in ("", "/") else f"{a}\\{b}"
model.save("windows.keras")
with h5py.File(zipfile.ZipFile("windows.keras").open("model.weights.h5")) as weights:
    assert "layers\\lstm\\cell" in weights
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return with_tensorflow(_MODELS, tmp_path_factory.mktemp("files"), steps=STEPS, sound=SOUND)


def compile_and_compare(path: Path, out: Path):
    module = tinymlaas.compile(path, "host", out, compiler="native", first=True)
    assert (module.report.status, module.report.kernels) == ("verified", "portable")
    with np.load(path.with_suffix(".npz")) as saved:
        got = np.reshape(module.predict(saved["x"]), saved["y"].shape)
        np.testing.assert_allclose(got, saved["y"], atol=1e-4 * saved["y"].std())
    return module


@pytest.mark.parametrize("name", ["lists", "lists_of_keras2", "mask", "power"])
def test_module_equals_tensorflow_and_says_what_it_was_compared_with(folder, name, tmp_path):
    module = compile_and_compare(folder / f"{name}.tflite", tmp_path)
    rewritten = name.startswith("lists")
    assert any(map(Code.TENSOR_LISTS_REPLACED.matches, module.remarks)) == rewritten
    assert module.report.coverage.as_given != rewritten


def test_keras_file_from_windows_has_its_weights(folder, tmp_path):
    compile_and_compare(folder / "windows.keras", tmp_path)


@pytest.mark.parametrize(
    ("refused", "advice", "changed"),
    [
        ("nested", "with unroll=True", "nested_unrolled"),
        ("growing", "with the full size for each tf.TensorArray", "full_size"),
        ("growing_from_empty", "without dynamic_size=True", "full_size"),
        ("complex", r"apply tf\.abs", "stft"),
        ("complex_input", "parts as float32, and compute with real numbers", "two_parts"),
    ],
)
def test_advice_of_a_refusal_gives_a_module(folder, refused, advice, changed, tmp_path):
    with pytest.raises(Rejection, match=advice):
        tinymlaas.compile(folder / f"{refused}.tflite", "host", tmp_path)
    compile_and_compare(folder / f"{changed}.tflite", tmp_path)


def test_network_behind_a_spectrogram_is_quantised(folder, tmp_path):
    calibration = np.random.default_rng(1).normal(size=(100, 1000)).astype("f4")
    options = {"compiler": "native", "int8": True, "calibration": calibration}
    module = tinymlaas.compile(folder / "network.tflite", "host", tmp_path, **options)
    assert module.report.status == "verified"
    types = {each.operator: each.dtype for each in module.result.quantisation.layers}
    assert (types["RFFT2D"], types["LOG"], types["CONV_2D"]) == ("float32", "float32", "int8")
    with np.load(folder / "network.npz") as saved:
        got = np.reshape(module.predict(saved["x"]), saved["y"].shape)
        assert np.std(got - saved["y"]) < 0.1 * saved["y"].std(axis=0).mean()
