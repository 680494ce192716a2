"""The user's own model: trained and run with NumPy and SciPy, and written as ONNX, Keras or TFLite.

Its answers are the journeys' reference, so none of its arithmetic comes from tinymlaas.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from tests.integration.journeys.sensor import CLASSES
from tests.support.compiler.onnx_networks import Net

FFT = 16
_FILTERS = 24
_TAPS = 4


def compute_motion_features(windows: np.ndarray, rate: float) -> np.ndarray:
    """Return each axis's mean, deviation and spectrum, as docs/reference/front-ends.md says."""
    from scipy.signal import welch

    axes = windows.transpose(0, 2, 1)
    spectrum = np.log10(welch(axes, rate, nperseg=FFT)[1][..., 1:])
    parts = [axes.mean(-1, keepdims=True), axes.std(-1, keepdims=True), spectrum]
    return np.concatenate(parts, axis=-1).reshape(len(windows), -1).astype("f4")


class Network:
    """Scales its input, filters it, and classifies the result with two dense layers.

    For readings the filters are a convolution and a mean over time, and for features a dense layer.
    With `memory`, a state averages their results, and keeps that share of itself in each call.
    Only the last layer is fitted; the others are random.
    """

    def __init__(self, x: np.ndarray, labels: np.ndarray, *, width: int, memory: float, seed: int):
        random = np.random.default_rng(seed)
        self.shape = x.shape[1:]
        self.memory = memory
        self._convolves = x.ndim == 3
        # Amplifying a nearly constant feature would ruin the user's own int8 file.
        self._gain = 1 / np.maximum(x.reshape(-1, x.shape[-1]).std(0), 0 if self._convolves else 1)
        taps = (_TAPS, x.shape[-1]) if self._convolves else self.shape
        self._filters = random.normal(0, np.prod(taps) ** -0.5, (*taps, _FILTERS))
        self._filter_bias = random.normal(0, 0.1, _FILTERS)
        if not self._convolves:
            self._filter_bias += 1 - (x.mean(0) * self._gain) @ self._filters
        states = self.compute_states(x)
        self._hidden = random.normal(0, _FILTERS**-0.5 / states.std(0).mean(), (_FILTERS, width))
        self._hidden_bias = 0.5 - states.mean(0) @ self._hidden
        self._fit_last_layer(self._compute_hidden(states), labels)

    def _fit_last_layer(self, hidden: np.ndarray, labels: np.ndarray) -> None:
        """Fit it by ridge regression, so that the right class's logit leads by about 5."""
        centred = hidden - hidden.mean(0)
        penalty = 0.002 * hidden.size * np.eye(hidden.shape[1])
        logits = 5 * np.eye(len(CLASSES))[labels]
        self._last = np.linalg.solve(centred.T @ centred + penalty, centred.T @ logits)
        self._last_bias = -hidden.mean(0) @ self._last

    def compute_states(self, x: np.ndarray) -> np.ndarray:
        """Return the state after each call; without memory, that is the filters' result."""
        if self._convolves:
            patches = sliding_window_view(x * self._gain, _TAPS, axis=1)
            sums = np.einsum("ntak,kaf->ntf", patches, self._filters)
            filtered = np.maximum(sums + self._filter_bias, 0).mean(1)
        else:
            filtered = np.maximum((x * self._gain) @ self._filters + self._filter_bias, 0)
        states = [np.zeros(_FILTERS)]
        for row in filtered:
            states.append(self.memory * states[-1] + (1 - self.memory) * row)
        return np.array(states[1:])

    def _compute_hidden(self, states: np.ndarray) -> np.ndarray:
        return np.maximum(states @ self._hidden + self._hidden_bias, 0)

    def predict(self, x: np.ndarray) -> np.ndarray:
        """Return the classes' probabilities for successive calls."""
        odds = np.exp(self._compute_hidden(self.compute_states(x)) @ self._last + self._last_bias)
        return odds / odds.sum(1, keepdims=True)

    def to_onnx(self) -> bytes:
        net = Net(1, *self.shape)
        y = net("Mul", "x", self._gain)
        if self._convolves:
            y = net("Conv", net("Transpose", y, perm=[0, 2, 1]), self._filters.T, self._filter_bias)
            y = net("ReduceMean", net("Relu", y), axes=[2], keepdims=0)
        else:
            y = net("Relu", net("Gemm", y, self._filters, self._filter_bias))
        if self.memory:
            net.inputs["state"] = (1, _FILTERS)
            y = net("Add", net("Mul", "state", self.memory), net("Mul", y, 1 - self.memory))
        hidden = net("Relu", net("Gemm", y, self._hidden, self._hidden_bias))
        scores = net("Softmax", net("Gemm", hidden, self._last, self._last_bias))
        return net.model(scores, y) if self.memory else net.model(scores)

    def to_keras(self) -> Any:
        import keras
        from keras import layers

        def apply(layer: Any, given: Any, *weights: np.ndarray) -> Any:
            result = layer(given)
            layer.set_weights(weights)
            return result

        x = keras.Input(self.shape, batch_size=1, name="x")
        state = keras.Input((_FILTERS,), batch_size=1, name="state")
        y = layers.Rescaling(self._gain.tolist())(x)
        if self._convolves:
            convolution = layers.Conv1D(_FILTERS, _TAPS, activation="relu")
            y = apply(convolution, y, self._filters, self._filter_bias)
            y = layers.GlobalAveragePooling1D()(y)
        else:
            y = apply(layers.Dense(_FILTERS, "relu"), y, self._filters, self._filter_bias)
        if self.memory:
            y = layers.Rescaling(self.memory)(state) + layers.Rescaling(1 - self.memory)(y)
        hidden = apply(layers.Dense(len(self._last), "relu"), y, self._hidden, self._hidden_bias)
        scores = apply(layers.Dense(len(CLASSES), "softmax"), hidden, self._last, self._last_bias)
        return keras.Model([x, state], [scores, y]) if self.memory else keras.Model(x, scores)

    def to_tflite(self, calibration: np.ndarray | None = None) -> bytes:
        """Convert it with TensorFlow; with `calibration`, to int8 throughout."""
        import tensorflow as tf

        converter = tf.lite.TFLiteConverter.from_keras_model(self.to_keras())
        if calibration is not None:
            calls = [{"x": row[None]} for row in calibration]
            if self.memory:
                for call, state in zip(calls, self.compute_states(calibration), strict=True):
                    call["state"] = state[None].astype("f4")
            converter.optimizations = [tf.lite.Optimize.DEFAULT]
            converter.representative_dataset = lambda: calls
            converter.inference_input_type = tf.int8
            converter.inference_output_type = tf.int8
        return converter.convert()
