"""Fits the prices with which `compress` estimates cycles, or shows the error of its estimates.

    python benchmarks/kernel_prices.py --fit [--board NAME ...]  # writes compiler/kernel_prices.tsv
    python benchmarks/kernel_prices.py [MODEL ...] [--board NAME ...] [--objective flash]

The prices are fitted to the traced layers of the networks in this file. The errors are those on
other networks: by default the families of `networks.py`.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import product
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
from scipy.optimize import nnls

from tests.support.compiler.traced_models import trace_model
from tests.support.models.tflite import networks
from tests.support.models.tflite.layer_cases import Layers
from tests.support.models.tflite.tflite_graph import RELU, Graph, Tensor
from tinymlaas.compiler import cycle_estimate
from tinymlaas.contract.module.timing import CACHE_BYTES, LINE_BYTES
from tinymlaas.targets import catalog, speed

BOARDS = (
    *("rpi-pico", "mps2-an385", "nucleo-l4r5zi", "nucleo-u575zi-q", "nucleo-h7a3zi-q"),
    *("mps3-an547", "esp32-c3-devkitm-1", "esp32-s3-devkitc-1", "ESP32-P4NRW32"),
)
_HEAD = """\
# Written by `python benchmarks/kernel_prices.py --fit`; see cycle_estimate.py.
# core, layer, tier, cycles, bytes read from flash; both for a call, MAC, result, read and weight
"""
_TYPICAL_CYCLES = np.array([40, 1, 10, 2, 0.5])
_TYPICAL_READS = np.array([8, 0.1, 0.1, 0.01, 1])
_PULL = 0.04


def images(g: Graph, size: int, width: int) -> Tensor:
    """Layers of an image network. Each kind comes in several shapes."""
    x = g.conv(g.input(1, size, size, 3), width, (3, 3), 1, RELU)
    x = g.conv(g.conv(x, None, (3, 3), 1, RELU), 2 * width, activation=RELU)
    x = g.conv(g.conv(x, None, (3, 3), 2, RELU), width, activation=RELU)
    x = g.binary("ADD", x, g.conv(g.conv(x, None, (5, 5), 1, RELU), width, (3, 3)))
    x = g.conv(g.pool(g.upsample(x, width, 2), (2, 2)), 4 * width, activation=RELU)
    x = g.binary("MUL", x, g.function("LOGISTIC", g.conv(g.mean(x, 1, 2, keep=True), 4 * width)))
    x = g.conv(g.conv(x, None, (3, 3), 1, RELU), 3 * width, (3, 3), 2, RELU)
    x = g.conv(g.pool(x, (2, 2), "AVERAGE"), 6 * width, activation=RELU)
    x = g.dense(g.dense(g.reshape(x, 1, -1), 4 * width, RELU), 8 * width, RELU)
    return g.softmax(g.dense(x, width))


def signals(g: Graph, length: int, width: int) -> Tensor:
    """Layers along time: convolutions, attention and an LSTM."""
    x = g.conv(g.input(1, length, 1, 10), 2 * width, (5, 1), 1, RELU)
    x = g.conv(g.conv(x, None, (3, 1), 1, RELU), 3 * width, activation=RELU)
    x = g.conv(g.conv(x, None, (9, 1), 2, RELU), 2 * width, (3, 1), 1, RELU)
    x = g.conv(g.pool(x, (2, 1)), None, (5, 1), 1, RELU)
    x = g.dense(g.delay(g.reshape(x, 1, -1, 2 * width), 2), width)
    y = g.matmul(g.softmax(g.matmul(x, g.dense(x, width), turned=True)), x)
    x = g.lstm(g.binary("ADD", x, g.dense(g.dense(y, 3 * width, RELU), width)), width)
    # Directly before the mean, the transposition would be removed, and so get no price.
    return g.dense(g.mean(g.dense(g.transpose(x, 0, 2, 1), 8), 2), 5)


def raw_signals(g: Graph, length: int, width: int) -> Tensor:
    """Long windows of few channels, along time and across four sensors."""
    x = g.conv(g.input(1, 4, length, 1), width, (1, 4 * width + 3), 1, RELU)
    x = g.conv(g.conv(x, 2, activation=RELU), 2 * width, (1, 9), 1, RELU)
    x = g.conv(g.conv(x, 3, activation=RELU), width, (2, 2 * width), 2, RELU)
    x = g.conv(g.conv(x, 1, activation=RELU), 4 * width, (1, 21), 1, RELU)
    x = g.conv(g.conv(x, 1, activation=RELU), 2 * width, (1, 90), 1, RELU)
    x = g.conv(g.conv(x, 2, activation=RELU), 3 * width, (1, 40), 1, RELU)
    x = g.conv(g.conv(x, 6, activation=RELU), 16, (1, 5), 1, RELU)
    return g.conv(x, 2 * width, (1, 3), 1, RELU)


def decoders(g: Layers, size: int, width: int) -> Tensor:
    """Convolutions in groups, pools that overlap, and attention; for int8 also a resize."""
    x = g.grouped(g.input(1, size, size, width), 2 * width, 2, (3, 3))
    x = g.grouped(g.padded_pool(x, "MAX", 3, 2), 4 * width, 4, (1, 1))
    x = g.grouped(g.grouped(g.padded_pool(x, "AVERAGE", 3, 1), width, 2, (3, 3)), width, 2, (1, 1))
    x = g.reshape(g.resize(x, "BILINEAR") if g.dtype == "int8" else x, 1, -1, 4 * width)
    return g.binary("SUB", x, g.matmul(g.matmul(x, x, turned=True), x))


def gates(g: Layers, size: int, width: int) -> Tensor:
    """Element-wise layers, alone and in chains. A pool ends a chain."""
    steps = (2.0**-15, 0) if g.dtype == "int16" else (1 / 256, -128)

    def logistic(x: Tensor) -> Tensor:
        return g.operator("LOGISTIC", [x], 1 / (1 + np.exp(-x.samples)), None, steps)

    def swish(x: Tensor) -> Tensor:
        return g.binary("MUL", x, logistic(x))

    def gate(x: Tensor) -> Tensor:
        return g.binary("MUL", x, logistic(g.mean(x, 1, 2, keep=True)))

    def residual(x: Tensor) -> Tensor:
        return g.binary("ADD", x, g.input(*x.shape))

    x = g.input(1, size, size, width)
    for block in (swish, gate, logistic, residual, lambda x: residual(gate(x))):
        x = g.padded_pool(block(x), "MAX", 2, 1)
    return swish(residual(x))


def list_networks() -> Iterator[tuple[bytes, Mapping[str, str]]]:
    """Yield networks and options whose modules have all tiers of kernels between them."""
    for write, size, width, options in (
        (images, 8, 6, {}),
        (images, 24, 16, {}),
        (images, 16, 8, {"convolution": "winograd"}),
        (signals, 8, 14, {}),
        (signals, 26, 16, {}),
        (signals, 80, 32, {}),
        (raw_signals, 90, 8, {}),
        (raw_signals, 200, 16, {}),
        (images, 12, 10, {"objective": "flash"}),
        (signals, 20, 20, {"objective": "flash"}),
        (images, 8, 8, {"specialise": "off"}),
    ):
        graph = Graph(np.random.default_rng(size))
        yield graph.file(write(graph, size, width)), options
    for dtype, (size, width) in product(("int8", "int16"), ((4, 8), (12, 16))):
        layers = Layers(np.random.default_rng(size), dtype)
        yield layers.file(decoders(layers, size, width)), {}
        layers = Layers(np.random.default_rng(size), dtype)
        yield layers.file(gates(layers, size, width)), {}


def fit_prices(counts: np.ndarray, costs: np.ndarray, typical: np.ndarray) -> np.ndarray:
    """Return the prices of `counts` with the least relative error.

    Few layers leave some prices open, so all are drawn weakly to a multiple of `typical` ones.
    """
    shares = counts * typical / np.maximum(costs, 1)[:, None]
    wanted = np.minimum(costs, 1)
    factor = wanted.sum() / shares.sum()
    rows = np.vstack([shares * factor, _PULL * np.eye(len(typical))])
    return factor * typical * nnls(rows, np.append(wanted, [_PULL] * len(typical)))[0]


def trace_layers(board: str, cache: Path) -> dict[tuple[str, str, str], list[tuple[float, ...]]]:
    """Return the counts, cycles and bytes read from flash of layers, by core, kind and tier."""
    target = catalog.get(board).capability_class()
    rows = defaultdict(list)
    small_cache = CACHE_BYTES.index(cycle_estimate.SMALL_CACHE_BYTES)
    for model, options in list_networks():
        built, traced = trace_model(model, target, options, cache)
        works = {layer.function: layer.work for layer in traced.layers}
        for each in cycle_estimate.list_priced_layers(built):
            if (work := works.get(each.function)) and work.flash:
                read = work.flash.lines[0][small_cache] * LINE_BYTES[0]
                key = cycle_estimate.name_core_kind(target), each.kind, each.tier.value
                rows[key].append((*each.counts, work.cycles, read))
    return rows


def write_prices(layers: Mapping[tuple[str, str, str], list[tuple[float, ...]]]) -> None:
    """Fit the prices of the traced `layers`, and replace their cores' in the compiler's table."""
    fitted = ("#", *(f"{core}\t" for core, _, _ in layers))
    old = cycle_estimate.PRICES_FILE.read_text().splitlines(keepends=True)
    lines = [line for line in old if not line.startswith(fitted)]
    for key, rows in sorted(layers.items()):
        table = np.array(rows, float)
        cycles = fit_prices(table[:, :-2], table[:, -2], _TYPICAL_CYCLES)
        uncached = table[table[:, -3] > cycle_estimate.SMALL_CACHE_BYTES]
        flash = np.array([0, 0, 0, 0, 1])  # a layer whose weights fit the cache reads them once
        if len(uncached):
            flash = fit_prices(uncached[:, :-2], uncached[:, -1], _TYPICAL_READS)
        used = table[:, :-2].any(axis=0)
        prices = (" ".join(f"{price:.3g}" for price in each * used) for each in (cycles, flash))
        lines.append("\t".join((*key, *prices)) + "\n")
    cycle_estimate.PRICES_FILE.write_text(_HEAD + "".join(sorted(lines)))


def print_estimate_errors(
    models: list[Path], boards: list[str], objective: str, cache: Path
) -> None:
    """Print the estimated and the traced cycles of each model on each board."""
    for model in models:
        for board in map(catalog.get, boards):
            target = board.capability_class()
            built, work = trace_model(model.read_bytes(), target, {"objective": objective}, cache)
            said = cycle_estimate.estimate_cycles(built, target, board.timing)
            real = speed.estimate_cycles(work.total, board)
            print(f"{model.stem:12} {board.name:20} {said:12,} {real:12,} {said / real - 1:+5.0%}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("models", nargs="*", type=Path)
    parser.add_argument("--fit", action="store_true")
    parser.add_argument("--board", action="append", dest="boards")
    parser.add_argument("--objective", default="latency", choices=("latency", "flash", "ram"))
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        if given.fit:
            traced = (trace_layers(each, Path(name)) for each in given.boards or BOARDS)
            write_prices({key: rows for each in traced for key, rows in each.items()})
        else:
            files = given.models or [networks.write(n, 1, Path(name)) for n in networks.FAMILIES]
            print_estimate_errors(
                files, given.boards or ["nucleo-l4r5zi"], given.objective, Path(name)
            )
