"""Compares the search of `tinymlaas train` with MiniROCKET or an isolation forest, and times it.

    python benchmarks/train.py DATA[:NORMAL] ... [--python AEON_PYTHON] [--cache FOLDER]
    python benchmarks/train.py --cost [WINDOWS]

DATA is a folder or file that `tinymlaas inspect` reads; a detector learns the class NORMAL.
The baseline gets the same windows of the same split. Give a small set a test split, or the search
is tested on all its groups and the baseline on a quarter. MiniROCKET needs `pip install aeon`,
which may be in another environment. A detector is compared with the better of two forests.
`--shuffle` shuffles the recordings' labels, and runs no baseline.

`--cost` runs the whole command on generated windows of 128 readings of 3 axes, and compares its
processor time with that of a cold compile of the digits. The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import resource
import subprocess
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

import numpy as np

from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet, read_data_set
from tinymlaas.prepare.training.data_checks import split_recordings
from tinymlaas.prepare.training.request import TrainingRequest
from tinymlaas.prepare.training.train_and_test import train_model
from tinymlaas.prepare.training.windows import (
    choose_padding,
    cut_test_windows,
    cut_training_windows,
)
from tinymlaas.targets import catalog

HERE = Path(__file__).parent
MAX_POINTS_BEHIND = 2.0
MAX_AUC_BEHIND = 0.02
MAX_COMPILES = 30
MAX_BYTES = 2e9


def run_baseline(
    request: TrainingRequest, window: int, python: str, cache: Path
) -> dict[str, float]:
    """Return the baseline's figures on the windows that the search had."""
    parts = choose_padding(split_recordings(request), window)
    training = cut_training_windows(parts.training, window, hides_lengths=parts.hides_lengths)
    test = cut_test_windows(parts, window)
    arrays = {"x": training.x, "labels": training.labels}
    arrays |= {"test_x": test.x, "test_labels": test.labels}
    digest = hashlib.sha256(b"".join(each.tobytes() for each in arrays.values())).hexdigest()
    if not (result := cache / f"{digest}.json").exists():
        np.savez(windows := cache / f"{digest}.npz", **arrays)
        subprocess.run([python, HERE / "train_baselines.py", windows, result], check=True)
        windows.unlink()
    return json.loads(result.read_text())


def shuffle_labels(data: DataSet, seed: int) -> DataSet:
    """Give each recording the first label of another."""
    firsts = np.random.default_rng(seed).permutation([each.labels[0] for each in data.recordings])
    pairs = zip(data.recordings, firsts, strict=True)
    return replace(
        data, recordings=[replace(x, labels=np.full(len(x.labels), y)) for x, y in pairs]
    )


def compare(options: argparse.Namespace, cache: Path) -> bool:
    """Print a line for each data set, and return whether the limits hold."""
    board = catalog.get(options.board)
    points = []
    areas = []
    fooled = False
    reading = ReadOptions(group_column=options.group_column, file_pattern=options.file_pattern)
    for given in options.data:
        path, _, normal = given.partition(":")
        data = read_data_set(Path(path), reading)
        data = shuffle_labels(data, options.seed) if options.shuffle else data
        target = board.capability_class()
        request = TrainingRequest(
            data, target, board.timing, normal=normal or None, seed=options.seed
        )
        report = train_model(request).report
        (chosen,) = (each for each in report.candidates if each.chosen)
        line = f"{Path(given).name}: {chosen.name} of {chosen.window}, {chosen.cycles:,} cycles"
        if report.accuracy:
            line += f"; {report.accuracy.value:.1%}, balanced {report.balanced_accuracy.value:.1%}"
        if options.shuffle or options.no_baseline or not (report.accuracy or report.auc):
            line += f"; learnt {'something' if report.learnt else 'nothing'}"
            fooled |= options.shuffle and report.learnt
        else:
            other = run_baseline(request, chosen.window, options.python, cache)
            if report.auc:
                areas.append(report.auc.value - max(other.values()))
                forests = ", ".join(f"{area:.3f} on {name}" for name, area in other.items())
                line += f"; AUC {report.auc.value:.3f}; isolation forest {forests}"
            else:
                points.append(100 * (report.accuracy.value - other["accuracy"]))
                line += f"; MiniROCKET {other['accuracy']:.1%}, balanced {other['balanced']:.1%}"
        print(line, flush=True)
    for name, leads in (("points of accuracy", points), ("AUC", areas)):
        if leads:
            print(f"ahead of the baseline, on average: {np.mean(leads):+.3f} {name}")
    near = np.mean(points or 0) >= -MAX_POINTS_BEHIND and np.mean(areas or 0) >= -MAX_AUC_BEHIND
    return near and not fooled


def write_windows(file: Path, count: int) -> None:
    """Write six classes of noisy tones and bumps from 40 people; no model gets all right."""
    random = np.random.default_rng(0)
    time = np.arange(128, dtype=np.float32)[:, None]
    labels = random.integers(6, size=count)
    groups = np.sort(random.integers(40, size=count))
    rates = (0.2 + 0.1 * (labels // 2)) * random.uniform(0.85, 1.15, 40)[groups]
    phases = random.uniform(0, 7, (count, 1, 3))
    places = random.uniform(20, 108, (count, 1, 1))
    x = np.sin(rates[:, None, None] * time + phases) + random.standard_normal((count, 128, 3))
    x += (labels % 2 * 4 - 2)[:, None, None] * np.exp(-(((time - places) / 2) ** 2))
    np.savez(file, x=(1000 * x).astype(np.int16), labels=labels, groups=groups, rate=50)


def run_cold(folder: Path, *arguments: object) -> tuple[float, int]:
    """Return a command's processor seconds, and the peak bytes of the largest process so far.

    It runs without the sandbox, whose processes `getrusage` does not count.
    """
    own = Path(tempfile.mkdtemp(dir=folder))
    command = [sys.executable, "-m", "tinymlaas", *map(str, arguments), "--no-sandbox"]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    environment = os.environ | {"TINYMLAAS_STORE": str(own / "store")}
    subprocess.run(command, cwd=own, env=environment, check=True, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return sum(after[:2]) - sum(before[:2]), after.ru_maxrss * 1024


def measure_cost(count: int, board: str, folder: Path) -> bool:
    """Print the time and memory of training on `count` windows; return whether they hold."""
    write_windows(file := folder / "windows.npz", count)
    digits = HERE.resolve().parent / "examples" / "digits" / "digits.onnx"
    unit = min(run_cold(folder, "compile", digits, "--board", board)[0] for _ in range(2))
    seconds, peak = run_cold(folder, "train", file, "--board", board)
    print(f"{count:,} windows: {seconds / unit:.1f} compiles of {unit:.1f} s, {peak / 1e9:.2f} GB")
    return peak < MAX_BYTES and (count > 10_000 or seconds <= MAX_COMPILES * unit)


def main() -> int:
    """Run the benchmark, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", nargs="*")
    parser.add_argument("--board", default="nucleo-l4r5zi")
    parser.add_argument("--python", default=sys.executable, help="one that has aeon")
    parser.add_argument("--cache", type=Path, help="a folder that keeps the baselines' results")
    parser.add_argument("--group-column")
    parser.add_argument("--file-pattern")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--shuffle", action="store_true")
    parser.add_argument("--no-baseline", action="store_true")
    parser.add_argument("--cost", type=int, nargs="?", const=10_000, metavar="WINDOWS")
    options = parser.parse_args()
    if not options.data and not options.cost:
        parser.error("give a data set, or --cost")
    with tempfile.TemporaryDirectory() as folder:
        if options.cost:
            return int(not measure_cost(options.cost, options.board, Path(folder)))
        (cache := options.cache or Path(folder)).mkdir(parents=True, exist_ok=True)
        return int(not compare(options, cache))


if __name__ == "__main__":
    sys.exit(main())
