"""Compares the time and memory of reading some logs for `train` with those for ten times as many.

    python benchmarks/read_data_set.py [FILES]

A tenth of the logs have a trimmed copy. The exit status is 1 if a ratio is above 12.
"""

from __future__ import annotations

import sys
import time
import tracemalloc
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions

MAX_RATIO = 12
HEADINGS = "time_ms,received_ms,thumb,x,y,z"


def write_logs(folder: Path, count: int) -> None:
    """Write `count` takes of 200 readings, in four classes."""
    random = np.random.default_rng(0)
    times = np.arange(200) * 20
    for at in range(count):
        rows = np.column_stack([times, times + 9000 * at, random.normal(0, 1, (200, 4))])
        own = folder / "abcd"[at % 4]
        own.mkdir(exist_ok=True)
        for trim in (0,) if at % 10 else (0, 20):
            path = own / f"{at}_{trim}.csv"
            np.savetxt(path, rows[trim:], "%.3f", ",", header=HEADINGS, comments="")


def measure(count: int) -> np.ndarray:
    """Return the processor seconds and the peak of allocated bytes for `count` logs."""
    with TemporaryDirectory() as folder:
        write_logs(Path(folder), count)
        start = time.process_time()
        read_for_training(folder, None, ReadOptions(), Training())
        seconds = time.process_time() - start
        tracemalloc.start()
        read_for_training(folder, None, ReadOptions(), Training())
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    print(f"{count:,} logs: {seconds:.2f} s, {peak / 1e6:.1f} MB")
    return np.array([seconds, peak])


def main() -> int:
    """Print both ratios."""
    count = int(sys.argv[1]) if sys.argv[1:] else 80
    measure(8)  # loads what is imported on demand
    ratios = measure(10 * count) / measure(count)
    print(f"{ratios[0]:.1f} times the time, {ratios[1]:.1f} times the memory")
    return int(ratios.max() > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
