"""Compares the processor time of making new weights with that of the module's first compile.

    python benchmarks/new_weights.py [CASE ...] [--board NAME ...] [--repeat N]

`compile --updatable` and `image MODEL --for MODULE.zip` take turns. Each is a new process with an
empty store, so the same file costs what a retrained one would. The least of N runs counts.
`perf stat` counts the whole tree of processes, those of the sandbox too.

The target is a third, and the goal a tenth.
"""

from __future__ import annotations

import argparse
import compileall
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from compile import DIGITS, ROOT, can_count, timed

from tests.support.models import mlperf

CASES = ("digits", "digits-calibrated", "kws")
BOARDS = ("nucleo-l4r5zi", "esp32-s3-devkitc-1")


def list_arguments(case: str, models: Path) -> tuple[list[str], list[str]]:
    """Return the arguments that both commands take for a case, and those only for `compile`."""
    if case == "digits-calibrated":
        samples = DIGITS.with_name("calibration_digits.npz")
        return [str(DIGITS), "--calibration", str(samples)], ["--int8"]
    known = {"digits": DIGITS.with_name("digits_int8.tflite"), "kws": models / "kws_int8.tflite"}
    if not (model := known.get(case, Path(case))).is_file():
        sys.exit(mlperf.MISSING if case == "kws" else f"there is no model {model}")
    return [str(model.resolve())], []


def measure(both: list[str], first: list[str], repeat: int) -> tuple[float, float]:
    """Return the least processor seconds of the compile, and of making weights for its module."""
    compiles = []
    images = []
    for _ in range(repeat + 1):  # the first fills the caches of templates and firmware objects
        with tempfile.TemporaryDirectory() as folder:
            order = ["compile", *both, *first, "--updatable", "-o", folder]
            compiles.append(timed(ROOT, order, count=True).processor)
            (module,) = Path(folder).glob("*.zip")
            order = ["image", *both, "--for", str(module), "-o", f"{folder}/new.tmi"]
            images.append(timed(ROOT, order, count=True).processor)
    return min(compiles[1:]), min(images[1:])


def main() -> None:
    """Print both times and their ratio for each case and board."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("cases", nargs="*", default=CASES, help=f"{', '.join(CASES)}, or a model")
    parser.add_argument("--board", action="append")
    parser.add_argument("--repeat", type=int, default=2)
    mlperf.add_option(parser)
    given = parser.parse_args()
    if not can_count():
        sys.exit("this needs perf: apt-get install linux-perf")
    for package in ("tinymlaas", "workers", "scheduler", "storage"):
        compileall.compile_dir(ROOT / package, quiet=1)  # as an installation does
    print(f"{'processor seconds':<42}{'compile':>8}{'weights':>8}{'ratio':>7}")
    for case in given.cases:
        both, first = list_arguments(case, given.mlperf)
        for board in given.board or BOARDS:
            before, now = measure(both, [*first, "--board", board], given.repeat)
            name = Path(case).name
            print(f"{name:<20}{board:<22}{before:8.2f}{now:8.2f}{now / before:7.2f}", flush=True)


if __name__ == "__main__":
    main()
