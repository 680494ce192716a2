"""Sets our Ethos-U modules beside what Arm's command `vela` makes of the same int8 files.

python benchmarks/beside_vela.py [--seed 1] [FILE.tflite ...]

Without files, it draws five networks from the seed. Both columns of cycles are Vela's estimate for
Arm's reference memories. Ours add the cycles of the layers on the CPU, and are of a module that is
verified against TFLM. Plain Vela's results are not checked, and its layers on the CPU cost nothing.
The status is 1 if a module of ours is not exact, or misses its limit.
"""

from __future__ import annotations

import argparse
import csv
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.models.tflite.tflite_graph import RELU, Graph, Tensor
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.requests.options import Options

Pick = Callable[..., int]
"""Draws one of its arguments."""

# For each board, Vela's names of its NPU and of its memories.
BOARDS = {
    "corstone-300-u55-128": ("ethos-u55-128", "Ethos_U55_High_End_Embedded"),
    "corstone-320-u85-256": ("ethos-u85-256", "Ethos_U85_SYS_DRAM_Mid"),
}
LIMIT = 1.05  # of plain Vela's cycles
_LINE = "{:<24} {:<8} {:>4} {:>11} {:>11} {:>6} {:>10} {:>10}  {}"


def _silu_layer(
    graph: Graph, x: Tensor, channels: int | None, window: int = 1, stride: int = 1
) -> Tensor:
    x = graph.conv(x, channels, (window, window), stride)
    return graph.binary("MUL", x, graph.function("LOGISTIC", x))


def _join(graph: Graph, *parts: Tensor) -> Tensor:
    return graph.concatenate(*map(graph.requantise, parts))


def detector(graph: Graph, pick: Pick) -> Tensor:
    """Cross-stage blocks with SiLU, and a neck that doubles the coarsest level."""
    size = pick(96, 128, 160)
    channels = pick(16, 24)
    x = _silu_layer(graph, graph.input(1, size, size, 3), channels, 3, 2)
    levels = []
    for width in (channels, 2 * channels, 3 * channels):
        x = _silu_layer(graph, x, 2 * width, 3, 2)
        bypass = _silu_layer(graph, x, width)
        inner = _silu_layer(graph, x, width)
        residual = _silu_layer(graph, _silu_layer(graph, inner, width), width, 3)
        x = _silu_layer(
            graph, _join(graph, graph.binary("ADD", inner, residual), bypass), 2 * width
        )
        levels.append(x)
    x = _join(graph, graph.double(x, bilinear=False), levels[-2])
    return graph.function("LOGISTIC", graph.conv(_silu_layer(graph, x, 2 * channels), 21))


def swish(graph: Graph, pick: Pick) -> Tensor:
    """Inverted residuals with SiLU and squeeze-and-excitation."""
    size = pick(80, 96, 112)
    x = _silu_layer(graph, graph.input(1, size, size, 3), 16, 3, 2)
    for channels, stride in ((16, 2), (24, 2), (24, 1), (pick(32, 48), 2)):
        y = _silu_layer(graph, x, pick(3, 4, 6) * x.shape[3])
        y = _silu_layer(graph, y, None, pick(3, 5), stride)
        gate = _silu_layer(graph, graph.mean(y, 1, 2, keep=True), x.shape[3] // 2)
        y = graph.binary("MUL", y, graph.function("LOGISTIC", graph.conv(gate, y.shape[3])))
        y = graph.conv(y, channels)
        x = graph.binary("ADD", x, y) if x.shape == y.shape else y
    return graph.dense(graph.mean(x, 1, 2), 10)


def grouped(graph: Graph, pick: Pick) -> Tensor:
    """Bottlenecks whose 3×3 layer has groups of 4 to 24 channels, as in ResNeXt and RegNet."""
    size = pick(48, 64, 80)
    x = graph.conv(graph.input(1, size, size, 3), 24, (3, 3), 2, RELU)
    for channels, stride in ((48, 2), (48, 1), (96, 2), (96, 1)):
        y = graph.conv(x, channels, activation=RELU)
        y = graph.conv(graph.grouped_conv(y, channels // pick(4, 8, 24), stride), channels)
        x = graph.binary("ADD", x, y, RELU) if x.shape == y.shape else y
    return graph.dense(graph.mean(x, 1, 2), 10)


def decoder(graph: Graph, pick: Pick) -> Tensor:
    """Segmentation with a decoder that doubles bilinearly."""
    channels = pick(8, 12, 16)
    x = graph.input(1, pick(48, 64), pick(64, 80), 3)
    levels = []
    for width in (channels, 2 * channels, 4 * channels):
        x = graph.conv(x, width, (3, 3), 2, RELU)
        levels.append(x)
    for level in reversed(levels[:-1]):
        x = _join(graph, graph.double(x, bilinear=True), level)
        x = graph.conv(x, level.shape[3], (3, 3), 1, RELU)
    return graph.function("LOGISTIC", graph.conv(graph.double(x, bilinear=True), 2))


def gated(graph: Graph, pick: Pick) -> Tensor:
    """Dilated convolutions along time, with WaveNet's product of a tanh and a sigmoid."""
    channels = pick(24, 32, 48)
    x = graph.conv(graph.input(1, 1, pick(128, 200), 8), channels)
    for dilation in (1, 2, 1, 2):
        value, gate = (
            graph.function(name, graph.conv(x, channels, (1, 3), dilation=dilation))
            for name in ("TANH", "LOGISTIC")
        )
        x = graph.binary("ADD", x, graph.conv(graph.binary("MUL", value, gate), channels))
    return graph.conv(x, 4)


FAMILIES = detector, swish, grouped, decoder, gated


def write_network(family: Callable[[Graph, Pick], Tensor], seed: int, folder: Path) -> Path:
    """Write the network of `family` for `seed` into `folder`."""
    random = np.random.default_rng([seed, zlib.crc32(family.__name__.encode())])
    graph = Graph(random)
    file = folder / f"{family.__name__}.tflite"
    file.write_bytes(graph.file(family(graph, lambda *choices: int(random.choice(choices)))))
    return file


def run_plain_vela(file: Path, board: str, folder: Path) -> tuple[int, int]:
    """Return the cycles and the bytes of RAM that the command `vela` reports."""
    npu, system = BOARDS[board]
    command = [Path(sys.executable).with_name("vela"), file, "--accelerator-config", npu]
    command += ["--config", "Arm/vela.ini", "--system-config", system]
    command += ["--memory-mode", "Shared_Sram", "--output-dir", folder]
    subprocess.run(command, check=True, capture_output=True)
    (summary,) = csv.DictReader(next(folder.glob("*summary*.csv")).read_text().splitlines())
    return round(float(summary["cycles_total"])), round(1024 * float(summary["sram_memory_used"]))


def compare(file: Path, board: str) -> bool:
    """Print a line of the table; return whether our module is exact and within the limit."""
    options = Options(compiler="ethos-u", options={"objective": "latency"})
    with tempfile.TemporaryDirectory() as folder:
        vela_cycles, vela_bytes = run_plain_vela(file, board, Path(folder))
        result = compile_here(file, board, Path(folder), options).result
    if result.chosen is None:
        print(f"{file.stem} on {board}: MISSED: {'; '.join(map(str, result.reasons))}")
        return False
    report = result.candidates[result.chosen]
    ratio = (report.cycles or 0) / vela_cycles
    misses = ["MISSED: bit-exact"] * (not report.bit_exact) + [f"MISSED: {LIMIT}"] * (ratio > LIMIT)
    line = _LINE.format(
        file.stem,
        BOARDS[board][0].removeprefix("ethos-"),
        report.accelerator_jobs,
        f"{report.cycles:,}",
        f"{vela_cycles:,}",
        f"{ratio:.2f}",
        f"{report.ram_bytes:,}",
        f"{vela_bytes:,}",
        "; ".join(misses),
    )
    print(line.rstrip(), flush=True)
    return not misses


def main() -> int:
    """Print the table; return the process's status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, metavar="FILE.tflite")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    print(_LINE.format("network", "NPU", "jobs", "cycles", "Vela's", "ratio", "RAM", "Vela's", ""))
    with tempfile.TemporaryDirectory() as folder:
        files = arguments.files or [
            write_network(family, arguments.seed, Path(folder)) for family in FAMILIES
        ]
        verdicts = [compare(file, board) for file in files for board in BOARDS]
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
