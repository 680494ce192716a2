"""The recurrent layers of Keras 3, converted with the defaults, against LiteRT."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.simulate import CORES, simulate
from tests.support.optional import needs
from tests.support.quantise.models import with_tensorflow
from tests.support.workers.compilers.tvm import harness

needs("tensorflow", "quantize")
pytestmark = pytest.mark.slow

_MODELS = """
import keras, tensorflow as tf
L = keras.layers
keras.utils.set_random_seed(3)
for name, batch, layers in (
    ("gru", 1, [L.GRU(10, return_sequences=True), L.GRU(6, reset_after=False, go_backwards=True)]),
    ("both_ways", 2, [L.Bidirectional(L.LSTM(7, return_sequences=True)), L.SimpleRNN(4, "relu")]),
    ("dynamic_range", 1, [L.LSTM(32), L.Dense(3)]),
):
    model = keras.Sequential([keras.Input((12, 5), batch_size=batch), *layers])
    converter = tf.lite.TFLiteConverter.from_keras_model(model)
    converter.optimizations = [tf.lite.Optimize.DEFAULT] * (name == "dynamic_range")
    with open(f"{name}.tflite", "wb") as file:
        file.write(converter.convert())
"""


@pytest.fixture(scope="module")
def models(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return with_tensorflow(_MODELS, tmp_path_factory.mktemp("models"))


@pytest.mark.parametrize(
    ("name", "core", "leeway"),
    [("gru", "m55", 1e-5), ("both_ways", "rv32", 1e-5), ("dynamic_range", "m4", 2e-3)],
)
def test_keras_recurrent_layers_match_litert(
    models: Path, name: str, core: str, leeway: float, tmp_path: Path
) -> None:
    """Dynamic range rounds its inputs, so that a last bit may move one of them by a step."""
    data = (models / f"{name}.tflite").read_bytes()
    inputs, (wanted,) = harness.reference(data, np.random.default_rng(0))
    compiled, ran = simulate(data, CORES[core], tmp_path, [inputs])
    assert any(layer.operator.startswith("WHILE") for layer in compiled.layers)
    np.testing.assert_allclose(ran.outputs[0][0], wanted, atol=leeway)
