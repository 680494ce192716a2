"""Keras models in memory as people write them. The judge is always the object itself."""

import itertools
import random

import numpy as np
import pytest

import tinymlaas
from tests.support.optional import needs
from tinymlaas.client.orders.model_files import collect_samples_for, load_job_model, serialise_model
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import inspect

needs("tensorflow", "quantize")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

X = np.random.default_rng(0).normal(size=(40, 6, 3)).astype(np.float32)
Y = np.arange(40) % 3


@pytest.fixture(params=["keras", "tf_keras"])
def keras(request):
    library = pytest.importorskip(request.param)
    library.utils.set_random_seed(0)
    return library


@pytest.fixture
def keras3():
    import keras

    keras.utils.set_random_seed(0)
    return keras


def leaky_relu(x):
    """Has the name of a function of Keras, and another slope."""
    import tensorflow as tf

    return tf.maximum(x, 0.01 * x)


def stack(keras, *layers):
    own = keras.layers
    return keras.Sequential([own.Input((6, 3)), *layers, own.Flatten(), own.Dense(3, name="head")])


def subclass(keras):
    class Gate(keras.layers.Layer):
        def __init__(self, gain):  # and no get_config
            super().__init__(name="gate")
            self.gain, self.inner = gain, keras.layers.Dense(4, "tanh", name="inner")

        def call(self, x):
            return self.gain * self.inner(x)

    class Net(keras.Model):
        def __init__(self):
            super().__init__()
            self.gate, self.drop = Gate(3.0), keras.layers.Dropout(0.5)
            self.flat, self.head = keras.layers.Flatten(), keras.layers.Dense(3, name="head")

        def call(self, x, training=False):
            return self.head(self.flat(self.drop(self.gate(x), training=training)))

    model = Net()
    model(X[:32])
    return model


def changed_after_building(keras):
    """Its file knows nothing of the change."""
    model = stack(keras, keras.layers.Dense(4))
    original = model.layers[0].call
    model.layers[0].call = type("Doubled", (), {"__call__": lambda _, x, **kw: 2 * original(x)})()
    return model


def mixed_precision(keras):
    return stack(keras, keras.layers.Dense(4, leaky_relu, dtype="mixed_float16"))


MODELS = {
    "own function": lambda keras: stack(keras, keras.layers.Dense(4, leaky_relu)),
    "lambda": lambda keras: stack(keras, keras.layers.Lambda(lambda x: x * x - 1)),
    "lambda and LSTM": lambda k: stack(k, k.layers.Lambda(lambda x: -x), k.layers.LSTM(4)),
    "subclass": subclass,
    "changed": changed_after_building,
    "mixed": mixed_precision,
}


def run_tflite(data: bytes, *inputs):
    return np.concatenate(
        [TfliteReference(data).run([x[None] for x in row])[0] for row in zip(*inputs, strict=True)]
    )


@pytest.mark.parametrize("kind", MODELS)
def test_keras_model_with_own_code_converts_to_what_the_object_computes(keras, kind):
    model = MODELS[kind](keras)
    wanted, seed = np.asarray(model(X)), random.getstate()
    got = run_tflite(serialise_model(model), X)
    np.testing.assert_allclose(got, wanted, atol=0.01 if kind == "mixed" else 1e-5)
    np.testing.assert_array_equal(model(X), wanted)
    assert random.getstate() == seed


def test_subclassed_model_takes_a_dictionary(keras):
    class Two(keras.Model):
        def call(self, given):
            return {"sum": given["imu"][:, 0] - 2 * given["heat"]}

    model, given = Two(), {"imu": X, "heat": X[:, 1]}
    wanted = model(given)["sum"]
    for example in (None, {name: x[:1] for name, x in given.items()}):
        found = load_job_model(model, Options(data=given), example)
        summary = inspect(found.data, "two").summary
        assert [each.name for each in summary.inputs + summary.outputs] == ["heat", "imu", "sum"]
        np.testing.assert_allclose(run_tflite(found.data, X[:, 1], X), wanted, atol=1e-5)
        assert found.compared_samples == len(X)


def test_stateful_model_keeps_its_state_through_a_conversion(keras3):
    own = keras3.layers
    layers = own.Input((6, 3), 1), own.Dense(3, leaky_relu), own.GRU(4, stateful=True)
    model = keras3.Sequential(list(layers))
    model(X[:1])
    before = model.layers[1].states[0].numpy()
    assert len(inspect(serialise_model(model), "gru").summary.inputs) == 2
    np.testing.assert_array_equal(model.layers[1].states[0].numpy(), before)


def differs_when_converted(keras, where):
    """Return a layer that adds 1 `where` it holds, but only in the graph that is converted."""
    import tensorflow as tf

    def call(x):
        is_converted = not tf.executing_eagerly() and any(
            each.name == "in_0" for each in tf.compat.v1.get_default_graph().get_operations()
        )
        return x + tf.cast(where(x), "float32") if is_converted else x

    return keras.layers.Lambda(call, output_shape=lambda shape: shape)


@pytest.mark.parametrize("scaling", ["normalization", "rescaling", "batch norm"])
def test_fault_in_the_learnt_range_of_the_inputs_is_found(keras3, scaling):
    own = keras3.layers
    first = {
        "normalization": own.Normalization(mean=[300, 1500, -40], variance=[4, 2e4, 0.01]),
        "rescaling": own.Rescaling(1 / 127.5, -3),
        "batch norm": own.BatchNormalization(
            moving_mean_initializer=keras3.initializers.Constant(90)
        ),
    }[scaling]
    relu = own.ReLU()  # all inputs from -1 to 1 lie where it is 0, but for one column
    fault = differs_when_converted(keras3, lambda x: (x > 0.1) & (x < 2))
    with pytest.raises(UnsupportedModel, match="different results from Keras"):
        serialise_model(stack(keras3, first, own.Permute((2, 1)), relu, fault))


def rare_class_model(keras, *last):
    """Class 2 wins only if the sum of the inputs is over 40."""
    own = keras.layers
    head = own.Dense(3, "softmax")
    model = keras.Sequential([own.Input((18,)), own.Lambda(lambda x: x), head, *last])
    head.set_weights([np.tile([-2.0, 0, 2], (18, 1)), np.array([0, 0, -80.0])])
    return model


def test_fault_in_a_rare_class_is_found(keras3):
    assert not load_job_model(rare_class_model(keras3), Options()).notes
    fault = differs_when_converted(keras3, lambda p: p[:, 2:] > 0.5)
    with pytest.raises(UnsupportedModel, match="different results from Keras"):
        serialise_model(rare_class_model(keras3, fault))


@pytest.mark.parametrize("activation", ["tanh", leaky_relu], ids=["saved", "traced"])
def test_comparison_that_misses_a_class_asks_for_samples(keras3, activation, tmp_path):
    own = keras3.layers
    head = own.Dense(3, "softmax")
    model = keras3.Sequential([own.Input((3,)), own.Dense(4, activation), head])
    head.set_weights([np.tile([-2.0, 2, 0], (4, 1)), np.array([2, 0, -9.0])])
    for data, count in ((None, 1), (X[:, 0], 0)):
        module = tinymlaas.compile(
            model, "host", tmp_path, compiler="native", first=True, data=data
        )
        weak = [*filter(Code.WEAK_CHECK.matches, module.remarks)]
        assert len(weak) == count + 1
        assert sum("2 of 3 classes" in each for each in weak) == count
        assert sum("class 2 never won" in each for each in weak) == 1  # no sample can make it win


def test_keras_and_tensorflow_data_sets_give_the_arrays_that_they_hold(keras3):
    import tensorflow as tf

    class Batches(keras3.utils.PyDataset):
        def __len__(self):
            return 3

        def __getitem__(self, at):
            return X[16 * at : 16 * at + 16], Y[16 * at : 16 * at + 16]

    pairs, model = tf.data.Dataset.from_tensor_slices((X, Y)), stack(keras3)
    windows = tf.data.Dataset.from_tensor_slices(X.reshape(-1, 3)).batch(6)
    for source, is_labelled in (
        (pairs, True),
        (pairs.batch(6).prefetch(1), True),
        (pairs.batch(8, drop_remainder=True).unbatch(), True),
        (pairs.batch(6).as_numpy_iterator(), True),
        (Batches(), True),
        (pairs.map(lambda x, y: x).batch(8), False),
        (windows, False),
        (lambda: ([x] for x, _ in pairs.batch(1)), False),
    ):
        options, notes = collect_samples_for(model, Options(data=source))
        np.testing.assert_array_equal(options.data["x"], X)
        np.testing.assert_array_equal(options.data.get("y", ()), Y if is_labelled else ())
        assert not notes


def layer_rows(module) -> list[str]:
    table = module.summary().rpartition("\n\n")[2].splitlines()
    names = [row.split()[0] for row in table if not row.startswith("other work")]
    return names[names.index("layer") + 1 :]


@pytest.mark.parametrize("int8", [False, True])
def test_subclassed_model_compiles_with_its_layers_names(keras, int8, tmp_path):
    def endless():
        for x in itertools.cycle(X):
            yield [x[None]]

    model = subclass(keras)
    options = {"calibration": endless, "accept_loss": True} if int8 else {}
    module = tinymlaas.compile(
        model, "nucleo-f446re", tmp_path, compiler="native", first=True, **options
    )
    np.testing.assert_allclose(module.predict(X), model(X), atol=0.25 if int8 else 1e-5)
    assert module.report.quantised == int8
    assert layer_rows(module) == ["gate.inner", "gate", "head"]
    assert "input       1 × 6 × 3\n" in module.summary()
    assert any(map(Code.SAMPLES_CUT.matches, module.remarks)) == int8
    assert any(each.startswith("the model is compiled as int8") for each in module.remarks) == int8


@pytest.mark.parametrize("int8", [False, True])
def test_each_keras_layer_takes_one_row_under_its_name(keras3, int8, tmp_path):
    own = keras3.layers
    layers = [own.Conv1D(4, 3, name="dense"), own.LSTM(4, name="memory")]
    layers += [own.Dense(8, "tanh", name="dense_1"), own.Dense(3, "softmax", name="head")]
    options = {"calibration": X, "accept_loss": True} if int8 else {}
    model = keras3.Sequential([own.Input((6, 3)), *layers])
    module = tinymlaas.compile(
        model, "nucleo-f446re", tmp_path, compiler="native", first=True, **options
    )
    assert layer_rows(module) == [each.name for each in layers]


def test_keras_model_that_rejects_its_example_gets_one_line(keras3):
    with pytest.raises(UsageError, match=r"does not accept .*\(1, 7\)") as raised:
        serialise_model(subclass(keras3), np.zeros((1, 7)))
    assert "\n" not in str(raised.value)


def test_quantisation_aware_layers_become_integer_operators(keras, tmp_path):
    """tensorflow_model_optimization wraps layers in these (quantization/keras/quant_ops.py)."""
    import tensorflow as tf

    def rounded(x, limit, *, narrow=False):
        return tf.quantization.fake_quant_with_min_max_vars(x, -limit, limit, narrow_range=narrow)

    class Aware(keras.layers.Layer):
        def build(self, shape):
            self.kernel = self.add_weight(name="kernel", shape=(3, 4), initializer="glorot_uniform")

        def call(self, x):
            return rounded(tf.matmul(rounded(x, 4.0), rounded(self.kernel, 1.0, narrow=True)), 5.0)

    model = keras.Sequential([keras.layers.Input((3,)), Aware()])
    tensors = inspect(serialise_model(model), "aware").summary
    assert [each.name for each in tensors.operators].count("QUANTIZE") == 1
    module = tinymlaas.compile(
        model, "host", tmp_path, compiler="native", first=True, calibration=X[:, 0]
    )
    np.testing.assert_allclose(module.predict(X[:, 0]), model(X[:, 0]), atol=1.01 * 10 / 255)
