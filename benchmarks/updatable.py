"""Compares the cycles of updatable modules with those of ordinary ones that keep dead channels.

    python benchmarks/updatable.py [MODEL ...] [--only m4,rv32] [--only digits] [--layers]

MODEL is a TFLite file, or a family of `networks.py`. `--only` keeps the cores or models that it
names. Both modules run on the same input. The exit status is 1 if an updatable one takes over 1.1
times the cycles.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.compiler.traced_models import trace_model
from tests.support.models import mlperf
from tests.support.models.tflite import networks
from tests.support.models.tflite.tflite_graph import RELU, Graph, Tensor
from tinymlaas.contract.compiler_names import WEIGHTS_BLOCK
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.targets import catalog, speed

MAX_RATIO = 1.1
BOARDS = {
    "m4": "nucleo-l4r5zi",
    "m0+": "rpi-pico",
    "m7": "nucleo-h7a3zi-q",
    "m55": "mps3-an547",
    "rv32": "esp32-c3-devkitm-1",
    "esp32": "esp32-devkitc",
    "s3": "esp32-s3-devkitc-1",
}
_DIGITS = Path(__file__).parents[1] / "examples" / "digits" / "digits_int8.tflite"
Source = Callable[[], bytes]


def sensor(g: Graph) -> Tensor:
    """Add a 1-D CNN for 128 readings of three axes."""
    x = g.pool(g.conv(g.input(1, 1, 128, 3), 8, (1, 5), 1, RELU), (1, 2))
    x = g.pool(g.conv(x, 16, (1, 5), 1, RELU), (1, 2))
    return g.softmax(g.dense(g.mean(g.conv(x, 24, (1, 3), 1, RELU), 1, 2), 6))


def mlp(g: Graph) -> Tensor:
    """Add three dense layers for 39 features."""
    return g.softmax(g.dense(g.dense(g.dense(g.input(1, 39), 32, RELU), 16, RELU), 4))


def _write(add_layers: Callable[[Graph], Tensor], dtype: str = "int8") -> bytes:
    graph = Graph(np.random.default_rng(1), dtype)
    return graph.file(add_layers(graph))


def list_models(names: list[str], tiny: Path, folder: Path) -> Iterator[tuple[str, Source]]:
    """Yield the models that the user named, or else the usual ones."""
    for name in names:
        file = networks.write(name, 1, folder) if name in networks.FAMILIES else Path(name)
        yield file.stem, file.read_bytes
    if names:
        return
    yield "digits", _DIGITS.read_bytes
    yield from ((each.__name__, partial(_write, each)) for each in (sensor, mlp))
    yield "float", partial(_write, sensor, "float32")
    if not tiny.is_dir():
        print(mlperf.MISSING, file=sys.stderr)
    for file in sorted(tiny.glob("*_int8.tflite")):
        yield file.stem.removesuffix("_int8"), file.read_bytes


def compare(
    name: str, model: bytes, core: str, options: dict[str, str], cache: Path, *, layers: bool
) -> bool:
    """Print the cycles of both modules on a core, and return whether their ratio is allowed."""
    board = catalog.get(BOARDS[core])
    target = board.capability_class()
    try:
        works = [
            trace_model(model, target, board_options(board, options) | options | own, cache)[1]
            for own in ({"dead-channels": "off"}, {WEIGHTS_BLOCK: "on"})
        ]
    except UnsupportedModel as error:
        print(f"{name:12} {core:6} {error}")
        return False

    def show(title: str, ordinary: int, updatable: int, remark: str = "") -> None:
        ratio = updatable / max(ordinary, 1)
        print(f"{title:19} {ordinary:12,} {updatable:12,} {ratio:6.3f} {remark}".rstrip())

    totals = [speed.estimate_cycles(each.total, board) for each in works]
    met = totals[1] <= MAX_RATIO * totals[0]
    show(f"{name:12} {core}", totals[0], totals[1], "" if met else "MISS")
    for old, new in zip(*(each.layers for each in works if layers), strict=False):
        cycles = [speed.estimate_cycles(each.work, board) for each in (old, new)]
        show(f"  {new.function}", cycles[0], cycles[1])
    return met


def main() -> int:
    """Compare the chosen models on the chosen cores."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("models", nargs="*", metavar="MODEL")
    parser.add_argument("--only", action="append", default=[], help=", ".join(BOARDS))
    parser.add_argument("--option", action="append", default=[], metavar="NAME=VALUE")
    parser.add_argument("--layers", action="store_true", help="also compare each layer")
    mlperf.add_option(parser)
    given = parser.parse_args()
    only = {word for each in given.only for word in each.split(",")}
    met = []
    options = dict(each.split("=", 1) for each in given.option)
    with tempfile.TemporaryDirectory() as name:
        models = dict(list_models(given.models, given.mlperf, Path(name)))
        if unknown := only - {*models, *BOARDS}:
            parser.error(f"{min(unknown)} is none of {', '.join([*BOARDS, *models])}")
        print(f"{'model':12} {'core':6} {'ordinary':>12} {'updatable':>12}  ratio")
        for model in [each for each in models if each in only] or models:
            for core in [each for each in BOARDS if each in only] or BOARDS:
                data = models[model]()
                met.append(compare(model, data, core, options, Path(name), layers=given.layers))
    return int(not all(met))


if __name__ == "__main__":
    sys.exit(main())
