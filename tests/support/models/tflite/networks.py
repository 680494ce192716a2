"""Writes integer networks of thirteen families, whose sizes and weights are drawn from a seed."""

from __future__ import annotations

import zlib
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np

from tests.support.models.tflite.tflite_graph import LINEAR, RELU, RELU6, Graph, Tensor

Pick = Callable[..., int]
"""Draws one of its arguments."""


def mobilenet(g: Graph, pick: Pick) -> Tensor:
    """MobileNetV1, with all its channels alive."""
    size = pick(48, 56, 64, 80)
    channels = pick(6, 8, 8, 12)
    x = g.conv(g.input(1, size, size, 3), channels, (3, 3), 2, RELU)
    for times, stride in ((2, 1), (4, 2), (4, 1), (8, 2), (8, 1), (16, 2), (16, 1)):
        x = g.conv(g.conv(x, None, (3, 3), stride, RELU), times * channels, activation=RELU)
    return _classes(g, _pool_globally(g, x), pick(2, 5))


def inverted(g: Graph, pick: Pick, *, squeeze: bool = False) -> Tensor:
    """Inverted residuals with windows up to 7×7; or with hard swish and squeeze-and-excitation."""

    def active(x: Tensor, channels: int | None, window: int = 1, stride: int = 1) -> Tensor:
        y = g.conv(x, channels, (window, window), stride, LINEAR if squeeze else RELU6)
        return g.function("HARD_SWISH", y) if squeeze else y

    size = pick(48, 56, 64, 72)
    channels = pick(8, 8, 10, 12)
    x = active(g.input(1, size, size, 3), 16, 3, 2)
    for number, stride in enumerate((2, 2, 1, 2) if squeeze else (1, 2, 1, 2, 1, 2)):
        growth = pick(4, 6, 8, 12)  # drawn for every block, so that a seed keeps its network
        if stride == 2:
            channels += growth
        y = active(x, pick(3, 4) * x.shape[3]) if number else x
        y = active(y, None, pick(3, 5, 5 if squeeze else 7) if number else 3, stride)
        if squeeze:
            gate = g.conv(g.mean(y, 1, 2, keep=True), y.shape[3] // 4, activation=RELU)
            y = g.binary("MUL", y, g.function("LOGISTIC", g.conv(gate, y.shape[3])))
        y = g.conv(y, channels)
        x = g.binary("ADD", x, y) if x.shape == y.shape else y
    return _classes(g, g.mean(x, 1, 2), 10)


def narrow(g: Graph, pick: Pick) -> Tensor:
    """FOMO: the start of a MobileNetV2 of width 0.35, and a score for each class in each cell."""
    size = pick(96, 96, 80, 64)
    x = g.conv(g.input(1, size, size, pick(1, 1, 3)), 16, (3, 3), 2, RELU6)
    x = g.conv(g.conv(x, None, (3, 3), 1, RELU6), 8)
    for channels, stride in ((8, 2), (8, 1), (16, 2), (16, 1), (16, 1)):
        y = g.conv(x, 6 * x.shape[3], activation=RELU6)
        y = g.conv(g.conv(y, None, (3, 3), stride, RELU6), channels)
        x = g.binary("ADD", x, y) if x.shape == y.shape else y
    x = g.conv(g.conv(x, 96, activation=RELU6), 32, activation=RELU)
    return g.conv(x, pick(2, 3, 4, 5))


def activity(g: Graph, pick: Pick) -> Tensor:
    """Convolutions along time, with pooling."""
    x = g.input(1, 1, pick(100, 128, 150), pick(3, 6, 9))
    for channels in (pick(20, 24, 32), pick(36, 40, 48), pick(56, 64)):
        x = g.pool(g.conv(x, channels, (1, pick(3, 5, 7)), 1, RELU, same=False), (1, 2))
    return _classes(g, g.dense(g.reshape(x, 1, -1), pick(24, 32), RELU), 6)


def temporal(g: Graph, pick: Pick) -> Tensor:
    """Causal, dilated residual blocks, as Keras writes them."""
    channels = pick(16, 20, 24, 30, 32)
    window = pick(2, 3, 3, 5)

    def causal(x: Tensor, taps: int, dilation: int, activation: int = LINEAR) -> Tensor:
        x = g.delay(x, (taps - 1) * dilation) if taps > 1 else x
        row = g.reshape(x, 1, *x.shape)
        y = g.conv(row, channels, (1, taps), 1, activation, dilation=dilation, same=False)
        return g.reshape(y, *y.shape[1:])

    x = causal(g.input(1, pick(64, 90, 96, 128), pick(6, 8)), 1, 1)
    for dilation in (1, 2, 4, 8):
        x = g.binary("ADD", x, causal(causal(x, window, dilation, RELU), window, dilation), RELU)
    return _classes(g, g.mean(x, 1), 5)


def wake_word(g: Graph, pick: Pick) -> Tensor:
    """Separable convolutions along time, without padding, that end in one column."""
    windows = (3, pick(5, 7), pick(9, 10, 11), pick(13, 14, 17))
    channels = pick(64, 80, 90, 96)
    x = g.input(1, sum(windows) - 3, 1, pick(32, 40))
    for window in windows:
        x = g.conv(g.conv(x, None, (window, 1), same=False), channels, activation=RELU)
    return _classes(g, x, 3)


def unet(g: Graph, pick: Pick) -> Tensor:
    """U-Net, with transposed convolutions."""
    channels = pick(6, 8, 8, 12)
    window = pick(2, 3, 4)
    skips = list[Tensor]()
    x = g.input(1, pick(24, 28, 32), pick(24, 32, 36), pick(1, 3))
    for times in (1, 2):
        skips.append(g.conv(x, times * channels, (3, 3), 1, RELU))
        x = g.pool(skips[-1], (2, 2))
    x = g.conv(x, 4 * channels, (3, 3), 1, RELU)
    for skip in reversed(skips):
        joined = g.concatenate(g.upsample(x, skip.shape[3], window), skip)
        x = g.conv(joined, skip.shape[3], (3, 3), 1, RELU)
    return g.function("LOGISTIC", g.conv(x, 1))


def lstm(g: Graph, pick: Pick) -> Tensor:
    """LSTM, and a classifier of all its steps."""
    return _classes(g, g.lstm(g.input(1, pick(20, 32, 40), pick(6, 12, 13)), pick(32, 40, 50)), 6)


def transformer(g: Graph, pick: Pick) -> Tensor:
    """Two blocks of self-attention, with layer normalisation before each part."""
    steps = pick(16, 24, 25, 32)
    heads = pick(2, 4)
    width = pick(24, 32, 48)

    def normalised(x: Tensor) -> Tensor:
        mean = g.mean(x, 2, keep=True)
        variance = g.mean(g.binary("SQUARED_DIFFERENCE", x, mean), 2, keep=True)
        factor = g.function("RSQRT", g.binary("ADD", variance, 1e-3))
        return g.binary("SUB", g.binary("MUL", x, factor), g.binary("MUL", mean, factor))

    def split(x: Tensor) -> Tensor:
        return g.transpose(g.reshape(g.dense(x, width), steps, heads, -1), 1, 0, 2)

    x = g.dense(g.input(1, steps, pick(12, 16)), width)
    for _ in range(2):
        y = normalised(x)
        scores = g.binary("MUL", g.matmul(split(y), split(y), turned=True), (heads / width) ** 0.5)
        y = g.transpose(g.matmul(g.softmax(scores), split(y)), 1, 0, 2)
        x = g.binary("ADD", x, g.dense(g.reshape(y, 1, steps, width), width))
        x = g.binary("ADD", x, g.dense(g.dense(normalised(x), 2 * width, RELU), width))
    return _classes(g, g.mean(x, 1), 8)


def audio_16x8(g: Graph, pick: Pick) -> Tensor:
    """Separable convolutions with activations of int16."""
    channels = pick(32, 42, 48)
    x = g.conv(g.input(1, pick(32, 40, 49), pick(10, 12, 13), 1), channels, (3, 3), 2, RELU)
    for more in (0, 0, 16):
        x = g.conv(g.conv(x, None, (pick(3, 3, 5), 3), 1, RELU), channels + more, activation=RELU)
    return _classes(g, g.mean(x, 1, 2), 8)


def raw_signal(g: Graph, pick: Pick) -> Tensor:
    """Long filters on the raw samples of one or two leads, then separable ones and averages."""
    channels = pick(8, 12, 16)
    x = g.input(1, 1, pick(750, 1000, 1280), pick(1, 1, 2))
    x = g.pool(g.conv(x, channels, (1, pick(31, 48, 63)), pick(1, 2), RELU), (1, 4))
    for times in (2, 3):
        x = g.conv(g.conv(x, None, (1, pick(9, 15))), times * channels, activation=RELU)
        x = g.pool(x, (1, pick(2, 4)), "AVERAGE")
    return _classes(g, _pool_globally(g, x), 5)


def gated_16x8(g: Graph, pick: Pick) -> Tensor:
    """Inverted residuals with swish and squeeze-and-excitation, and activations of int16.

    So that CMSIS-NN has a kernel for every layer, means are pools, and the input of each logistic
    function has a power of 2 as its scale.
    """

    def swish(x: Tensor) -> Tensor:
        x = g.round_up_scale(x)
        return g.binary("MUL", x, g.function("LOGISTIC", x))

    channels = pick(16, 20, 24)
    x = swish(g.conv(g.input(1, pick(32, 40, 48), pick(16, 20), 1), channels, (3, 3), 2))
    for pools in (True, False):
        y = swish(g.conv(swish(g.conv(x, pick(2, 3) * channels)), None, (3, 3)))
        gate = g.conv(_pool_globally(g, y), channels // 2, activation=RELU)
        gate = g.function("LOGISTIC", g.round_up_scale(g.conv(gate, y.shape[3])))
        x = g.binary("ADD", x, g.conv(g.binary("MUL", y, gate), channels))
        x = g.pool(x, (2, 2)) if pools else x
    return _classes(g, _pool_globally(g, x), 8)


def _pool_globally(g: Graph, x: Tensor) -> Tensor:
    return g.pool(x, (x.shape[1], x.shape[2]), "AVERAGE")


def _classes(g: Graph, x: Tensor, count: int) -> Tensor:
    return g.softmax(g.dense(x if len(x.shape) == 2 else g.reshape(x, 1, -1), count))


FAMILIES: dict[str, Callable[[Graph, Pick], Tensor]] = {
    "mobilenet": mobilenet,
    "inverted": inverted,
    "squeeze": partial(inverted, squeeze=True),
    "narrow": narrow,
    "activity": activity,
    "temporal": temporal,
    "wake_word": wake_word,
    "unet": unet,
    "lstm": lstm,
    "transformer": transformer,
    "audio_16x8": audio_16x8,
    "raw_signal": raw_signal,
    "gated_16x8": gated_16x8,
}


def write(family: str, seed: int, folder: Path, *, trained: bool = False) -> Path:
    """Write the network of `family` for `seed` into `folder`; see `Graph` for `trained`."""
    random = np.random.default_rng([seed, zlib.crc32(family.encode())])
    graph = Graph(random, "int16" if family.endswith("16x8") else "int8", trained=trained)
    output = FAMILIES[family](graph, lambda *choices: int(random.choice(choices)))
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{family}.tflite").write_bytes(graph.file(output))
    return folder / f"{family}.tflite"
