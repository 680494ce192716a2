"""Compares the time of the search for near copies among some takes with that for ten times as many.

    python benchmarks/near_copies.py [TAKES]

Four fifths of the takes are copies. The exit status is 1 if the ratio is above 15.
"""

from __future__ import annotations

import sys
import time

import numpy as np

from tinymlaas.prepare.training.near_copies import find_copy_families

MAX_RATIO = 15
FAMILY_SIZE = 5


def measure(count: int) -> float:
    """Return the processor seconds for `count` takes of 100 readings on three axes."""
    random = np.random.default_rng(0)
    originals = random.normal(size=(count // FAMILY_SIZE, 100, 3)).cumsum(axis=1)
    copies = [
        random.normal(random.uniform(0.8, 1.25) * take[random.integers(20) :], 0.03 * take.std())
        for _ in range(FAMILY_SIZE - 1)
        for take in originals
    ]
    start = time.process_time()
    families = np.array(find_copy_families([*originals, *copies]))
    seconds = time.process_time() - start
    right_share = np.mean(families == np.arange(len(families)) % len(originals))
    print(f"{count:,} takes: {seconds:.1f} s, {right_share:.2%} in the right family")
    return seconds


def main() -> int:
    """Print both times and their ratio."""
    count = int(sys.argv[1]) if sys.argv[1:] else 5000
    few_seconds = measure(count)
    ratio = measure(10 * count) / few_seconds
    print(f"ratio: {ratio:.1f}")
    return int(ratio > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
