"""Checks generated data sets: ``python -m tests.fuzz.data_sets --count 2000``.

``--seed N --count 1 --keep FOLDER`` replays one, and leaves its files.
``--train`` trains on sets with arbitrary labels; at most one in ten may claim to have learnt.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from itertools import count, islice
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.fuzz.data_sets.checks import EXPLAINED, READ, check_case, claims_to_learn
from tests.fuzz.data_sets.mishaps import draw_case

FOOLED = "claims to have learnt"
HONEST = "learnt nothing"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first set")
    parser.add_argument("--count", type=int, default=200)
    parser.add_argument("--keep", type=Path)
    parser.add_argument("--train", action="store_true")
    options = parser.parse_args()
    cases = ((seed, draw_case(seed, is_noise=options.train)) for seed in count(options.seed))
    usable = ((seed, case) for seed, case in cases if not (options.train and case.cause))
    outcomes = Counter[str]()
    for seed, case in islice(usable, options.count):
        with TemporaryDirectory() as scratch:
            folder = (options.keep or Path(scratch)) / str(seed)
            details = ""
            if options.train:
                outcome = FOOLED if claims_to_learn(case, folder) else HONEST
            else:
                outcome, details = check_case(case, folder)
        outcomes[outcome] += 1
        if outcome not in (READ, EXPLAINED):
            print(f"seed {seed}: {outcome}; {case.mishaps}\n{case.layout}\n{details}\n", flush=True)
    print(dict(outcomes))
    has_faults = bool(outcomes.keys() - {READ, EXPLAINED, FOOLED, HONEST})
    return int(has_faults or outcomes[EXPLAINED] + outcomes[FOOLED] > max(options.count / 10, 1))


if __name__ == "__main__":
    sys.exit(main())
