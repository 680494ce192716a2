"""Networks that people run on a GPU, as PyTorch modules whose weights are the same everywhere.

The published ones come from timm and Ultralytics. The others are written here, without batch
normalisations, as if those had been folded into the convolutions.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import pairwise

import numpy as np
import torch
from torch import Tensor, nn

_DISTINCT_WEIGHTS = 4099  # they repeat, so that the files compress well


class Residual(nn.Module):
    """Adds the result of its `body` to that of its `shortcut`."""

    def __init__(self, body: nn.Module, shortcut: nn.Module | None = None) -> None:
        super().__init__()
        self.body = body
        self.shortcut = shortcut or nn.Identity()

    def forward(self, x: Tensor) -> Tensor:
        """Return the sum."""
        return self.body(x) + self.shortcut(x)


class SqueezeExcite(nn.Module):
    """Scales each channel by a gate that sees the whole image."""

    def __init__(self, channels: int, narrow_channels: int) -> None:
        super().__init__()
        narrowing = (nn.Conv2d(channels, narrow_channels, 1), nn.SiLU())
        widening = (nn.Conv2d(narrow_channels, channels, 1), nn.Sigmoid())
        self.gate = nn.Sequential(nn.AdaptiveAvgPool2d(1), *narrowing, *widening)

    def forward(self, x: Tensor) -> Tensor:
        """Return the scaled image."""
        return x * self.gate(x)


class UnetLevel(nn.Module):
    """Halves an image, applies the `deeper` levels, and joins the doubled result to the image."""

    def __init__(self, channels: int, deeper: nn.Module) -> None:
        super().__init__()
        down = (nn.MaxPool2d(2), _conv(channels, 2 * channels, 3), nn.ReLU())
        self.inner = nn.Sequential(*down, deeper, nn.ConvTranspose2d(2 * channels, channels, 2, 2))
        self.merge = nn.Sequential(_conv(2 * channels, channels, 3), nn.ReLU())

    def forward(self, x: Tensor) -> Tensor:
        """Return an image of the same shape."""
        return self.merge(torch.cat((x, self.inner(x)), dim=1))


class SequenceClassifier(nn.Module):
    """Classifies a sequence by the last state of an LSTM."""

    def __init__(self, features: int, units: int, classes: int) -> None:
        super().__init__()
        self.lstm = nn.LSTM(features, units, batch_first=True)
        self.head = nn.Linear(units, classes)

    def forward(self, x: Tensor) -> Tensor:
        """Return the scores."""
        return self.head(self.lstm(x)[0][:, -1])


class Yolo(nn.Module):
    """One of Ultralytics's detectors. Like its export, it gives only the boxes and scores."""

    def __init__(self, name: str) -> None:
        from ultralytics.nn.tasks import DetectionModel

        super().__init__()
        self.detector = DetectionModel(f"{name}.yaml", verbose=False)

    def forward(self, x: Tensor) -> Tensor:
        """Return a column for each box."""
        return self.detector(x)[0]


def _from_timm(name: str) -> nn.Module:
    import timm

    return timm.create_model(name)


def _conv(inputs: int, outputs: int, size: int, stride: int = 1, groups: int = 1) -> nn.Module:
    return nn.Conv2d(inputs, outputs, size, stride, padding=size // 2, groups=groups)


def _classify(channels: int, classes: int) -> nn.Module:
    return nn.Sequential(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(channels, classes))


def _autoencoder() -> nn.Module:
    """Build MLPerf Tiny's anomaly detector."""
    widths = (640, 128, 128, 128, 128, 8, 128, 128, 128, 128, 640)
    layers = []
    for inputs, outputs in pairwise(widths):
        layers += nn.Linear(inputs, outputs), nn.ReLU()
    return nn.Sequential(*layers[:-1])


def _ds_cnn() -> nn.Module:
    """Build a keyword spotter of depthwise separable convolutions, of medium size."""
    layers = [nn.Conv2d(1, 172, (10, 4), (2, 1), (4, 1)), nn.ReLU()]
    for stride in (2, 1, 1, 1):
        layers += _conv(172, 172, 3, stride, groups=172), nn.ReLU(), _conv(172, 172, 1), nn.ReLU()
    return nn.Sequential(*layers, _classify(172, 12))


def _resnet10() -> nn.Module:
    layers = [_conv(3, 64, 7, 2), nn.ReLU(), nn.MaxPool2d(3, 2, 1)]
    for inputs, outputs, stride in ((64, 64, 1), (64, 128, 2), (128, 256, 2), (256, 512, 2)):
        body = nn.Sequential(
            _conv(inputs, outputs, 3, stride), nn.ReLU(), _conv(outputs, outputs, 3)
        )
        shortcut = None if stride == 1 else _conv(inputs, outputs, 1, stride)
        layers += Residual(body, shortcut), nn.ReLU()
    return nn.Sequential(*layers, _classify(512, 1000))


def _efficientnet() -> nn.Module:
    """Build EfficientNet-B0."""
    layers = [_conv(3, 32, 3, 2), nn.SiLU()]
    channels = 32
    for expansion, size, first_stride, outputs, blocks in (
        (1, 3, 1, 16, 1),
        (6, 3, 2, 24, 2),
        (6, 5, 2, 40, 2),
        (6, 3, 2, 80, 3),
        (6, 5, 1, 112, 3),
        (6, 5, 2, 192, 4),
        (6, 3, 1, 320, 1),
    ):
        for block in range(blocks):
            wide = channels * expansion
            body = [_conv(channels, wide, 1), nn.SiLU()] if expansion > 1 else []
            body += _conv(wide, wide, size, 1 if block else first_stride, groups=wide), nn.SiLU()
            body += SqueezeExcite(wide, channels // 4), _conv(wide, outputs, 1)
            layers.append(Residual(nn.Sequential(*body)) if block else nn.Sequential(*body))
            channels = outputs
    return nn.Sequential(*layers, _conv(channels, 1280, 1), nn.SiLU(), _classify(1280, 1000))


def _unet() -> nn.Module:
    levels = nn.Sequential(_conv(128, 128, 3), nn.ReLU())
    for channels in (64, 32, 16):
        levels = UnetLevel(channels, levels)
    return nn.Sequential(_conv(3, 16, 3), nn.ReLU(), levels, _conv(16, 2, 1))


def _encoder() -> nn.Module:
    """Build a transformer of the size of BERT-Mini."""
    layer = nn.TransformerEncoderLayer(256, 4, 1024, activation="gelu", batch_first=True)
    return nn.TransformerEncoder(layer, num_layers=4, enable_nested_tensor=False)


PUBLISHED: dict[str, tuple[Callable[[], nn.Module], tuple[int, ...]]] = {
    "resnet18": (partial(_from_timm, "resnet18"), (1, 3, 224, 224)),
    "resnet50": (partial(_from_timm, "resnet50"), (1, 3, 224, 224)),
    "mobilenetv2": (partial(_from_timm, "mobilenetv2_100"), (1, 3, 224, 224)),
    "yolo11n": (partial(Yolo, "yolo11n"), (1, 3, 640, 640)),
    "vit_small": (partial(_from_timm, "vit_small_patch16_224"), (1, 3, 224, 224)),
}
NETWORKS = PUBLISHED | {
    "autoencoder": (_autoencoder, (1, 640)),
    "ds_cnn_m": (_ds_cnn, (1, 1, 49, 10)),
    "resnet10": (_resnet10, (1, 3, 176, 176)),
    "efficientnet": (_efficientnet, (1, 3, 224, 224)),
    "unet": (_unet, (1, 3, 128, 128)),
    "encoder": (_encoder, (1, 128, 256)),
    "lstm": (lambda: SequenceClassifier(40, 128, 12), (1, 49, 40)),
}
"""What builds each network, and the shape of its input."""


def build_network(name: str) -> tuple[nn.Module, np.ndarray]:
    """Return a network for inference, and an input for it."""
    build, input_shape = NETWORKS[name]
    network = build().eval().requires_grad_(False)
    rng = np.random.default_rng(0)
    for parameter in network.parameters():
        deviation = (1.5 / parameter[0].numel()) ** 0.5 if parameter.ndim > 1 else 0.3
        weights = np.resize(rng.normal(0, deviation, _DISTINCT_WEIGHTS), parameter.shape)
        parameter.copy_(torch.from_numpy(weights))
    sample = rng.normal(size=input_shape).astype(np.float32)
    _fit_normalisations(network, torch.from_numpy(sample))
    return network, sample


def _fit_normalisations(network: nn.Module, sample: Tensor) -> None:
    """Give batch normalisations the statistics of `sample`, or the signal would die out."""
    for layer in network.modules():
        if isinstance(layer, nn.BatchNorm2d):
            layer.momentum = 1.0
            layer.train()
    network(sample)
    network.eval()
