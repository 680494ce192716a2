"""Dropout inside a recurrent layer of Keras is for training, and has no part in a module."""

import numpy as np
import pytest

import tinymlaas
from tests.support.optional import needs

needs("tensorflow", "quantize")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]


def test_recurrent_layers_with_dropout_compile_and_keep_their_rates(tmp_path):
    import keras
    from keras import layers

    keras.utils.set_random_seed(0)
    model = keras.Sequential(
        [
            keras.Input((4, 3)),
            layers.Bidirectional(layers.LSTM(3, dropout=0.2, return_sequences=True)),
            layers.GRU(2, recurrent_dropout=0.3),
        ]
    )
    rows = np.random.default_rng(0).normal(size=(8, 4, 3)).astype(np.float32)
    module = tinymlaas.compile(model, "host", tmp_path, compiler="native", sandbox=False)
    np.testing.assert_allclose(module.predict(rows), model(rows), atol=1e-5)
    assert (model.layers[0].forward_layer.dropout, model.layers[1].recurrent_dropout) == (0.2, 0.3)
