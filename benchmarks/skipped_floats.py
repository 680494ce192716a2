"""Measures what a race with samples loses by not building the floats that it expects to lose.

    python benchmarks/skipped_floats.py [--graphs 30] [--seed 1]

Each random float network is compiled with calibration samples, by default and with `--compiler
all`, on boards in turn. The regret is how many more cycles the first winner takes than the second.
The exit status is 1 if a regret exceeds the race's 2%, or if no float was left out.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from math import prod
from pathlib import Path

import numpy as np
import onnx
from onnx import helper, numpy_helper

import tinymlaas
from tinymlaas.contract.requests.race import NEAR
from tinymlaas.contract.results.report import CompileResult, name_of

BOARDS = (
    *("nucleo-l4r5zi", "rpi-pico", "nucleo-h7a3zi-q", "esp32-c3-devkitm-1", "mps3-an547"),
    *("rpi-pico2", "mps2-an385"),
)
_MIN_MACS = 110_000  # floats wait only in a model of 100,000 or more
_SAMPLES = 8


class RandomNetwork:
    """A chain of random float layers, some of which suit floats: pruned, padded or recurrent."""

    def __init__(self, seed: int) -> None:
        """Draw layers until the network has enough MACs."""
        self.random = np.random.default_rng(seed)
        self.nodes: list[onnx.NodeProto] = []
        self.constants: list[onnx.TensorProto] = []
        self.kept_share = self.random.choice([1, 1, 1, 1, 0.6, 0.04])  # of the weights
        self.macs = 0
        self.last = "x"
        side = self.pick(2, 4, 8, 12, 16)
        self.input_shape = (1, self.pick(1, 3, 8), self.pick(1, side, side), side)
        self.shape = self.input_shape
        layers = (self.convolve, self.convolve, self.separable, self.gate, self.recur)
        self.convolve()
        while self.macs < _MIN_MACS:
            layers[self.random.integers(len(layers))]()

    def pick(self, *choices: int) -> int:
        """Draw one of the `choices`."""
        return int(self.random.choice(choices))

    def constant(self, values: np.ndarray) -> str:
        """Add a constant, and return its name."""
        self.constants.append(numpy_helper.from_array(values, f"c{len(self.constants)}"))
        return self.constants[-1].name

    def weights(self, shape: tuple[int, ...], terms: int) -> str:
        """Add weights that keep the scale of their input in a sum of so many `terms`."""
        spread = (terms * self.kept_share / 2) ** -0.5
        kept = self.random.random(shape) < self.kept_share
        return self.constant((self.random.normal(0, spread, shape) * kept).astype(np.float32))

    def add(self, operator: str, *more: str, **attributes: object) -> None:
        """Add an operator that reads the last tensor, and `more`."""
        output = f"t{len(self.nodes)}"
        self.nodes.append(helper.make_node(operator, [self.last, *more], [output], **attributes))
        self.last = output

    def convolve(self, *, depthwise: bool = False) -> None:
        """Add a padded convolution and an activation."""
        _, depth, height, width = self.shape
        widths = (6, 16, 24, 40) if height * width > 16 else (48, 64, 96)
        channels = depth if depthwise else self.pick(*widths)
        window = self.pick(3, 5) if depthwise else self.pick(1, 3, 3)
        filters = (channels, 1 if depthwise else depth, window if height > 1 else 1, window)
        pads = [size // 2 for size in filters[2:]] * 2
        self.add(
            "Conv",
            self.weights(filters, prod(filters[1:])),
            pads=pads,
            group=depth if depthwise else 1,
        )
        self.add(str(self.random.choice(["Relu", "Relu", "LeakyRelu", "Tanh"])))
        self.shape = (1, channels, height, width)
        self.macs += prod(filters) * height * width

    def separable(self) -> None:
        """Add a depthwise convolution, and an ordinary one."""
        self.convolve(depthwise=True)
        self.convolve()

    def gate(self) -> None:
        """Add a SiLU."""
        before = self.last
        self.add("Sigmoid")
        self.add("Mul", before)

    def recur(self) -> None:
        """Add a GRU over the rows of a feature map that has several."""
        _, depth, height, width = self.shape
        if height == 1 or depth * width > 256:
            return
        units = self.pick(16, 32)
        self.add("Transpose", perm=[2, 0, 1, 3])
        self.add("Reshape", self.constant(np.array([height, 1, depth * width])))
        matrices = [self.weights((1, 3 * units, size), size) for size in (depth * width, units)]
        self.add("GRU", *matrices, hidden_size=units, linear_before_reset=1)
        self.add("Transpose", perm=[1, 3, 2, 0])
        self.shape = (1, units, 1, height)
        self.macs += height * 3 * units * (depth * width + units)

    def write(self, folder: Path) -> tuple[Path, Path]:
        """Write the model and its samples into `folder`."""
        first = helper.make_tensor_value_info("x", onnx.TensorProto.FLOAT, self.input_shape)
        last = helper.make_tensor_value_info(self.last, onnx.TensorProto.FLOAT, self.shape)
        graph = helper.make_graph(self.nodes, "net", [first], [last], self.constants)
        model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
        onnx.save(model, folder / "net.onnx")
        samples = self.random.normal(size=(_SAMPLES, *self.input_shape[1:]))
        np.save(folder / "samples.npy", samples.astype(np.float32))
        return folder / "net.onnx", folder / "samples.npy"


def count_floats(result: CompileResult) -> int:
    """Return how many float candidates a race has built."""
    return sum(bool(each.module_digest) and not each.quantised for each in result.candidates)


def compare_races(seed: int, folder: Path) -> tuple[float, bool]:
    """Print both races of a network; return the regret, and whether the default built no float."""
    model, samples = RandomNetwork(seed).write(folder)
    board = BOARDS[seed % len(BOARDS)]
    usual, whole = (
        tinymlaas.compile(
            model,
            board,
            folder,
            calibration=samples,
            accept_loss=True,
            compiler=compiler,
            progress=False,
        )
        for compiler in ("auto", "all")
    )
    assert usual.report.cycles
    assert whole.report.cycles
    regret = usual.report.cycles / whole.report.cycles - 1
    print(
        f"graph {seed} on {board}: {count_floats(usual.result)} of {count_floats(whole.result)} "
        f"floats built; {name_of(usual.report)} wins, and {name_of(whole.report)} of all; "
        f"regret {regret:.1%}",
        flush=True,
    )
    return regret, not count_floats(usual.result)


def main() -> int:
    """Race the graphs; return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--graphs", type=int, default=30)
    parser.add_argument("--seed", type=int, default=1, help="of the first graph")
    given = parser.parse_args()
    seeds = range(given.seed, given.seed + given.graphs)
    with tempfile.TemporaryDirectory() as folder:
        os.environ["TINYMLAAS_STORE"] = f"{folder}/store"
        races = [compare_races(seed, Path(folder)) for seed in seeds]
    worst = max(regret for regret, _ in races)
    without_floats = sum(skipped for _, skipped in races)
    print(f"{len(races)} graphs, {without_floats} without a float; largest regret {worst:.2%}")
    return int(worst > NEAR or not without_floats)


if __name__ == "__main__":
    sys.exit(main())
