"""Networks that people run on a Linux board, as ONNX files with seeded weights.

They follow published architectures, with batch normalisations folded into the convolutions.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from tests.support.compiler.float_branches import Branches

Image = tuple[str, int]
"""A tensor's name, and its channels."""


class Network(Branches):
    """A model with one input, and methods for the usual blocks."""

    def __init__(self, *shape: int) -> None:
        super().__init__(seed=1)
        self.image: Image = (self.add_input(*shape), shape[1])

    def convolve(
        self,
        x: Image,
        channels: int,
        size: int = 1,
        stride: int = 1,
        then: str = "",
        groups: int = 1,
    ) -> Image:
        """Add a convolution, and the activation `then`."""
        attributes = {"strides": [stride] * 2, "pads": [size // 2] * 4, "group": groups}
        y = self.add_convolution(*x, channels, (size, size), **attributes)
        if then == "SiLU":
            return self.add_node("Mul", y, self.add_node("Sigmoid", y)), channels
        return self.add_node(then, y) if then else y, channels

    def apply(self, operator: str, *images: Image, **attributes: object) -> Image:
        """Add an operator that keeps the number of channels."""
        return self.add_node(operator, *(name for name, _ in images), **attributes), images[0][1]

    def join(self, *images: Image) -> Image:
        """Concatenate the channels of `images`."""
        names, channels = zip(*images, strict=True)
        return self.add_node("Concat", *names, axis=1), sum(channels)

    def enlarge(self, x: Image, mode: str) -> Image:
        """Double the height and the width."""
        scales = self.add_constant(np.float32([1, 1, 2, 2]))
        return self.add_node("Resize", x[0], "", scales, mode=mode), x[1]

    def dense(self, x: str, inputs: int, outputs: int) -> str:
        """Add a dense layer on the last axis."""
        product = self.add_node("MatMul", x, self.add_weights(inputs, outputs, scale=inputs**-0.5))
        return self.add_node("Add", product, self.add_weights(outputs, scale=0.1))

    def reshape(self, x: str, *shape: int) -> str:
        """Add a reshape."""
        return self.add_node("Reshape", x, self.add_constant(np.int64(shape)))

    def classify(self, x: Image, classes: int) -> bytes:
        """Return the file, with a global average and a dense layer after `x`."""
        features = self.add_node("Flatten", self.add_node("GlobalAveragePool", x[0]))
        return self.end(self.dense(features, x[1], classes))

    def end(self, *outputs: str) -> bytes:
        """Return the file."""
        self.outputs = list(outputs)
        return self.file()


def resnet18() -> bytes:
    """Build ResNet-18 for 224 pixels."""
    net = Network(1, 3, 224, 224)
    x = net.convolve(net.image, 64, 7, 2, "Relu")
    x = net.apply("MaxPool", x, kernel_shape=[3, 3], strides=[2, 2], pads=[1] * 4)
    for channels in (64, 64, 128, 128, 256, 256, 512, 512):
        stride = channels // x[1]
        y = net.convolve(net.convolve(x, channels, 3, stride, "Relu"), channels, 3)
        shortcut = x if stride == 1 else net.convolve(x, channels, 1, stride)
        x = net.apply("Relu", net.apply("Add", y, shortcut))
    return net.classify(x, 1000)


def efficientnet() -> bytes:
    """Build EfficientNet-B0 for 160 pixels, with two blocks in each stage."""
    net = Network(1, 3, 160, 160)
    x = net.convolve(net.image, 32, 3, 2, "SiLU")
    for channels, size, first_stride in (
        (24, 3, 2),
        (40, 5, 2),
        (80, 3, 2),
        (112, 5, 1),
        (192, 5, 2),
    ):
        for stride in (first_stride, 1):
            wide = 6 * x[1]
            y = net.convolve(net.convolve(x, wide, then="SiLU"), wide, size, stride, "SiLU", wide)
            gate = net.convolve(net.apply("GlobalAveragePool", y), x[1] // 4, then="SiLU")
            y = net.convolve(
                net.apply("Mul", y, net.convolve(gate, wide, then="Sigmoid")), channels
            )
            x = net.apply("Add", x, y) if x[1] == channels else y
    return net.classify(net.convolve(x, 1280, then="SiLU"), 1000)


def yolo() -> bytes:
    """Build a detector like a nano YOLO for 256 pixels, with two raw heads."""
    net = Network(1, 3, 256, 256)

    def add_stage(x: Image, channels: int) -> Image:
        half = net.convolve(x, channels // 2, then="SiLU")
        inner = net.convolve(half, channels // 2, 3, then="SiLU")
        inner = net.apply("Add", half, net.convolve(inner, channels // 2, 3, then="SiLU"))
        return net.convolve(net.join(half, inner), channels, then="SiLU")

    levels = [net.convolve(net.image, 16, 3, 2, "SiLU")]
    for channels in (32, 64, 128, 256):
        levels.append(add_stage(net.convolve(levels[-1], channels, 3, 2, "SiLU"), channels))
    fine = add_stage(net.join(net.enlarge(levels[-1], "nearest"), levels[-2]), 128)
    heads = (net.convolve(net.convolve(x, 64, 3, then="SiLU"), 84) for x in (fine, levels[-1]))
    return net.end(*(name for name, _ in heads))


def unet() -> bytes:
    """Build a U-Net of three levels for 128 pixels."""
    net = Network(1, 3, 128, 128)
    skips = [net.convolve(net.image, 16, 3, then="Relu")]
    for channels in (32, 64):
        smaller = net.apply("MaxPool", skips[-1], kernel_shape=[2, 2], strides=[2, 2])
        skips.append(net.convolve(smaller, channels, 3, then="Relu"))
    x = skips.pop()
    for skip in reversed(skips):
        x = net.convolve(net.join(net.enlarge(x, "linear"), skip), skip[1], 3, then="Relu")
    return net.end(net.add_node("Softmax", net.convolve(x, 4)[0], axis=1))


def encoder() -> bytes:
    """Build a transformer of the size of BERT-Tiny, for 128 tokens."""
    tokens, width, heads = 128, 128, 2
    net = Network(1, tokens, width)
    x = net.image[0]

    def project(x: str, order: list[int]) -> str:
        by_head = net.reshape(net.dense(x, width, width), 1, tokens, heads, -1)
        return net.add_node("Transpose", by_head, perm=order)

    def add_and_normalise(x: str, y: str) -> str:
        gains, offsets = net.add_weights(width), net.add_weights(width, scale=0.1)
        return net.add_node("LayerNormalization", net.add_node("Add", x, y), gains, offsets)

    for _ in range(2):
        scores = net.add_node("MatMul", project(x, [0, 2, 1, 3]), project(x, [0, 2, 3, 1]))
        scores = net.add_node("Mul", scores, net.add_constant(np.float32(0.125)))
        y = net.add_node("MatMul", net.add_node("Softmax", scores), project(x, [0, 2, 1, 3]))
        y = net.reshape(net.add_node("Transpose", y, perm=[0, 2, 1, 3]), 1, tokens, width)
        x = add_and_normalise(x, net.dense(y, width, width))
        y = net.add_node("Gelu", net.dense(x, width, 4 * width))
        x = add_and_normalise(x, net.dense(y, 4 * width, width))
    return net.end(x)


def speech_lstm() -> bytes:
    """Build two LSTM layers of 160 units over 100 frames."""
    frames, depth, units = 100, 40, 160
    net = Network(frames, 1, depth)
    x = net.image[0]
    for inputs in (depth, units):
        shapes = ((4 * units, inputs), (4 * units, units), (8 * units,))
        arrays = [net.add_weights(1, *shape, scale=0.08) for shape in shapes]
        x = net.reshape(net.add_node("LSTM", x, *arrays, hidden_size=units), frames, 1, units)
    return net.end(net.dense(x, units, 29))


NETWORKS: dict[str, Callable[[], bytes]] = {
    build.__name__: build for build in (resnet18, efficientnet, yolo, unet, encoder, speech_lstm)
}
