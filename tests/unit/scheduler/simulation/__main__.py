"""Searches for faults of the farm: ``python -m tests.unit.scheduler.simulation --seeds 2000``."""

from __future__ import annotations

import argparse
import gc
import time
import traceback
from dataclasses import replace

from tests.support.scheduler.simulation.faulty_world import FaultyWorld
from tests.support.scheduler.simulation.schedule import Schedule
from tests.unit.scheduler.simulation.scenarios import make_scenario


def find_failure(world: FaultyWorld) -> Exception | None:
    try:
        world.play()
    except Exception as error:
        return error
    return None


def search(seeds: range, max_failures: int) -> list[int]:
    """Play `seeds`, print the failures, and return their seeds."""
    gc.freeze()
    gc.set_threshold(50_000)
    failures = []
    stalls = []
    began = time.process_time()
    for seed in seeds:
        world = FaultyWorld(make_scenario(seed))
        error = find_failure(world)
        stalls.append(world.properties.longest_stall)
        if error is not None:
            failures.append(seed)
            print(f"FAILED --only {seed}:", *traceback.format_exception_only(error), flush=True)
            if len(failures) == max_failures:
                break
    stalls.sort()
    print(
        f"{len(stalls)} seeds, {len(failures)} failed, "
        f"{time.process_time() - began:.0f} processor s; "
        f"a seed's longest stall: median {stalls[len(stalls) // 2]} s, "
        f"95% {stalls[len(stalls) * 95 // 100]} s, at most {stalls[-1]} s",
        flush=True,
    )
    return failures


def shrink(schedule: Schedule) -> Schedule:
    """Leave out each fault and job without which the schedule still fails."""
    for field in ("faults", "jobs"):
        for unwanted in getattr(schedule, field):
            rest = tuple(each for each in getattr(schedule, field) if each is not unwanted)
            smaller = replace(schedule, **{field: rest})
            if find_failure(FaultyWorld(smaller)):
                schedule = smaller
    return schedule


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=2000, help="how many seeds to play")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--max-failures", type=int, default=5)
    parser.add_argument("--only", type=int, help="replay this seed, and print its whole trace")
    parser.add_argument("--shrink", action="store_true", help="first make that seed's case small")
    asked = parser.parse_args()
    if asked.only is None:
        return 1 if search(range(asked.seed, asked.seed + asked.seeds), asked.max_failures) else 0
    schedule = make_scenario(asked.only)
    world = FaultyWorld(shrink(schedule) if asked.shrink else schedule)
    print(*world.schedule.jobs, sep="\n")
    try:
        world.play()
    finally:
        print(*world.trace, sep="\n", flush=True)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
