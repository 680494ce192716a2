"""How often a rollout with labelled samples keeps better models and removes worse ones.

    python benchmarks/labelled_rollouts.py              # 120 rollouts
    python benchmarks/labelled_rollouts.py --new-tasks  # tasks that were not used in development

The start judges the owner's samples (`labelled_world.py`). Then each device runs the real agent
(`replaying_device.py`) for a simulated day, under the device server's own gates and judgement.
It fails unless 95% of better models stay. Of the worse ones, 90% must be refused or on no device
after that day, 95% that or held on the first devices, and none may be called no worse.
The judgement was developed on seeds below 400,000.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.devices.rollouts.labelled_rollouts import SIZES, TASKS, make_world, simulate
from tests.support.devices.rollouts.labelled_world import (
    BETTER,
    CASES,
    HIDDEN,
    WORSE,
)
from tests.support.devices.rollouts.trained_world import NEW_TASKS

FIRST_SEED = 900_000


def main(arguments: list[str] | None = None) -> int:
    """Print the outcomes by case and size; return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rollouts", type=int, default=120)
    parser.add_argument("--first-seed", type=int, default=FIRST_SEED)
    parser.add_argument("--new-tasks", action="store_true")
    given = parser.parse_args(arguments)
    counts = Counter[tuple[object, str, bool]]()
    cleared = 0
    held = 0
    for seed in range(given.first_seed, given.first_seed + given.rollouts):
        world, kind = make_world(seed, NEW_TASKS if given.new_tasks else TASKS)
        end = simulate(world)
        is_right = end.stays if kind == BETTER else end.is_gone
        counts.update((row, kind, is_right) for row in (world.case, world.size, "all"))
        cleared += kind != BETTER and not end.is_gone and end.words.startswith("no worse")
        held += kind != BETTER and end.is_held
        if not is_right:
            what = f"{world.case}, {kind} {world.damage} {world.task}"
            print(f"{seed}: {what}, {world.size} devices, {world.period:g} s: {end.words}")

    def count(row: object, *kinds: str) -> tuple[int, int]:
        right, wrong = (sum(counts[row, kind, ok] for kind in kinds) for ok in (True, False))
        return right, right + wrong

    print(f"{'':<12}{'better: stays':>18}{'worse: gone':>18}{'hidden: gone':>18}")
    for row in (*CASES, *SIZES, "all"):
        cells = ("{} of {}".format(*count(row, kind)) for kind in (BETTER, WORSE, HIDDEN))
        print(f"{row!s:<12}" + "".join(f"{cell:>18}" for cell in cells))
    print(f"worse models that were called no worse: {cleared}")
    kept, better = count("all", BETTER)
    removed, worse = count("all", WORSE, HIDDEN)
    print(f"of {worse} worse models, {removed} are removed, and {held} held on first devices")
    is_met = kept >= 0.95 * better and removed >= 0.9 * worse and removed + held >= 0.95 * worse
    return int(cleared > 0 or not is_met)


if __name__ == "__main__":
    sys.exit(main())
