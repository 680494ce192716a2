"""How often a rollout with default options removes bad models and keeps good ones.

    python benchmarks/default_rollouts.py              # 240 rollouts
    python benchmarks/default_rollouts.py --at-rest    # each device sees one input for ever

Each rollout runs for a simulated day through the device server's own membership, gates and
judgement. Trained networks run on each device's inputs (`trained_world.py`), and the agent's C code
compares their answers. It fails unless 95% of bad models are on no device after that day, 80% never
reach more than a fifth of a fleet of 20 or more, at most 2% of good ones are halted, and at most 5%
are *held*: they await evidence beyond their timeout, so that `rollout watch` fails.
The judgement was developed on seeds below 400,000.
"""

from __future__ import annotations

import argparse
import math
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.devices.rollouts.default_rollouts import build_comparer, simulate
from tests.support.devices.rollouts.trained_world import BAD, GOOD, NEW_TASKS, TASKS, World

SIZES = (1, 5, 20, 500)
KINDS = (*BAD, *[GOOD] * len(BAD))
FIRST_SEED = 924_000


def scenario(seed: int, tasks: tuple[str, ...] = TASKS) -> tuple[str, str, int]:
    """Return the task, the kind of model and the fleet's size; 240 seeds in a row have them all."""
    rest, kind = divmod(seed, len(KINDS))
    rest, task = divmod(rest, len(tasks))
    return tasks[task], KINDS[kind], SIZES[rest % len(SIZES)]


def main(arguments: list[str] | None = None) -> int:
    """Print the outcomes by task and size; return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rollouts", type=int, default=240)
    parser.add_argument("--first-seed", type=int, default=FIRST_SEED)
    parser.add_argument("--largest", type=int, default=SIZES[-1], help="skip larger fleets")
    parser.add_argument(
        "--new-tasks", action="store_true", help="that were not used in development"
    )
    parser.add_argument("--at-rest", action="store_true", help="inputs never vary; has no targets")
    given = parser.parse_args(arguments)
    counts = Counter[tuple[object, str]]()
    waits = []
    tasks = NEW_TASKS if given.new_tasks else TASKS
    with TemporaryDirectory() as folder:
        compare = build_comparer(Path(folder))
        for seed in range(given.first_seed, given.first_seed + given.rollouts):
            task, kind, size = scenario(seed, tasks)
            if size > given.largest:
                continue
            world = World(seed, task, kind, size, at_rest=given.at_rest)
            end = simulate(world, compare)
            marks = {"good": True, "halted": end.status.state != "done", "held": end.was_held}
            if kind != GOOD:
                marks = {"bad": True, "removed": not end.still, "large": size >= 20}
                marks["contained"] = size >= 20 and end.ever <= size / 5
                marks["done"] = math.isfinite(end.seconds)
            elif world.period <= 60 and not marks["halted"]:
                waits.append(end.seconds)
            for row in (task, size, "all"):
                counts.update((row, name) for name, holds in marks.items() if holds)
            if marks.get("halted") or (kind != GOOD and end.still):
                why = end.status.detail.evidence.summary
                print(
                    f"{seed}: {kind} {task}, {size} devices, {world.period:g} s: {why}", flush=True
                )
    columns = {
        "bad: removed": ("removed", "bad"),
        "within a fifth": ("contained", "large"),
        "ever done": ("done", "bad"),
        "good: halted": ("halted", "good"),
        "held": ("held", "good"),
    }
    print(f"{'':<10}" + "".join(f"{title:>16}" for title in columns))
    for row in (*tasks, *SIZES, "all"):
        cells = (f"{counts[row, part]} of {counts[row, whole]}" for part, whole in columns.values())
        print(f"{row!s:<10}" + "".join(f"{cell:>16}" for cell in cells))
    middle = np.median(waits) / 60
    longest = max(waits) / 60
    print(f"minutes until a good model is done: median {middle:.1f}, at most {longest:.1f}")
    removed, contained, _, halted, held = (
        counts["all", part] / max(counts["all", whole], 1) for part, whole in columns.values()
    )
    is_missed = removed < 0.95 or contained < 0.8 or halted > 0.02 or held > 0.05
    return int(is_missed and not given.at_rest)


if __name__ == "__main__":
    sys.exit(main())
