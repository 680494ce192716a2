"""Measures a stream's cycles for a hop, beside those of the whole window.

    python benchmarks/streams.py [--board nucleo-l4r5zi] [--seed 1] [--activity FILE]

`sww` is MLPerf Tiny's streaming wake word, from its features and from raw audio. `activity` is
convolutions with pooling over 128 steps of six axes (`networks.py`), or your file. Each row is the
winner of a race of `native`; cycles are modelled. The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

import tinymlaas
from tests.support.models import mlperf
from tests.support.models.tflite import networks
from tests.support.models.tflite.tflite_graph import Graph
from tinymlaas.contract.results.report import CandidateReport

# As `get_lfbe_func` of mlcommons/tiny, benchmark/training/streaming_wakeword, defines them.
SWW_FEATURES = {
    **{"kind": "log-mel", "like": "tf.signal", "sample_rate": 16000, "window": 1024, "hop": 512},
    **{"bands": 40, "low": 0, "high": 8000, "preemphasis": 0.96875, "power": 2, "log": "db"},
    **{"window_function": "hamming", "periodic": False},
    **{"scale": 0.015625, "offset": 0.3421406, "clip": [0, 1]},
}
_LINE = "{:<24} {:>10} {:>9} {:>8} {:>8} {:>7} {:>6}  {}"


def activity(seed: int, folder: Path) -> Path:
    """Write a network whose first choice, the window's length, is 128; the seed has the others."""
    random = np.random.default_rng(seed)
    fixed = [6, 128]
    graph = Graph(random, "int8")
    output = networks.activity(graph, lambda *n: fixed.pop() if fixed else int(random.choice(n)))
    (folder / "activity.tflite").write_bytes(graph.file(output))
    return folder / "activity.tflite"


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--board", default="nucleo-l4r5zi")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--activity", type=Path, metavar="FILE", help="a window of 128 steps")
    mlperf.add_option(parser)
    asked = parser.parse_args()
    missed = []

    def row(
        name: str, model: Path, whole: CandidateReport | None, limit: float = np.inf, **options: Any
    ) -> CandidateReport:
        usual = {"compiler": "native", "options": "objective=latency"}
        found = tinymlaas.compile(
            model, asked.board, folder, farm="none", **usual, **options
        ).report
        share = f"{found.cycles / whole.cycles:.3f}" if whole else ""
        load = f"{found.real_time.load:.1%}" if found.real_time else ""
        wrong = found.cycles > limit or not (found.bit_exact or "features" in options)
        if wrong:
            missed.append(name)
        sizes = (f"{n:,}" for n in (found.flash_bytes, found.ram_bytes))
        exact = "yes" if found.bit_exact else "no"
        remark = "MISSED" if wrong else ""
        print(_LINE.format(name, f"{found.cycles:,}", share, *sizes, load, exact, remark))
        return found

    print(_LINE.format("model", "cycles", "of window", "flash", "RAM", "load", "exact", ""))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        sww = asked.mlperf / "sww_int8.tflite"
        if sww.exists():
            whole = row("sww, window", sww, None)
            row("sww, hop 1", sww, whole, 200_000, stream=1, rate=31.25)
            row("sww, from audio", sww, whole, 500_000, stream=1, features=SWW_FEATURES)
        else:
            print(f"sww: {mlperf.MISSING}")
        model = asked.activity or activity(asked.seed, folder)
        whole = row("activity, window", model, None)
        row("activity, hop 8 of 128", model, whole, 0.2 * whole.cycles, stream=8, rate=50)
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
