"""A short sweep of one framework through `tinymlaas.compile`: ``python framework_tour.py NAME``.

Each module must give its framework's answers on rows that the compiler has not seen. It imports
nothing of the tests, so that it runs in environments with other versions of everything.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

import numpy as np

import tinymlaas

RANDOM = np.random.default_rng(0)
Case = tuple[Any, dict[str, Any], np.ndarray, np.ndarray]
"""A model, options for `compile`, rows, and the framework's answers to them."""


def sklearn_cases() -> Iterator[Case]:
    from sklearn import compose, decomposition, ensemble, linear_model, naive_bayes, neighbors, svm
    from sklearn.neural_network import MLPRegressor
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import MinMaxScaler, StandardScaler

    x = RANDOM.normal(size=(230, 5)).astype(np.float32)
    z = x[:, 0] + x[:, 1] * x[:, 2]
    y = np.digitize(z, (-0.5, 0.5))
    columns = compose.make_column_transformer((MinMaxScaler(), [0, 1]), remainder="passthrough")
    for model, truth in (
        (make_pipeline(StandardScaler(), svm.SVC()), y),
        (make_pipeline(decomposition.PCA(3), naive_bayes.GaussianNB()), y),
        (make_pipeline(columns, linear_model.SGDClassifier(random_state=0)), y),
        (neighbors.KNeighborsClassifier(1), y),
        (ensemble.GradientBoostingClassifier(n_estimators=5, random_state=0), y),
        (ensemble.HistGradientBoostingRegressor(max_iter=5), z),
        (ensemble.IsolationForest(n_estimators=5, random_state=0), None),
        (MLPRegressor(hidden_layer_sizes=[8], max_iter=20, random_state=0), z),
    ):
        model.fit(x[30:], None if truth is None else truth[30:])
        yield model, {}, x[:30], model.predict(x[:30])


def keras_cases() -> Iterator[Case]:
    import keras
    from keras import layers

    keras.utils.set_random_seed(0)
    for shape, body in (
        ((8, 8, 2), [layers.SeparableConv2D(4, 3), layers.BatchNormalization(), layers.Flatten()]),
        ((6, 3), [layers.Conv1D(4, 3, activation="relu"), layers.LSTM(5)]),
        ((7,), [layers.Dense(6, activation="gelu"), layers.LayerNormalization()]),
    ):
        model = keras.Sequential([keras.Input(shape), *body, layers.Dense(3)])
        rows = RANDOM.normal(size=(4, *shape)).astype(np.float32)
        yield model, {}, rows, np.asarray(model(rows))


def torch_cases() -> Iterator[Case]:
    import torch
    from torch import nn

    torch.manual_seed(0)
    for shape, model in (
        ((4, 6, 6), nn.Sequential(nn.Conv2d(4, 4, 3, groups=2), nn.Upsample(scale_factor=2))),
        ((7,), nn.Sequential(nn.Linear(7, 6), nn.LayerNorm(6), nn.LogSoftmax(-1))),
        ((4, 8), nn.TransformerEncoderLayer(8, 2, 16, batch_first=True)),
    ):
        rows = torch.randn(4, *shape)
        yield model.eval(), {"example": rows[:1]}, rows.numpy(), model(rows).detach().numpy()


if __name__ == "__main__":
    cases = {"scikit-learn": sklearn_cases, "keras": keras_cases, "pytorch": torch_cases}
    for model, options, rows, wanted in cases[sys.argv[1]]():
        module = tinymlaas.compile(model, "nucleo-f446re", first=True, progress=False, **options)
        got = np.reshape(module.predict(rows), wanted.shape)
        np.testing.assert_allclose(got, wanted, atol=1e-3, err_msg=repr(model))
        assert module.report.verdict == "verified", module
        print("right:", type(model).__name__, flush=True)
