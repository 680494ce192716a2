"""Counts the erased layers that the self-tests of an export and of a device image notice.

    python -m benchmarks.self_tests [NAME ...] [--models DIR] [--seed N] [--keep DIR]

Each model is compiled for a Cortex-M4, and its CMake export is built for the host. One array of
weights at a time is then set to zero. That counts if it changes an output for real samples, by a
step or by 1e-4 of a float's range. The image's test is run in the same build: its seed, which is
all that older agents run, and for a model with state its test sequence, by the agent's own C.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.faults.fault_models import BUILT_IN, load_folder
from tests.support.faults.self_tests import ALARMS, compile_subject, measure, measure_alarm


def main() -> None:
    """Print how many erased layers of each model the two self-tests notice."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", help="default: all models")
    parser.add_argument("--models", type=Path, metavar="DIR", help="more NAME.tflite and NAME.npz")
    parser.add_argument("--seed", type=int, default=0, help="of the alarms")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the modules for next time")
    given = parser.parse_args()
    total = Counter[str]()
    subjects = {name: make for name, make in BUILT_IN.items() if name.endswith(("int8", "fp32"))}
    subjects |= load_folder(given.models) if given.models else {}
    line = "{0:<14}{1[layers]:>7}{1[export]:>7}{1[image]:>7}{1[seed]:>7}".format
    print(f"{'model':<14} layers export  image   seed")
    with tempfile.TemporaryDirectory() as temporary:
        (folder := (given.keep or Path(temporary)).resolve()).mkdir(exist_ok=True)
        for name in given.names or [*ALARMS, *subjects]:
            if name in ALARMS:
                found = measure_alarm(name, given.seed, folder)
            else:
                subject = subjects[name](folder)
                found = measure(compile_subject(name, subject, folder), subject.samples)
            total += found
            print(line(name, found), flush=True)
    print(line("all", total))


if __name__ == "__main__":
    main()
