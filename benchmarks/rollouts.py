"""How often rollouts stop bad models and halt good ones, as exact counts in a simulated world.

    python benchmarks/rollouts.py                  # 200 rollouts
    python benchmarks/rollouts.py --released 100   # all devices have the earlier agent

Each rollout runs through the device server's own membership, gates and judgement, with the groups
1 or 5, 20% and 100%. Nobody resumes one that waits for evidence. The world is `field_world.py`.
It fails unless 95% of bad models are halted by the end of the first group after the canary, and at
most 2% of good ones are halted at all. The judgement was developed on seeds below 200,000.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.devices.rollouts.field_world import BAD, GOOD, World
from tests.support.devices.rollouts.rollouts import DONE, EARLY, LATE, WAITS, WAITS_LATE, outcome

FIRST_SEED = 200_000


def main() -> int:
    """Print the outcomes by the kind of model; return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rollouts", type=int, default=200)
    parser.add_argument("--first-seed", type=int, default=FIRST_SEED)
    parser.add_argument("--released", type=float, metavar="PERCENT")
    parser.add_argument("--verbose", action="store_true", help="explain the unwanted outcomes")
    given = parser.parse_args()
    released = None if given.released is None else given.released / 100
    counts = Counter[tuple[str, str]]()
    for seed in range(given.first_seed, given.first_seed + given.rollouts):
        kind, end, status = outcome(seed, released)
        counts[kind, end] += 1
        if given.verbose and end != (EARLY if kind in BAD else DONE):
            world = World(seed, kind, released)
            evidence = status.detail.evidence
            why = evidence.summary if evidence else status.going_back
            print(f"{seed}: {kind}, {world.task}, {world.size} devices: {end}: {why}")
    ends = (EARLY, WAITS, LATE, WAITS_LATE, DONE)
    print(f"{'model':<14}" + "".join(f"{end:>14}" for end in ends))
    for kind in (*BAD, *GOOD):
        print(f"{kind:<14}" + "".join(f"{counts[kind, end]:>14}" for end in ends))

    def total(kinds: tuple[str, ...], *wanted: str) -> int:
        return sum(counts[kind, end] for kind in kinds for end in wanted)

    bad = total(BAD, *ends)
    good = total(GOOD, *ends)
    stopped = total(BAD, EARLY)
    halted = total(GOOD, EARLY, LATE)
    print(f"bad:  {stopped} of {bad} halted early, {total(BAD, WAITS)} more wait there")
    print(f"good: {halted} of {good} halted, {total(GOOD, WAITS, WAITS_LATE)} wait")
    return int(stopped < 0.95 * bad or halted > 0.02 * good)


if __name__ == "__main__":
    sys.exit(main())
