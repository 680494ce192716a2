"""Counts the share of single faults in a module's C that verification catches.

    python -m benchmarks.planted_faults [NAME ...] [--models DIR] [--faults N] [--seed N]

Each model is built with the default kernels and with the generic ones. A fault counts only if it
changes an output on held-out real samples: by a step, or by 1e-4 of a float's range. Faults that
crash do not count. Inputs, references and comparison are those of a build for the board, but the C
runs on the host. "With samples" adds the other half of the real samples, as `--data` does.

Where verification makes a second build that shows the layers, that build stands for both. So a
fault is in both, as a compiler's would be, and no difference between the two gives it away.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.faults.fault_models import BUILT_IN, load_folder
from tests.support.faults.planted_faults import COLUMNS, Tally, measure


def main() -> None:
    """Print the share of caught faults for each model, and for all."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", help="default: all models")
    parser.add_argument("--models", type=Path, metavar="DIR", help="more NAME.tflite and NAME.npz")
    parser.add_argument(
        "--faults", type=int, default=25, help="of each build; default: %(default)s"
    )
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument(
        "--keep", type=Path, metavar="DIR", help="keep the compiled C for next time"
    )
    parser.add_argument("--missed", action="store_true", help="list the faults that were missed")
    given = parser.parse_args()
    total = Tally()
    subjects = BUILT_IN | (load_folder(given.models) if given.models else {})
    print(f"{'model':<14}{'faults':>7}" + "".join(f"{each:>14}" for each in COLUMNS))
    with tempfile.TemporaryDirectory() as temporary:
        folder = (given.keep or Path(temporary)).resolve()
        folder.mkdir(exist_ok=True)
        for name in given.names or subjects:
            tally = measure(subjects[name](folder), given.faults, given.seed, folder)
            print(f"{name:<14}{tally}", flush=True)
            for fault in tally.missed[0] if given.missed else ():
                print(f"  {fault}{', also with samples' * (fault in tally.missed[1])}")
            total.faults += tally.faults
            total.missed = [a + b for a, b in zip(total.missed, tally.missed, strict=True)]
    print(f"{'all':<14}{total}")


if __name__ == "__main__":
    main()
