"""The fifteen workloads of `cores.py`: small networks, classical models and front ends.

Weights are random. The networks have the operators that PyTorch exports for such layers.
"""

from __future__ import annotations

import io
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import floats
import numpy as np
from onnx import numpy_helper

from tests.support.features import front_end_costs
from tests.support.models.tflite import networks
from tinymlaas.contract.requests.activations import Activations

_CALIBRATION_SAMPLES = 24
_SUPPORT_VECTORS = 124
_FEATURES = 20
_CLASSES = 4


class Network(floats.Network):
    """An ONNX graph with random weights, and the further layers that these workloads need."""

    def constant(self, values: object, dtype: type = np.int64) -> str:
        """Add a constant, and return its name."""
        name = f"c{len(self.constants)}"
        self.constants.append(numpy_helper.from_array(np.array(values, dtype), name))
        return name

    def linear_conv(self, x: str, *shape: int, **attributes: object) -> str:
        """Add a padded convolution without an activation."""
        attributes.setdefault("pads", [side // 2 for side in shape[2:]] * 2)
        return self.add("Conv", x, self.weights(*shape), self.weights(shape[0]), **attributes)

    def linear(self, x: str, inputs: int, outputs: int) -> str:
        """Add a dense layer on the last axis."""
        product = self.add("MatMul", x, self.weights(inputs, outputs))
        return self.add("Add", product, self.weights(outputs))

    def add_pooling(self, x: str, axes: int) -> str:
        """Add max pooling that halves so many `axes`."""
        return self.add("MaxPool", x, kernel_shape=[2] * axes, strides=[2] * axes)

    def add_classifier_head(self, x: str, channels: int, classes: int) -> str:
        """Add a global mean and a dense layer."""
        return self.dense(self.add("Flatten", self.add("GlobalAveragePool", x)), channels, classes)


def _dense(n: Network) -> str:
    return n.add("Softmax", floats.dense((33, 48, 24, 4), n))


def _conv1d(n: Network) -> str:
    x = n.add_pooling(n.conv(n.input(1, 6, 128), 16, 6, 5), 1)
    return n.add_classifier_head(n.add_pooling(n.conv(x, 32, 16, 3), 1), 32, 6)


def _conv2d(n: Network) -> str:
    x = n.add_pooling(n.conv(n.input(1, 1, 28, 28), 8, 1, 3, 3), 2)
    x = n.add_pooling(n.conv(x, 16, 8, 3, 3), 2)
    return n.add_classifier_head(n.conv(n.conv(x, 16, 1, 3, 3, group=16), 32, 16, 1, 1), 32, 6)


def _lstm(n: Network) -> str:
    arrays = n.weights(1, 96, 6), n.weights(1, 96, 24), n.weights(1, 192)
    steps = n.add("LSTM", n.input(32, 1, 6), *arrays, hidden_size=24)
    return n.dense(n.add("Flatten", n.add("Gather", steps, n.constant(31))), 24, 5)


def _tcn(n: Network) -> str:
    x = n.linear_conv(n.input(1, 6, 64), 24, 6, 1)
    for dilation in (1, 4, 16):
        y = x
        for _ in range(2):
            y = n.linear_conv(y, 24, 24, 3, dilations=[dilation], pads=[2 * dilation, 0])
            y = n.add("Relu", y)
        x = n.add("Add", x, y)
    return n.add_classifier_head(x, 24, 5)


def _squeeze_excite(n: Network) -> str:
    x = n.add("HardSwish", n.linear_conv(n.input(1, 3, 32, 32), 16, 3, 3, 3, strides=[2, 2]))
    y = n.add("HardSwish", n.linear_conv(x, 64, 16, 1, 1))
    y = n.add("HardSwish", n.linear_conv(y, 64, 1, 3, 3, group=64))
    gate = n.linear_conv(n.conv(n.add("GlobalAveragePool", y), 16, 64, 1, 1), 64, 16, 1, 1)
    y = n.add("Mul", y, n.add("HardSigmoid", gate, alpha=1 / 6))
    return n.add_classifier_head(n.add("Add", x, n.linear_conv(y, 16, 64, 1, 1)), 16, 5)


def _attention(n: Network) -> str:
    number = partial(n.constant, dtype=np.float32)

    def normalise(x: str) -> str:
        return n.add("LayerNormalization", x, number(n.random.normal(1, 0.1, 32)), n.weights(32))

    def split_heads(x: str, *order: int) -> str:
        heads = n.add("Reshape", n.linear(x, 32, 32), n.constant([1, 32, 4, 8]))
        return n.add("Transpose", heads, perm=order)

    x = n.linear(n.input(1, 32, 12), 12, 32)
    y = normalise(x)
    queries = n.add("Mul", split_heads(y, 0, 2, 1, 3), number(8**-0.5))
    scores = n.add("Softmax", n.add("MatMul", queries, split_heads(y, 0, 2, 3, 1)))
    y = n.add("Transpose", n.add("MatMul", scores, split_heads(y, 0, 2, 1, 3)), perm=[0, 2, 1, 3])
    x = n.add("Add", x, n.linear(n.add("Reshape", y, n.constant([1, 32, 32])), 32, 32))
    y = n.linear(normalise(x), 32, 64)
    gate = n.add("Add", n.add("Erf", n.add("Div", y, number(2**0.5))), number(1))
    gelu = n.add("Mul", n.add("Mul", y, gate), number(0.5))
    x = n.add("Add", x, n.linear(gelu, 64, 32))
    return n.dense(n.add("ReduceMean", x, axes=[1], keepdims=0), 32, 5)


def _upsampler(n: Network) -> str:
    x = n.linear_conv(n.input(1, 8, 8, 8), 16, 8, 3, 3)
    x = n.add("Mul", x, n.add("Sigmoid", x))
    arrays = n.weights(16, 8, 4, 4), n.weights(8)
    x = n.add("LeakyRelu", n.add("ConvTranspose", x, *arrays, strides=[2, 2], pads=[1] * 4))
    x = n.add("Resize", x, "", n.constant([1, 1, 2, 2], np.float32), mode="linear")
    return n.add("Sigmoid", n.linear_conv(x, 4, 8, 3, 3))


def _write_network(layers: Callable[[Network], str], activations: str = "") -> bytes:
    """Return the ONNX file of `layers`; with `activations`, its quantised TFLite file."""
    # Imported here, since `--against` also loads this file with a commit that has another path.
    from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

    network = Network(0)
    samples = io.BytesIO()
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "net.onnx")
        network.save(layers(network), file)
        if not activations:
            return file.read_bytes()
        shape = (_CALIBRATION_SAMPLES, *network.shape[1:])
        np.save(samples, network.random.normal(size=shape).astype(np.float32))
        request = QuantisationRequest(
            file.read_bytes(), file.name, samples.getvalue(), "x.npy", Activations(activations)
        )
        return quantise(request, Path(folder)).model


def _write_seeded_network(family: str) -> bytes:
    """Return a network of `networks.py`, which `kernels.py` also sets beside Arm's kernels."""
    with tempfile.TemporaryDirectory() as folder:
        return networks.write(family, 1, Path(folder)).read_bytes()


def _write_identity(width: int) -> bytes:
    return _write_network(lambda n: n.add("Identity", n.input(1, width)))


def _write_classical(kind: str) -> bytes:
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.svm import SVC

    from tinymlaas.prepare.frameworks.classical.convert import convert_model
    from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES

    x = np.random.default_rng(0).normal(size=(600, _FEATURES)).astype(np.float32)
    if kind == "svm":  # with labels that mean nothing, every sample becomes a support vector
        model = SVC().fit(x[:_SUPPORT_VECTORS], np.arange(_SUPPORT_VECTORS) % _CLASSES)
    else:
        forest = RandomForestClassifier(20, max_depth=8, random_state=0)
        model = forest.fit(x, x[:, :_CLASSES].argmax(axis=1))
    return convert_model(model, NO_SAMPLES).model


@dataclass(frozen=True)
class Workload:
    """A function that returns a model's file, and the keys of the `features` before that model."""

    write: Callable[[], bytes]
    features: Mapping[str, object] | None = None


WORKLOADS = {
    "dense": Workload(partial(_write_network, _dense)),
    "conv1d": Workload(partial(_write_network, _conv1d)),
    "conv2d": Workload(partial(_write_network, _conv2d)),
    "lstm": Workload(partial(_write_network, _lstm)),
    "svm": Workload(partial(_write_classical, "svm")),
    "tcn": Workload(partial(_write_network, _tcn, "int8")),
    "squeeze-excite": Workload(partial(_write_network, _squeeze_excite, "int8")),
    "attention": Workload(partial(_write_network, _attention, "int8")),
    "upsampler": Workload(partial(_write_network, _upsampler, "int8")),
    "raw-signal": Workload(partial(_write_seeded_network, "raw_signal")),
    "int16x8": Workload(partial(_write_network, _conv1d, "int16x8")),
    "gated-16x8": Workload(partial(_write_seeded_network, "gated_16x8")),
    "forest": Workload(partial(_write_classical, "forest")),
    "mfcc": Workload(partial(_write_identity, 13), front_end_costs.FRONT_ENDS["MFCC, 512 points"]),
    "micro": Workload(partial(_write_identity, 40), front_end_costs.FRONT_ENDS["micro"]),
}
