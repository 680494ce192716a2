"""Sets our compiler beside emlearn, on random forests and small networks that a seed makes.

    pip install emlearn
    python benchmarks/beside_emlearn.py [--seed N] [--only forests|networks] [--board NAME]

Both projects' C is built by the same gcc, and classifies the same unseen samples in the same
simulator. Flash is the code and constants with the library functions that they call, and cycles are
the modelled mean for a sample. The exit status is 1 if a forest misses a limit.

Each line compares one module of ours, from `tinymlaas.compile`, with one of emlearn. For a forest
it has a table, and inlined code for floats and for int16, each built at -O2 and at -Os. Our default
module must be within both limits of its fastest table, or of its fastest code for floats. Its int16
forms round the thresholds, and converting the features is not counted. All return only the class
that most trees vote for. Ours takes floats, and also returns the probabilities.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import sys
import tempfile
import warnings
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import emlearn
import numpy as np
from bare_metal import Measured, measure
from sklearn.datasets import load_digits, make_classification
from sklearn.ensemble import RandomForestClassifier
from sklearn.exceptions import ConvergenceWarning
from sklearn.neural_network import MLPClassifier

import tinymlaas
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.targets import catalog

FLASH_LIMIT = 1.05
CYCLE_LIMIT = 1.25
# Features (0 for scikit-learn's digits), classes, trees and their depth.
FORESTS = ((0, 10, 20, 12), (0, 10, 10, 6), (8, 2, 10, 5), (12, 3, 15, 8))
NETWORKS = ((8, (16,), 3), (32, (32, 16), 6))  # features, hidden units, classes
NETWORK_BOARDS = ("nucleo-l4r5zi", "rpi-pico")
_SAMPLES = 32
_COUNTS = 1000  # scales features like raw sensor readings, so that rounding to int16 loses little
_LINE = "{:<44} {:>8} {:>8} {:>6} {:>8} {:>8} {:>6}"
_HEAD = _LINE.format("", "flash", "emlearn", "ratio", "cycles", "emlearn", "ratio")


@dataclass(frozen=True)
class Bench:
    """Measures models on one `board` with the same `samples`."""

    board: DeviceProfile
    samples: np.ndarray
    folder: Path

    def ours(self, estimator: Any, objective: str) -> Measured:
        """Compile `estimator` as a user does, for `objective`, and measure the module.

        Raises `RuntimeError` if it predicts other classes than scikit-learn does.
        """
        options = {"compiler": "native", "objective": objective, "progress": False}
        module = tinymlaas.compile(estimator, self.board.name, self.folder, name="ours", **options)
        result = self._measure_module(module.path)
        scores = estimator.predict_proba(self.samples)
        if (scores[range(len(scores)), result.classes] < scores.max(axis=1) - 1e-5).any():
            raise RuntimeError("our module's classes differ from scikit-learn's")
        return result

    def _measure_module(self, path: Path) -> Measured:
        """Build the module's sources with its own flags, as emlearn's are built, and run them."""
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        with zipfile.ZipFile(path) as archive:
            archive.extractall(folder)
        manifest = json.loads((folder / "manifest.json").read_text())
        features, label = (manifest[side][0]["offset"] for side in ("inputs", "outputs"))
        (source := folder / "predict.c").write_text(
            '#include "src/ours_model.c"\n'
            "int32_t predict(uint8_t *arena) {\n  ours_run(arena);\n"
            f"  return (int32_t)*(const int64_t *)(arena + {label});\n}}\n"
        )
        arenas = np.zeros((len(self.samples), manifest["arena"]["size"]), np.uint8)
        arenas[:, features : features + self.samples[0].nbytes] = self.samples.view(np.uint8)
        flags = (*manifest["compiler"]["cflags"], "-Iinclude")
        return measure(source, flags, arenas, self.board)

    def emlearns(self, estimator: Any, method: str, dtype: str) -> list[Measured]:
        """Convert `estimator` to C with emlearn, and measure it at -O2 and at -Os."""
        options = {"dtype": dtype} if isinstance(estimator, RandomForestClassifier) else {}
        text = emlearn.convert(estimator, method=method, **options).save(name="peer")
        source = self.folder / "peer.c"
        count = self.samples.shape[1]
        source.write_text(
            f"{text}\nint32_t predict(void *x) {{ return peer_predict(x, {count}); }}\n"
        )
        samples = self.samples.astype(np.float32 if dtype == "float" else np.int16)
        return [
            measure(source, (level, f"-I{emlearn.includedir}"), samples, self.board)
            for level in ("-O2", "-Os")
        ]


def data(features: int, classes: int, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Return a shuffled data set: float32 samples of shape (count, features), and their labels.

    If `features` is 0, it is scikit-learn's digits. Otherwise it is generated from `seed`.
    """
    if not features:
        x, y = load_digits(return_X_y=True)
        order = np.random.default_rng(seed).permutation(len(x))
        return x[order].astype(np.float32), y[order]
    shape = {"n_informative": features * 2 // 3, "n_classes": classes, "scale": _COUNTS}
    x, y = make_classification(1000, features, random_state=seed, **shape)
    return x.astype(np.float32), y


def format_line(name: str, ours: Measured, peer: Measured) -> str:
    """Format a table row with the flash and the cycles of two modules."""
    pairs = (ours.flash_bytes, peer.flash_bytes), (ours.cycles, peer.cycles)
    return _LINE.format(name, *(t for a, b in pairs for t in (f"{a:,}", f"{b:,}", f"{a / b:.2f}")))


def fastest(modules: list[Measured]) -> Measured:
    """Return the module with the fewest cycles."""
    return min(modules, key=lambda each: each.cycles)


def smallest(modules: list[Measured]) -> Measured:
    """Return the module with the least flash."""
    return min(modules, key=lambda each: each.flash_bytes)


def forests(seed: int, board: DeviceProfile, folder: Path) -> Iterator[str]:
    """Yield lines for each forest, each of which sets one module of ours beside one of emlearn."""
    for features, classes, trees, depth in FORESTS:
        x, y = data(features, classes, seed)
        forest = RandomForestClassifier(trees, max_depth=depth, random_state=seed)
        forest.fit(x[_SAMPLES:], y[_SAMPLES:])
        bench = Bench(board, x[:_SAMPLES], folder)
        small = bench.ours(forest, "flash")
        fast = bench.ours(forest, "latency")
        floats = bench.emlearns(forest, "inline", "float")
        table = bench.emlearns(forest, "loadable", "int16_t")
        peers = floats + table
        rounded = bench.emlearns(forest, "inline", "int16_t")
        missed = not any(
            fast.flash_bytes <= FLASH_LIMIT * peer.flash_bytes
            and fast.cycles <= CYCLE_LIMIT * peer.cycles
            for peer in (fastest(table), fastest(floats))
        )
        nodes = sum(tree.tree_.node_count for tree in forest.estimators_)
        name = f"{trees} trees, {nodes:,} nodes, {classes} classes"
        yield name + ("  MISSED" if missed else "")
        for form, modules in (("table", table), ("inlined code", floats), ("int16 code", rounded)):
            yield format_line(f"  ours beside its {form}", fast, fastest(modules))
        yield format_line("  ours for flash beside its smallest", small, smallest(peers))


def networks(seed: int, board: DeviceProfile, folder: Path) -> Iterator[str]:
    """Yield lines for each multi-layer perceptron."""
    for features, hidden, classes in NETWORKS:
        x, y = data(features, classes, seed)
        x /= _COUNTS
        network = MLPClassifier(hidden, max_iter=50, random_state=seed)
        with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
            network.fit(x[_SAMPLES:], y[_SAMPLES:])
        bench = Bench(board, x[:_SAMPLES], folder)
        small = bench.ours(network, "flash")
        fast = bench.ours(network, "latency")
        peers = [m for way in ("loadable", "inline") for m in bench.emlearns(network, way, "float")]
        yield f"MLP {'-'.join(map(str, (features, *hidden, classes)))}, {board.name}"
        yield format_line("  ours beside its fastest", fast, fastest(peers))
        yield format_line("  ours for flash beside its smallest", small, smallest(peers))


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--only", choices=("forests", "networks"))
    parser.add_argument("--board", help="a Cortex-M board")
    arguments = parser.parse_args()
    boards = [arguments.board] if arguments.board else NETWORK_BOARDS
    parts = [(forests, boards[0]), *((networks, board) for board in boards)]
    missed = False
    print(_HEAD)
    # emlearn builds each network for this machine too, in the working directory.
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        for part, name in parts:
            if arguments.only in (None, part.__name__):
                board = catalog.get(name)
                for text in part(arguments.seed, board, Path(folder)):
                    print(text, flush=True)
                    missed |= text.endswith("MISSED")
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
