"""Measures the processor time of everyday commands, on a small and a ten times larger input.

    python -m benchmarks.everyday [CASE ...] [--through cli python http] [--size small large]
                                  [--tree CHECKOUT]

Each run has an empty store, except the cases whose names end in `-again`. The inputs are networks
of 3 and 30 blocks, forests of 10 and 100 trees, and 6 and 60 minutes of a sensor's readings.
`http` starts a private farm, whose processes count too; it has only the cases that a farm can run.
With `--tree`, the commands are those of another checkout, such as a release's.

Nothing runs in the sandbox, since Linux would lose the time of its processes.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
import psutil

from tests.support.models.tflite.tflite_graph import RELU, Graph

ROOT = Path(__file__).parents[1]
BOARD = "nucleo-h743zi"
SCALES = {"small": 1, "large": 10}
ENTRANCES = ("cli", "python", "http")
_TOKEN = "a-token-for-this-benchmark"
_PR_SET_CHILD_SUBREAPER = 36
_SIDE = 24  # of the networks' square inputs
_DEPTH = 16
_RATE_HZ = 50
_WINDOW = 100


def write_network(scale: int, dtype: str, path: Path) -> None:
    """Write a TFLite classifier of depthwise separable blocks."""
    graph = Graph(np.random.default_rng(scale), dtype)
    x = graph.conv(graph.input(1, _SIDE, _SIDE, 3), _DEPTH, (3, 3), 2, RELU)
    for _ in range(3 * scale):
        block = graph.conv(graph.conv(x, None, (3, 3), 1, RELU), _DEPTH)
        x = graph.binary("ADD", x, block)
    path.write_bytes(graph.file(graph.softmax(graph.dense(graph.mean(x, 1, 2), 10))))


def write_pictures(count: int, path: Path) -> None:
    """Write inputs for the networks."""
    shape = (count, _SIDE, _SIDE, 3)
    np.savez(path, x=np.random.default_rng(0).uniform(-1, 1, shape).astype(np.float32))


def write_forest(scale: int, path: Path) -> None:
    """Write a random forest, as scikit-learn's users save one."""
    import joblib
    from sklearn.datasets import make_classification
    from sklearn.ensemble import RandomForestClassifier

    x, labels = make_classification(2000, 20, n_informative=10, n_classes=4, random_state=0)
    forest = RandomForestClassifier(10 * scale, random_state=0)
    joblib.dump(forest.fit(x.astype(np.float32), labels), path)


def write_motion(scale: int, path: Path) -> None:
    """Write windows of four noisy motions that overlap, recorded by six people."""
    random = np.random.default_rng(0)
    count = scale * 6 * 60 * _RATE_HZ // _WINDOW
    labels = np.arange(count) % 4
    hertz = 1.5 + 0.4 * labels + random.normal(0, 0.15, count)
    turns = hertz[:, None, None] * np.arange(_WINDOW)[:, None] / _RATE_HZ
    x = np.sin(2 * np.pi * (turns + random.random((count, 1, 3))))
    x += random.normal(0, 1, x.shape)
    groups = np.arange(count) * 6 // count
    np.savez(path, x=x.astype(np.float32), labels=labels, groups=groups, rate=_RATE_HZ)


WRITERS: dict[str, Callable[[int, Path], None]] = {
    "int8.tflite": lambda scale, path: write_network(scale, "int8", path),
    "float.tflite": lambda scale, path: write_network(scale, "float32", path),
    "calibration.npz": lambda _, path: write_pictures(100, path),
    "samples.npz": lambda scale, path: write_pictures(100 * scale, path),
    "forest.joblib": write_forest,
    "motion.npz": write_motion,
}


@dataclass(frozen=True)
class Case:
    """A command and the same call in Python. The command `before` runs first, and is not timed."""

    command: str
    call: str
    before: str = ""

    @property
    def runs_on_farm(self) -> bool:
        """Whether the command takes ``--farm``."""
        return self.command.startswith(("compile", "train"))


def make_compile_case(file: str, *, again: bool = False) -> Case:
    """Return the case that compiles `file`; with `again`, its module is in the store."""
    command = f"compile {file} --board {BOARD}"
    return Case(command, f"compile({file!r}, {BOARD!r})", command if again else "")


CASES = {
    "int8": make_compile_case("int8.tflite"),
    "float": make_compile_case("float.tflite"),
    "forest": make_compile_case("forest.joblib"),
    "int8-again": make_compile_case("int8.tflite", again=True),
    "forest-again": make_compile_case("forest.joblib", again=True),
    "fit": Case("fit int8.tflite", "fit('int8.tflite')"),
    "quantize": Case(
        "quantize float.tflite --calibration calibration.npz --accept-loss",
        "quantize('float.tflite', 'calibration.npz', accept_loss=True)",
    ),
    "inspect": Case("inspect motion.npz", "inspect_data('motion.npz')"),
    "run": Case(
        f"run net-{BOARD}.zip samples.npz",
        f"run_samples('net-{BOARD}.zip', 'samples.npz')",
        before=f"compile int8.tflite --board {BOARD} --name net --first",
    ),
    "train": Case(f"train motion.npz --board {BOARD}", f"train('motion.npz', {BOARD!r})"),
}


def count_processor_seconds() -> float:
    """Return the processor time of all descendants of this process, whether living or ended."""
    times = psutil.Process().cpu_times()
    seconds = times.children_user + times.children_system
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            times = child.cpu_times()
            seconds += times.user + times.system + times.children_user + times.children_system
    return float(seconds)


@contextmanager
def start_farm(folder: Path, variables: dict[str, str]) -> Iterator[dict[str, str]]:
    """Run a private farm; yield the variables that send a command's job to it over HTTP."""
    from tests.support.farm import farm

    settings = {
        "TINYMLAAS_API_TOKENS": f"benchmark={_TOKEN}",
        "TINYMLAAS_KEYRING": str(folder / "keys" / "keyring.json"),
    }
    with farm(folder, ["native"], **variables, **settings) as running:
        yield {"TINYMLAAS_API_URL": running.schedulers[0].url, "TINYMLAAS_API_TOKEN": _TOKEN}


def measure(case: Case, entrance: str, scale: int, tree: Path, cache: Path) -> float:
    """Return the processor seconds of one run of `case`; exit if it fails."""
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        folder = Path(name)
        for file in WRITERS.keys() & {*case.command.split(), *case.before.split()}:
            WRITERS[file](scale, folder / file)
        shared = {"XDG_CACHE_HOME": str(cache), "TINYMLAAS_UNSAFE_NO_SANDBOX": "1"}
        environment = os.environ | shared | {"PYTHONPATH": str(tree)}
        environment |= {"TINYMLAAS_STORE": f"{name}/store", "TINYMLAAS_KEYS": f"{name}/own-keys"}
        if entrance == "http":
            environment |= stack.enter_context(start_farm(folder, shared))

        def run(*arguments: str) -> None:
            command = [sys.executable, *arguments]
            process = subprocess.run(
                command, cwd=folder, env=environment, capture_output=True, text=True, check=False
            )
            if process.returncode:
                sys.exit(f"{' '.join(arguments)} failed: {process.stderr.strip()}")

        if case.before:
            run("-m", "tinymlaas", *case.before.split())
        seconds_before = count_processor_seconds()
        if entrance == "python":
            run("-c", f"import tinymlaas; tinymlaas.{case.call}")
        else:
            run("-m", "tinymlaas", *case.command.split())
        return count_processor_seconds() - seconds_before


def main() -> None:
    """Print a line for each case and entrance, with the seconds for each size."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--through", nargs="+", choices=ENTRANCES, default=ENTRANCES)
    parser.add_argument("--size", nargs="+", choices=SCALES, default=list(SCALES))
    parser.add_argument("--tree", type=Path, default=ROOT, help="not for http")
    arguments = parser.parse_args()
    # Helpers that outlive their command then become children of this process, and still count.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    tree = arguments.tree.resolve()
    with tempfile.TemporaryDirectory() as cache:
        measure(CASES["int8"], "cli", 1, tree, Path(cache))  # builds the firmware's objects
        print(f"{'processor seconds':<22}" + "".join(f"{size:>8}" for size in arguments.size))
        for name in arguments.cases or CASES:
            for entrance in arguments.through:
                if entrance == "http" and not (CASES[name].runs_on_farm and tree == ROOT):
                    continue
                seconds = [
                    measure(CASES[name], entrance, SCALES[size], tree, Path(cache))
                    for size in arguments.size
                ]
                print(
                    f"{name:<14}{entrance:<8}" + "".join(f"{x:8.1f}" for x in seconds), flush=True
                )


if __name__ == "__main__":
    main()
