"""Measures what a race loses by not building the variants that it estimates to be slower.

    python benchmarks/variants.py [--graphs 200] [--seed 1000] [--cores 7] [--cache DIR]

All variants of `native` are built and traced: for the digits, MLPerf Tiny and the families of
`networks.py` on `--cores` kinds of core each, and for each random graph on one. Every built-in
board with that core then ranks all variants, and those that the scheduler's rule keeps. The
regret is how many more cycles the second winner takes than the fastest variant.
The exit status is 1 if a regret exceeds the race's 2%, or if nothing was measured.
"""

from __future__ import annotations

import argparse
import itertools
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.models import mlperf
from tests.support.models.tflite import networks
from tests.support.scheduler.variant_races import (
    BOARDS,
    RaceComparison,
    build_and_compare,
    random_graphs,
)
from tinymlaas.contract.requests.race import NEAR


def summarise(what: str, models: Iterable[list[RaceComparison]]) -> bool:
    """Print the races with another winner, and the totals; return whether the regret is small."""
    races = list[RaceComparison]()
    count = 0
    for found in models:
        races = races + found
        count = count + 1
        for race in found:
            if race.winner != race.winner_of_all:
                print(
                    f"{race.model} on {race.board}: {race.winner} wins, not "
                    f"{race.winner_of_all}; regret {race.regret:.1%}",
                    flush=True,
                )
    if not races:
        return False
    changed = sum(r.winner != r.winner_of_all for r in races)
    worst = max(r.regret for r in races)
    print(
        f"{count} {what} in {len(races):,} races: {sum(race.built for race in races):,} of "
        f"{sum(race.variants for race in races):,} different variants built, "
        f"{changed} other winners, largest regret {worst:.2%}",
        flush=True,
    )
    return worst <= NEAR


def main() -> int:
    """Measure the networks and the random graphs; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--graphs", type=int, default=200, help="that `native` takes")
    parser.add_argument("--seed", type=int, default=1000, help="of the networks and first graph")
    parser.add_argument("--cores", type=int, default=len(BOARDS), help="for each network")
    parser.add_argument("--cache", type=Path, help="keeps the traces for another run")
    mlperf.add_option(parser)
    given = parser.parse_args()
    passed = []
    with tempfile.TemporaryDirectory() as name:
        (cache := given.cache or Path(name)).mkdir(parents=True, exist_ok=True)
        digits = Path(__file__).parents[1] / "examples" / "digits"
        files = [digits / "digits_int8.tflite", digits / "digits.onnx"]
        files += sorted(given.mlperf.glob("*.tflite"))
        files += (networks.write(each, given.seed, Path(name)) for each in networks.FAMILIES)
        cases = (
            (path.name, path.read_bytes(), BOARDS[(number + turn) % len(BOARDS)])
            for turn in range(given.cores)
            for number, path in enumerate(files)
        )
        if given.cores:
            passed.append(summarise("networks on a core", build_and_compare(cases, cache)))
        if given.graphs:
            graphs = build_and_compare(random_graphs(itertools.count(given.seed)), cache)
            passed.append(summarise("random graphs", itertools.islice(graphs, given.graphs)))
    return int(not passed or not all(passed))


if __name__ == "__main__":
    sys.exit(main())
