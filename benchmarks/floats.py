"""Measures float networks in modelled cycles for each multiply-accumulate (MAC).

Each network is compiled twice for `latency`: as it is by default, and in another way. Without an
FPU that is with the generic kernels (`specialise=off`), which call the C library for each product.
With an FPU it is with the kind of multiply-add (`fma`) that is not the core's default.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path

import beside_arm
import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

CORES = ("rv32", "m0+", "m3")
_OTHER_WAY = {"m4": {"fma": "on"}, "m33": {"fma": "on"}, "m7": {"fma": "off"}}
_LINE = "{:<20} {:<5} {:>8} {:>7} {:>8} {:>8} {:>8} {:>6} {:>8}  {}"
HEAD = _LINE.format(
    "network", "core", "MACs", "a MAC", "other", "flash", "other", "RAM", "other", ""
).rstrip()


class Network:
    """An ONNX graph with the input ``x``, whose weights are drawn from a seed."""

    def __init__(self, seed: int) -> None:
        self.random = np.random.default_rng(seed)
        self.nodes: list[onnx.NodeProto] = []
        self.constants: list[TensorProto] = []
        self.shape: tuple[int, ...] = ()

    def input(self, *shape: int) -> str:
        """Set the shape of the graph's input, and return the input's name."""
        self.shape = shape
        return "x"

    def weights(self, *shape: int) -> str:
        """Add random weights of this shape, scaled by their fan-in, and return their name."""
        values = self.random.normal(0, max(np.prod(shape[1:]), 16) ** -0.5, shape)
        name = f"c{len(self.constants)}"
        self.constants.append(numpy_helper.from_array(values.astype(np.float32), name))
        return name

    def add(self, operator: str, *inputs: str, **attributes: object) -> str:
        """Add a node, and return its output."""
        output = f"t{len(self.nodes)}"
        self.nodes.append(helper.make_node(operator, inputs, [output], **attributes))
        return output

    def dense(self, x: str, inputs: int, outputs: int) -> str:
        """Add a dense layer."""
        return self.add("Gemm", x, self.weights(outputs, inputs), self.weights(outputs), transB=1)

    def conv(self, x: str, *shape: int, **attributes: object) -> str:
        """Add a padded convolution with weights of this shape, and a ReLU."""
        pads = [side // 2 for side in shape[2:]] * 2
        constants = self.weights(*shape), self.weights(shape[0])
        return self.add("Relu", self.add("Conv", x, *constants, pads=pads, **attributes))

    def classes(self, x: str, channels: int) -> str:
        """Add a classifier head: global average pooling and a dense layer with five outputs."""
        return self.dense(self.add("Flatten", self.add("GlobalAveragePool", x)), channels, 5)

    def save(self, output: str, file: Path) -> None:
        """Write the model."""
        ends = (
            [helper.make_tensor_value_info(name, TensorProto.FLOAT, shape)]
            for name, shape in (("x", self.shape), (output, None))
        )
        graph = helper.make_graph(self.nodes, file.stem, *ends, self.constants)
        model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
        onnx.save(onnx.shape_inference.infer_shapes(model), file)


def dense(sizes: tuple[int, ...], n: Network) -> str:
    """Dense layers with a ReLU between them."""
    x = n.input(1, sizes[0])
    for number, (inputs, outputs) in enumerate(pairwise(sizes)):
        x = n.dense(n.add("Relu", x) if number else x, inputs, outputs)
    return x


def separable(n: Network) -> str:
    """Depthwise and pointwise convolutions."""
    x = n.conv(n.input(1, 1, 16, 16), 16, 1, 3, 3, strides=[2, 2])
    for inputs, outputs in pairwise((16, 32, 32)):
        x = n.conv(n.conv(x, inputs, 1, 3, 3, group=inputs), outputs, inputs, 1, 1)
    return n.classes(x, 32)


def temporal(length: int, channels: tuple[int, ...], taps: int, n: Network) -> str:
    """Convolutions along time, with pooling."""
    x = n.input(1, channels[0], length)
    for inputs, outputs in pairwise(channels):
        x = n.add("MaxPool", n.conv(x, outputs, inputs, taps), kernel_shape=[2], strides=[2])
    return n.classes(x, channels[-1])


def recurrent(kind: str, units: int, inputs: int, n: Network) -> str:
    """One LSTM or GRU over 40 time steps."""
    rows = units * {"LSTM": 4, "GRU": 3}[kind]
    arrays = n.weights(1, rows, inputs), n.weights(1, rows, units), n.weights(1, 2 * rows)
    return n.add(kind, n.input(40, 1, inputs), *arrays, hidden_size=units)


_DENSE = ((8, 16, 3), (32, 48, 24, 4), (128, 24), (64, 128, 64, 10))
NETWORKS: dict[str, Callable[[Network], str]] = {
    **{"-".join(map(str, ("dense", *sizes))): partial(dense, sizes) for sizes in _DENSE},
    "signal": partial(temporal, 64, (3, 16, 32), 3),
    "signal-deep": partial(temporal, 96, (6, 16, 24, 32), 3),
    "signal-wide": partial(temporal, 125, (3, 10, 20), 5),
    "separable": separable,
    "lstm-24": partial(recurrent, "LSTM", 24, 8),
    "lstm-13": partial(recurrent, "LSTM", 13, 3),
    "gru-24": partial(recurrent, "GRU", 24, 8),
}
# The most cycles per MAC allowed, by network and core. The largest dense network has no limit on
# rv32: its weights do not fit the ESP32-C3's cache, and reading one from flash takes 38 cycles.
LIMITS = {
    "dense-8-16-3": {"rv32": 30, "m0+": 60},
    "dense-32-48-24-4": {"rv32": 30, "m0+": 60},
    "dense-128-24": {"rv32": 30, "m0+": 60},
    "dense-64-128-64-10": {"m0+": 60},
    **{name: {"m4": 4.4, "m33": 3.5} for name in ("signal", "signal-deep", "signal-wide")},
    "lstm-24": {"m7": 3.8},
}


@dataclass(frozen=True)
class Row:
    """The results of a network on one core: `ours` with default options, `other` without.

    `other` is built with the options in `_OTHER_WAY`, or else with the generic kernels.
    """

    network: str
    core: str
    ours: beside_arm.Result
    other: beside_arm.Result

    @property
    def missed(self) -> str:
        """The reason why this row fails the benchmark, or an empty string if it passes.

        It fails if the default build has no cycle count, or exceeds its cycles per MAC in `LIMITS`.
        """
        most = LIMITS.get(self.network, {}).get(self.core)
        if not self.ours.cycles:
            return self.ours.reason or "no module"
        return f"{most} a MAC" if most and self.ours.cycles > most * self.ours.macs else ""


def measure(name: str, seed: int, boards: Mapping[str, str], folder: Path) -> Iterator[Row]:
    """Yield a row of the network `name` for each core of `boards`."""
    network = Network(seed)
    file = folder / f"{name}.onnx"
    network.save(NETWORKS[name](network), file)
    for core, board in boards.items():
        ours, other = (
            beside_arm.result_of(file, board, folder, "native/portable", {"specialise": "on"} | way)
            for way in ({}, _OTHER_WAY.get(core, {"specialise": "off"}))
        )
        yield Row(name, core, ours, other)


def text(row: Row) -> str:
    """Return `row` as a line of the table."""
    both = row.ours, row.other
    return _LINE.format(
        row.network,
        row.core,
        f"{row.ours.macs:,}",
        *(f"{each.cycles / each.macs:.2f}" if each.macs else "–" for each in both),
        *(f"{each.flash_bytes or 0:,}" for each in both),
        *(f"{each.ram_bytes or 0:,}" for each in both),
        f"MISSED: {row.missed}" if row.missed else "",
    ).rstrip()
