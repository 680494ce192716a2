"""Policies and sequence models as PyTorch and Keras write them."""

import numpy as np
import pytest

from tests.support.compiler.stream.running import Module
from tests.support.optional import needs
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.contract.codes import Code
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.prepare.frameworks.pytorch import convert_to_onnx
from tinymlaas.prepare.frameworks.pytorch_batches import warn_of_mixed_rows

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]


def test_a_policy_with_a_distribution_is_exported_and_warned_of_mixed_rows():
    import torch

    class Policy(torch.nn.Module):
        def forward(self, x):
            return torch.distributions.Normal(x.cumsum(0).tanh(), x.exp()).mean

    x = np.float32([[0.5, -1]])
    converted = convert_to_onnx(Policy(), x)
    np.testing.assert_allclose(OnnxReference(converted.model).run([x])[0], np.tanh(x), 1e-5)
    assert Code.MIXES_ROWS() in converted.notes
    with pytest.raises(ValueError, match="scale"):  # the user's distributions are checked again
        torch.distributions.Normal(0.0, -1.0)


@pytest.mark.parametrize(
    ("batch_first", "shape", "warns"),
    [(False, (1, 9, 3), True), (True, (1, 9, 3), False), (False, (9, 1, 3), False)],
)
def test_only_an_lstm_that_runs_along_the_batch_gets_a_warning(batch_first, shape, warns):
    import torch

    layer = torch.nn.LSTM(3, 4, batch_first=batch_first)
    assert bool(warn_of_mixed_rows(layer, ((torch.ones(shape),), {}))) == warns


def test_keras_attention_over_one_channel(tmp_path):
    needs("tensorflow", "quantize")
    import keras

    given = keras.Input((20, 1))
    attended = keras.layers.MultiHeadAttention(key_dim=8, num_heads=2)(given, given)
    model = keras.Model(given, keras.layers.Lambda(lambda x: 2 * x)(attended + given))
    x = np.random.default_rng(0).normal(size=(1, 20, 1)).astype("f4")
    (got,) = Module(serialise_model(model, None), tmp_path).run([x])
    np.testing.assert_allclose(got, model(x), 0, 1e-5)


def test_a_tflite_loop_of_open_length_takes_a_shape(tmp_path):
    needs("tensorflow", "quantize")
    import tensorflow as tf

    @tf.function(input_signature=[tf.TensorSpec([None, 40], name="x")])
    def smooth(x):
        return tf.scan(lambda state, row: tf.tanh(state + row), x, tf.zeros(40))

    converter = tf.lite.TFLiteConverter.from_concrete_functions([smooth.get_concrete_function()])
    static = inspect(converter.convert(), "m", {"x": (30, 40)}).model
    x = np.random.default_rng(0).normal(size=(30, 40)).astype("f4")
    np.testing.assert_allclose(Module(static, tmp_path).run([x])[0], smooth(x), 0, 1e-5)
