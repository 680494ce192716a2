"""Ten small architectures, trained and exported as their frameworks' users do it.

Each function takes the number of a data set, which is also its seed. None calls tinymlaas.
"""

from __future__ import annotations

import contextlib
import io
import json
import pickle
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from tests.integration.devices.retrained import data_sets
from tests.integration.devices.retrained.data_sets import DataSet
from tests.support.compiler.onnx_networks import quantised
from tinymlaas.models.onnx.ort import ort

WINDOW, HOP = 16, 4


@dataclass(frozen=True)
class Training:
    """A `model`'s file, and what its framework answers to `calls`, the module's inputs in order.

    `seen` is what the network gets in each call, if that is features or a longer window.
    `answers` is None for a TFLite file, which TFLM runs. `labels` are those of the last calls.
    """

    model: bytes
    suffix: str
    calls: np.ndarray
    answers: np.ndarray | None
    labels: np.ndarray
    common: int
    classes: tuple[str, ...]
    seen: np.ndarray | None = None
    calibration: np.ndarray | None = None
    features: dict = field(default_factory=dict)

    def features_as_toml(self) -> str:
        return "".join(f"{key} = {json.dumps(value)}\n" for key, value in self.features.items())


def _describe(data: DataSet, model: bytes, suffix: str, answers, **more) -> Training:
    usual = {"calls": data.probes, "labels": data.labels, "common": data.common}
    return Training(model, suffix, answers=answers, **usual | {"classes": data.classes} | more)


def _import_torch(seed: int):
    import torch

    torch.set_num_threads(1)
    torch.manual_seed(seed)
    return torch, torch.nn


def _train_network(net, x: np.ndarray, y: np.ndarray, loss=None, steps: int = 120) -> None:
    import torch

    x, y = torch.tensor(x), torch.tensor(y)
    optimiser, loss = torch.optim.Adam(net.parameters(), 0.01), loss or torch.nn.CrossEntropyLoss()
    for _ in range(steps):
        rows = torch.randint(len(x), (32,))
        optimiser.zero_grad()
        loss(net(x[rows]), y[rows]).backward()
        optimiser.step()
    net.eval()


def _export(net, *example: np.ndarray, **options) -> bytes:
    import torch

    with tempfile.TemporaryDirectory() as folder:
        file, given = Path(folder, "net.onnx"), tuple(torch.tensor(x[:1]) for x in example)
        options = {"input_names": ["x"], "external_data": False, "verbose": False} | options
        torch.onnx.export(net, given, file, **options)
        return file.read_bytes()


def _predict(net, x: np.ndarray) -> np.ndarray:
    import torch

    return net(torch.tensor(x)).detach().numpy()


def mlp(number: int) -> Training:
    """Quantised by onnxruntime."""
    (_, nn), data = _import_torch(number), data_sets.digits(number, 64)
    net = nn.Sequential(
        nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 16), nn.ReLU(), nn.Linear(16, 4)
    )
    _train_network(net, data.x, data.y)
    model = quantised(_export(net, data.x), calibration=list(data.x[:100, None]))
    options = ort.SessionOptions()  # its fused int8 kernels saturate on some x86 processors
    options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    session = ort.InferenceSession(model, options)
    answers = np.concatenate([session.run(None, {"x": x[None]})[0] for x in data.probes])
    return _describe(data, model, "onnx", answers)


def cnn(number: int) -> Training:
    (_, nn), data = _import_torch(number), data_sets.digits(number, 1, 8, 8)
    net = nn.Sequential(
        *(nn.Conv2d(1, 8, 3, padding=1), nn.BatchNorm2d(8), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Conv2d(8, 16, 3, padding=1), nn.BatchNorm2d(16), nn.ReLU(), nn.AvgPool2d(2)),
        *(nn.Flatten(), nn.Linear(64, 4)),
    )
    _train_network(net, data.x, data.y, steps=60)
    net = nn.Sequential(net, nn.Softmax(1)).eval()
    answers = _predict(net, data.probes)
    return _describe(data, _export(net, data.x), "onnx", answers, calibration=data.x[:200])


def _compute_motion_features(clips: np.ndarray) -> np.ndarray:
    from scipy import signal

    windows = sliding_window_view(clips * data_sets.SENSOR_STEP, 32, axis=1)[:, ::16]
    power = signal.welch(windows, data_sets.MOTION_HZ, nperseg=16)[1][..., 1:]
    moments = [each(windows, axis=-1, keepdims=True) for each in (np.mean, np.std)]
    frames = np.concatenate([*moments, np.log10(power)], axis=-1).reshape(len(clips), 7, 30)
    return frames.transpose(0, 2, 1).astype(np.float32)


def motion(number: int) -> Training:
    (_, nn), data = _import_torch(number), data_sets.motion_clips(number)
    net = nn.Sequential(
        *(nn.BatchNorm1d(30), nn.Conv1d(30, 8, 3), nn.ReLU(), nn.Conv1d(8, 8, 3), nn.ReLU()),
        *(nn.AdaptiveAvgPool1d(1), nn.Flatten(), nn.Linear(8, 4)),
    )
    x, seen = _compute_motion_features(data.x), _compute_motion_features(data.probes)
    _train_network(net, x, data.y, steps=60)
    features = {"kind": "motion", "sample_rate": data_sets.MOTION_HZ, "axes": 3, "samples": 128}
    features |= {"resolution": data_sets.SENSOR_STEP, "window": 32, "hop": 16, "fft": 16}
    return _describe(data, _export(net, x), "onnx", _predict(net, seen), features=features)


def stream(number: int) -> Training:
    (_, nn), data = _import_torch(number), data_sets.motion_recording(number)
    net = nn.Sequential(
        *(nn.Conv1d(3, 16, 3), nn.BatchNorm1d(16), nn.ReLU(), nn.MaxPool1d(2)),
        *(nn.Conv1d(16, 16, 3), nn.ReLU(), nn.Flatten(), nn.Linear(80, 4)),
    )
    x = sliding_window_view(data.x, WINDOW, axis=0).copy()
    _train_network(net, x, data.y[WINDOW - 1 :])
    after_silence = np.pad(data.probes, ((WINDOW - HOP, 0), (0, 0)))
    seen = sliding_window_view(after_silence, WINDOW, axis=0)[::HOP].copy()
    hops = {"calls": seen[..., -HOP:], "labels": data.labels[::HOP], "common": data.common // HOP}
    model, answers = _export(net, x), _predict(net, seen)
    return _describe(data, model, "onnx", answers, seen=seen, calibration=x[::8], **hops)


def gru(number: int) -> Training:
    """Trained on sequences; exported for one step with its state, by the older exporter."""
    (torch, nn), data = _import_torch(number), data_sets.motion_recording(number)

    class Net(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.mean, self.std = torch.tensor(data.x.mean(0)), torch.tensor(data.x.std(0))
            self.gru, self.head = nn.GRU(3, 12, batch_first=True), nn.Linear(12, 4)

        def forward(self, x, h=None):
            steps, state = self.gru((x - self.mean) / self.std, h)
            return self.head(steps) if h is None else (self.head(steps[:, -1]), state)

    net, loss = Net(), lambda scores, y: nn.functional.cross_entropy(scores.transpose(1, 2), y)
    x, y = (sliding_window_view(each, WINDOW, axis=0).copy() for each in (data.x, data.y))
    _train_network(net, x.transpose(0, 2, 1), y, loss, steps=60)
    names = {"input_names": ["x", "h_in"], "output_names": ["scores", "h_out"]}
    example = data.x[:1, None], np.zeros((1, 1, 12), np.float32)
    model = _export(net, *example, dynamo=False, **names)
    return _describe(data, model, "onnx", _predict(net, data.probes[None])[0])


def autoencoder(number: int) -> Training:
    (_, nn), data = _import_torch(number), data_sets.spectra(number)

    class Net(nn.Sequential):
        mean, std = float(data.x.mean()), float(data.x.std())

        def forward(self, x):
            return super().forward((x - self.mean) / self.std) * self.std + self.mean

    net = Net(
        *(nn.Linear(32, 16), nn.ReLU(), nn.Linear(16, 4)),
        *(nn.Linear(4, 16), nn.ReLU(), nn.Linear(16, 32)),
    )
    _train_network(net, data.x, data.x, nn.MSELoss(), steps=200)
    answers = _predict(net, data.probes)
    return _describe(data, _export(net, data.x), "onnx", answers, calibration=data.x, classes=())


def _import_keras(seed: int):
    import keras

    keras.utils.set_random_seed(seed)
    return keras, keras.layers


def _fit_and_convert(net, x: np.ndarray, y: np.ndarray, *, from_logits: bool) -> bytes:
    import keras
    import tensorflow as tf

    loss = keras.losses.SparseCategoricalCrossentropy(from_logits=from_logits)
    net.compile(keras.optimizers.Adam(0.01), loss, jit_compile=False)
    net.fit(x, y, epochs=6, verbose=0)
    converter = tf.lite.TFLiteConverter.from_keras_model(net)
    converter.optimizations = [tf.lite.Optimize.DEFAULT]
    converter.representative_dataset = lambda: ([each[None]] for each in x[:100])
    converter.target_spec.supported_ops = [tf.lite.OpsSet.TFLITE_BUILTINS_INT8]
    converter.inference_input_type = converter.inference_output_type = tf.int8
    with contextlib.redirect_stdout(io.StringIO()):
        return converter.convert()


def separable(number: int) -> Training:
    (keras, layers), data = _import_keras(number), data_sets.digits(number, 8, 8, 1)

    def normalise(x):
        return layers.BatchNormalization(momentum=0.8)(x)

    picture = keras.Input((8, 8, 1))
    stem = layers.ReLU(6)(normalise(layers.Conv2D(16, 3, use_bias=False)(picture)))
    branch = layers.DepthwiseConv2D(3, padding="same", use_bias=False)(stem)
    branch = normalise(layers.Conv2D(16, 1, use_bias=False)(layers.ReLU(6)(normalise(branch))))
    joined = layers.ReLU()(layers.Add()([stem, branch]))
    reduced = layers.SeparableConv2D(16, 3, strides=2, activation="relu")(joined)
    scores = layers.Dense(4, activation="softmax")(layers.GlobalAveragePooling2D()(reduced))
    model = _fit_and_convert(keras.Model(picture, scores), data.x, data.y, from_logits=False)
    return _describe(data, model, "tflite", None)


def _compute_mfcc(clips: np.ndarray) -> np.ndarray:
    import tensorflow as tf

    spectrum = tf.abs(tf.signal.stft(clips.astype(np.float32) / 32768, 256, 128))
    mel = spectrum @ tf.signal.linear_to_mel_weight_matrix(20, 129, data_sets.SOUND_HZ)
    return tf.signal.mfccs_from_log_mel_spectrograms(tf.math.log(mel + 1e-6))[..., :8].numpy()


def audio(number: int) -> Training:
    """Each training has its own mean and deviation of the features."""
    (keras, layers), data = _import_keras(number), data_sets.sounds(number)
    x = _compute_mfcc(data.x)
    mean, std = x.mean(axis=(0, 1)), x.std(axis=(0, 1))
    x, seen = (((each - mean) / std)[..., None] for each in (x, _compute_mfcc(data.probes)))
    body = layers.Conv2D(16, (4, 3), strides=(2, 1), activation="relu"), layers.MaxPooling2D()
    head = layers.Flatten(), layers.Dropout(0.2), layers.Dense(4)
    net = keras.Sequential([keras.Input((15, 8, 1)), *body, *head])
    features = {"kind": "mfcc", "like": "tf.signal", "sample_rate": data_sets.SOUND_HZ}
    features |= {"window": 256, "hop": 128, "coefficients": 8, "samples": 2048}
    features |= {"mean": mean.tolist(), "std": std.tolist()}
    model = _fit_and_convert(net, x, data.y, from_logits=True)
    return _describe(data, model, "tflite", None, seen=seen, features=features)


def _fit_estimator(estimator, data: DataSet) -> Training:
    estimator.fit(data.x, np.array(data.classes)[data.y])
    return _describe(data, pickle.dumps(estimator), "pkl", estimator.predict_proba(data.probes))


def forest(number: int) -> Training:
    """The later ones have more and deeper trees than the first, or fewer."""
    from sklearn.ensemble import RandomForestClassifier

    trees, depth = ((8, 4), (20, None), (5, 6))[number]
    estimator = RandomForestClassifier(trees, max_depth=depth, random_state=number)
    return _fit_estimator(estimator, data_sets.digits(number, 64))


def pipeline(number: int) -> Training:
    from sklearn.neural_network import MLPClassifier
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    net = MLPClassifier((8,), learning_rate_init=0.02, tol=0.005, random_state=number)
    return _fit_estimator(make_pipeline(StandardScaler(), net), data_sets.tumours(number))
