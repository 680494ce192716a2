"""Random chains of element-wise layers in int8 and int16, and a comparison with TFLM.

    python -m tests.support.compiler.chain_graphs CORE... [--graphs 100] [--first 0]

A number always gives the same graph. Several graphs share a module, since building takes longest.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
from tflite import ActivationFunctionType as Activation
from tflite import Padding, TensorType

from tests.support.compiler.int8_graphs import P4, S3
from tests.support.compiler.operators.options import (
    AddOptions,
    Conv2DOptions,
    LeakyReluOptions,
    MulOptions,
    SubOptions,
)
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.operators.simulate import CORES, simulate
from tinymlaas.contract.module.compiler import Compiled

TARGETS = {**CORES, "s3": S3, "p4": P4}
_GRAPHS_A_MODULE = 20


class Chain:
    """Adds layers to a model. A tensor is its number, and its *peak* is its largest real value.

    With `round_scales` all scales are powers of two. That makes ties, which show how each of the
    roundings goes.
    """

    def __init__(self, seed: int, dtype: str, shape: Sequence[int], *, round_scales: bool = False):
        self.rng = np.random.default_rng(seed)
        self.model = Model()
        self.dtype = dtype
        self.shape = tuple(shape)
        self.round_scales = round_scales
        self.limits = np.iinfo(dtype)

    def input(self, peak: float, shape: Sequence[int] | None = None) -> int:
        return self.model.input(self._tensor(peak, shape or self.shape))

    def constant(self, peak: float, shape: Sequence[int]) -> int:
        tensor = self._tensor(peak, shape)
        data = self.rng.integers(self.limits.min, self.limits.max + 1, shape)
        return self.model.add(T(tensor.shape, self.dtype, tensor.scale, tensor.zero, data))

    def curve(self, name: str, x: int) -> int:
        steps = (2.0**-15, 0)
        if self.dtype == "int8":
            steps = (1 / 256, -128) if name == "LOGISTIC" else (1 / 128, 0)
        return self.model.op(name, (x,), T(self.model.tensors[x].shape, self.dtype, *steps))

    def pair(self, name: str, x: int, y: int, activation: int = Activation.NONE) -> int:
        peaks = self.peak(x), self.peak(y)
        peak = (np.prod(peaks) if name == "MUL" else sum(peaks)) * self.rng.uniform(0.4, 1.1)
        options = {
            "ADD": AddOptions(activation, False),
            "SUB": SubOptions(activation, False),
            "MUL": MulOptions(activation),
        }
        return self.model.op(name, (x, y), self._tensor(peak, self.shape), options[name])

    def leaky_relu(self, x: int, alpha: float) -> int:
        result = self._tensor(self.peak(x) * self.rng.uniform(0.6, 1.5), self.shape)
        return self.model.op("LEAKY_RELU", (x,), result, LeakyReluOptions(alpha))

    def relu(self, x: int) -> int:
        result = self._tensor(self.peak(x) * self.rng.uniform(0.6, 1.5), self.shape)
        return self.model.op("RELU", (x,), result)

    def absolute(self, x: int) -> int:
        result = self._tensor(self.peak(x) * self.rng.uniform(0.6, 1.5), self.shape)
        return self.model.op("ABS", (x,), result)

    def limit(self, name: str, x: int) -> int:
        """Add a MINIMUM or MAXIMUM with one number."""
        source = self.model.tensors[x]
        data = self.rng.integers(self.limits.min, self.limits.max + 1, 1)
        bound = self.model.add(T((1,), self.dtype, source.scale, source.zero, data))
        return self.model.op(name, (x, bound), T(self.shape, self.dtype, source.scale, source.zero))

    def swish(self, x: int) -> int:
        return self.pair("MUL", x, self.curve("LOGISTIC", x))

    def hard_swish(self, x: int) -> int:
        ramp = self.pair("ADD", x, self.constant(3, (1,)), Activation.RELU6)
        return self.pair("MUL", x, self.pair("MUL", ramp, self.constant(1 / 6, (1,))))

    def gate(self, x: int) -> int:
        squeezed = self.input(4, (1, 1, 1, self.shape[3]))
        return self.pair("MUL", x, self.curve("LOGISTIC", squeezed))

    def residual(self, x: int) -> int:
        return self.pair("ADD", x, self.input(self.peak(x) * self.rng.uniform(0.3, 3)))

    def convolution(self, x: int, channels: int) -> int:
        """Add a convolution of int16 over three rows, whose shape all later layers have."""
        source = self.model.tensors[x]
        shape = (channels, 3, 1, source.shape[3])
        scale = 0.01 / np.prod(shape[1:]) ** 0.5
        weights = T(shape, "int8", [scale] * channels, 0, self.rng.integers(-127, 128, shape))
        bias = T((channels,), "int64", [scale * source.scale] * channels, 0, np.arange(channels))
        operands = x, self.model.add(weights), self.model.add(bias)
        self.shape = (1, source.shape[1] - 2, source.shape[2], channels)
        options = Conv2DOptions(Padding.VALID, 1, 1, 1, 1, Activation.NONE, TensorType.INT64)
        return self.model.op("CONV_2D", operands, self._tensor(self.peak(x), self.shape), options)

    def finish(self, *outputs: int) -> Model:
        self.model.outputs.extend(outputs)
        return self.model

    def peak(self, x: int) -> float:
        return self.model.tensors[x].scale * (self.limits.max + 1)

    def _tensor(self, peak: float, shape: Sequence[int]) -> T:
        scale = peak / (self.limits.max + 1)
        scale = 2.0 ** round(np.log2(scale)) if self.round_scales else scale
        zero = self.rng.choice([-128, 0, self.rng.integers(-100, 100)]) * (self.dtype == "int8")
        return T(tuple(shape), self.dtype, float(np.float32(scale)), int(zero))


def random_graph(seed: int) -> Model:
    """Return one to four activations, gates or sums, with any broadcasts."""
    rng = np.random.default_rng([seed, 1])
    depth = int(rng.choice([1, 3, 5, 8, 12, 16, 21, 32, 40, 260]))
    height = int(rng.integers(1, 5))
    width = max(2, int(rng.integers(130, 700)) // (height * depth) + 1)
    dtype = "int8" if seed % 3 == 0 else "int16"
    chain = Chain(seed, dtype, (1, height, width, depth), round_scales=rng.random() < 0.3)
    results = [chain.input(2 ** rng.uniform(-1, 5))]

    def with_any_operand(x: int) -> int:
        peak = chain.peak(x) * 2 ** rng.uniform(-4, 2)
        shape = [side if rng.random() < 0.5 else 1 for side in chain.shape]
        operand = rng.choice([chain.input, chain.input, chain.constant])(min(peak, 8), shape)
        return with_operand(x, operand)

    def with_operand(x: int, operand: int) -> int:
        activation = rng.choice([Activation.NONE] * 4 + [Activation.RELU, Activation.RELU6])
        operands = map(int, rng.permutation([x, operand]))
        return chain.pair(rng.choice(["ADD", "SUB", "MUL"]), *operands, int(activation))

    moves = [
        chain.swish,
        chain.hard_swish,
        chain.gate,
        chain.residual,
        chain.relu,
        chain.absolute,
        lambda x: chain.limit(rng.choice(["MINIMUM", "MAXIMUM"]), x),
        lambda x: chain.curve("TANH", x),
        lambda x: chain.leaky_relu(x, rng.choice([0.01, 0.25, 1.5, -0.5])),
        lambda x: with_operand(x, rng.choice(results)),
        with_any_operand,
        with_any_operand,
    ]
    for _ in range(rng.integers(1, 5)):
        results.append(rng.choice(moves)(results[-1]))
    # A result that is also an output must end a chain.
    return chain.finish(*(x for x in results[1:-1] if rng.random() < 0.15), results[-1])


def draw_samples(model: Model) -> list[list[np.ndarray]]:
    """Return two samples: one of any values, and one of small values and the ends of the range."""
    rng = np.random.default_rng(1)
    samples: list[list[np.ndarray]] = [[], []]
    for tensor in (model.tensors[number] for number in model.inputs):
        limits = np.iinfo(tensor.dtype)
        values = rng.integers(limits.min, limits.max + 1, tensor.shape)
        ends = rng.choice([limits.min, limits.max], tensor.shape)
        small = values >> rng.integers(0, limits.bits, tensor.shape)
        samples[0].append(values.astype(tensor.dtype))
        samples[1].append(
            np.where(rng.random(tensor.shape) < 0.2, ends, small).astype(tensor.dtype)
        )
    return samples


def compare(
    model: Model,
    core: str,
    folder: Path,
    options: Mapping[str, str] | None = None,
    samples: Sequence[Sequence[np.ndarray]] = (),
) -> tuple[Compiled, list[int]]:
    """Build and run `model`. Return the module, and the positions of its wrong outputs."""
    samples = samples or draw_samples(model)
    compiled, run = simulate(model.to_bytes(), TARGETS[core], folder, samples, options)
    oracle = Oracle(model.to_bytes())
    wrong = set()
    for sample, outputs in zip(samples, run.outputs, strict=True):
        pairs = enumerate(zip(outputs, oracle.run(sample, len(outputs)), strict=True))
        wrong |= {n for n, (a, b) in pairs if not np.array_equal(a.ravel(), b.ravel())}
    return compiled, sorted(wrong)


def count_chains(compiled: Compiled) -> int:
    return sum(" to " in layer.operator for layer in compiled.layers)


def compare_random_graphs(seeds: Sequence[int], core: str, folder: Path) -> tuple[int, set[int]]:
    """Return the number of chains in these graphs, and the seeds of the wrong ones."""
    graphs = [random_graph(seed) for seed in seeds]
    owners = [seed for seed, graph in zip(seeds, graphs, strict=True) for _ in graph.outputs]
    compiled, wrong = compare(merged(graphs), core, folder)
    return count_chains(compiled), {owners[position] for position in wrong}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cores", nargs="+", choices=TARGETS)
    parser.add_argument("--graphs", type=int, default=100)
    parser.add_argument("--first", type=int, default=0)
    options = parser.parse_args()
    all_seeds = range(options.first, options.first + options.graphs)
    has_failed = False
    for core in options.cores:
        for start in range(0, len(all_seeds), _GRAPHS_A_MODULE):
            seeds = all_seeds[start : start + _GRAPHS_A_MODULE]
            with tempfile.TemporaryDirectory() as folder:
                chains, wrong = compare_random_graphs(seeds, core, Path(folder))
            print(f"{core}, to {seeds[-1]}: {chains} chains, wrong: {wrong or 'none'}", flush=True)
            has_failed |= bool(wrong)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
