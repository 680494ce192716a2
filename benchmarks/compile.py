"""Compares the time of cold commands with that of another commit, measured in turns in one run.

    python benchmarks/compile.py [CASE | MODEL ...] [--board NAME] [--repeat N] [--against COMMIT]
                                 [--samples N]

Each run is a new process with an empty store. A compile inspects, compiles all candidates, links,
computes the reference, simulates, packs and signs. The least time of N runs counts, since other
work on the machine only adds time. With `--samples`, a float ONNX model is calibrated on noise.

Processor time is counted with `perf stat`, if that works here: `time` and `getrusage` miss the
processes of the sandbox.
"""

from __future__ import annotations

import argparse
import compileall
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.models import mlperf
from tests.support.models.tflite.tflite_graph import Graph

ROOT = Path(__file__).parents[1]
DIGITS = ROOT / "examples" / "digits" / "digits.onnx"
CASES = ("digits", "kws", "dense", "fit")
PERF = ("perf", "stat", "-x,", "-e", "task-clock")


@dataclass(frozen=True)
class Times:
    """The wall-clock and CPU seconds of one command. `processor` is NaN without perf."""

    wall: float
    processor: float


def arguments_of(case: str, board: str, models: Path, folder: Path) -> list[str]:
    """Return the command line of one of `CASES`, or of compiling the file `case`."""
    if case == "fit":
        return ["fit", str(DIGITS)]
    model = {"digits": DIGITS, "kws": models / "kws_int8.tflite"}.get(case, Path(case))
    if case == "dense":  # one int8 layer of 5 MB, on a board that has the flash for it
        graph = Graph(np.random.default_rng(1))
        model = folder / "dense.tflite"
        board = "teensy41"
        model.write_bytes(graph.file(graph.dense(graph.input(1, 2500), 2000)))
    if not model.is_file():
        sys.exit(mlperf.MISSING if case == "kws" else f"there is no model {model}")
    return ["compile", str(model.resolve()), "--board", board]


def calibration_arguments(model: str, count: int, folder: Path) -> list[str]:
    """Write `count` samples of noise for an ONNX `model`; return the options that quantise it."""
    import onnx

    shape = onnx.load(model).graph.input[0].type.tensor_type.shape
    samples = np.random.default_rng(1).normal(size=(count, *(x.dim_value for x in shape.dim[1:])))
    np.save(folder / "samples.npy", samples.astype(np.float32))
    return ["--calibration", str(folder / "samples.npy"), "--accept-loss"]


def can_count() -> bool:
    """Return whether perf is installed and has permission to measure CPU time."""
    if shutil.which("perf") is None:
        return False
    return subprocess.run([*PERF, "true"], capture_output=True, check=False).returncode == 0


def timed(tree: Path, arguments: list[str], *, count: bool) -> Times:
    """Time a tinymlaas command from the checkout `tree` with an empty store; exit if it fails.

    With `count`, its CPU time is measured with perf.
    """
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "TINYMLAAS_STORE": f"{folder}/store", "PYTHONPATH": str(tree)}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        counts = Path(folder, "counts")
        command = [sys.executable, "-m", "tinymlaas", *arguments]
        if count:
            command = [*PERF, "-o", str(counts), *command]
        began = time.perf_counter()
        done = subprocess.run(
            command, env=environment, cwd=folder, capture_output=True, text=True, check=False
        )
        wall = time.perf_counter() - began
        if done.returncode != 0:
            sys.exit(f"{' '.join(command)} failed: {done.stderr.strip()}")
        if not count:
            return Times(wall, math.nan)
        (line,) = (each for each in counts.read_text().splitlines() if "task-clock" in each)
        return Times(wall, float(line.split(",")[0]) / 1000)


def compared(before: list[float], now: list[float]) -> str:
    """Format three columns: the shortest time before, the shortest now, and their ratio."""
    return f"{min(before):8.2f}{min(now):8.2f}{min(now) / min(before):7.2f}"


def main() -> None:
    """Time both trees and print the ratios."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("cases", nargs="*", default=CASES, help=f"{', '.join(CASES)}, or a model")
    parser.add_argument("--board", default="nucleo-l4r5zi")
    parser.add_argument("--repeat", type=int, default=3)
    parser.add_argument("--against", default="HEAD", help="default: %(default)s")
    parser.add_argument("--samples", type=int, default=0, help="to calibrate ONNX models on")
    mlperf.add_option(parser)
    given = parser.parse_args()
    count = can_count()
    with tempfile.TemporaryDirectory() as folder:
        other = Path(folder, "other")
        subprocess.run(["git", "clone", "-q", "--shared", "-n", ROOT, other], check=True)
        subprocess.run(["git", "-C", other, "checkout", "-q", given.against], check=True)
        for tree in (other, ROOT):  # as an installation does: the sandbox cannot keep bytecode
            for package in ("tinymlaas", "workers", "scheduler", "storage"):
                compileall.compile_dir(tree / package, quiet=1)
        print(f"seconds of {given.against[:20]} and of this tree, least of {given.repeat} runs")
        print(f"{'':<20}{'processor':>16}{'ratio':>7}{'wall':>16}{'ratio':>7}")
        for case in given.cases:
            arguments = arguments_of(case, given.board, given.mlperf, Path(folder))
            if given.samples and arguments[0] == "compile" and arguments[1].endswith(".onnx"):
                arguments += calibration_arguments(arguments[1], given.samples, Path(folder))
            turns = [  # the first fills the caches of templates and of the firmware's objects
                [timed(tree, arguments, count=count) for tree in (other, ROOT)]
                for _ in range(given.repeat + 1)
            ]
            before, now = zip(*turns[1:], strict=True)
            processor = compared([t.processor for t in before], [t.processor for t in now])
            wall = compared([t.wall for t in before], [t.wall for t in now])
            print(f"{Path(case).name:<20}{processor}{wall}", flush=True)


if __name__ == "__main__":
    main()
