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
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(ROOT := Path(__file__).resolve().parents[1]))

from benchmarks.variant_builds import VariantBuild, build_variants
from tests.fuzz.graphs.cases import drawn
from tinymlaas.contract.device import CapabilityClass, DeviceProfile
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.module.variants import variants_to_estimate
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import NEAR
from tinymlaas.contract.results.report import name_of
from tinymlaas.scheduler.rules.race_rules import rank
from tinymlaas.scheduler.rules.waiting_variants import count_avoidable_waits, why_slower
from tinymlaas.targets import catalog, speed
from tinymlaas.workers.build.compiling.size_estimate import compare_variant
from tinymlaas.workers.compilers.native import plugin as native
from tinymlaas.workers.compilers.native.compile_model import estimate_built

BOARDS = (
    *("nucleo-l4r5zi", "rpi-pico", "nucleo-h7a3zi-q", "esp32-c3-devkitm-1", "mps3-an547"),
    *("nucleo-u575zi-q", "mps2-an385"),
)


@dataclass(frozen=True)
class RaceComparison:
    """A model's race on a board. Of its different `variants`, the rule keeps `built`."""

    model: str
    board: str
    variants: int
    built: int
    regret: float
    winner: str
    winner_of_all: str


def compare_races(name: str, builds: Sequence[VariantBuild]) -> Iterator[RaceComparison]:
    """Yield the races of `builds`, the first one first, on each board with their core."""
    first = builds[0]
    target = builds[0].task.target
    own = estimate_built(first.built, target)
    waiting = variants_to_estimate(native.describe(), first.task)
    compared = [
        (each, compare_variant(estimate_built(each.built, target), each.task.options, own, target))
        for each in builds[1:]
    ]
    others = [(each, estimate) for each, estimate in compared if not estimate.same_code]
    assert first.report.work is not None
    for board in _boards_with_core(target):
        everything = [speed.with_estimated_time(first.report, board)]
        kept = [*everything]
        for each, estimate in others:
            everything.append(speed.with_estimated_time(each.report, board))
            waits = count_avoidable_waits(estimate, first.report, first.report.work, board)
            if estimate.options not in waiting or not why_slower(estimate, kept[0].cycles, waits):
                kept.append(everything[-1])
        won, best = (each[rank(each, Objective.LATENCY).chosen] for each in (kept, everything))
        regret = won.cycles / min(each.cycles for each in everything) - 1
        counts = len(everything), len(kept)
        yield RaceComparison(name, board.name, *counts, regret, name_of(won), name_of(best))


def _boards_with_core(target: CapabilityClass) -> Iterator[DeviceProfile]:
    for board in map(catalog.get, catalog.builtin_board_names()):
        if board.capability_class().model_copy(update={"memory": target.memory}) == target:
            yield board


def build_and_compare(
    cases: Iterable[tuple[str, bytes, str]], cache: Path
) -> Iterator[list[RaceComparison]]:
    """Yield the races of each name, model and board, unless `native` refuses the model."""
    for name, model, board in cases:
        try:
            builds = [*build_variants(model, catalog.get(board).capability_class(), cache)]
        except Rejection:
            continue
        yield [*compare_races(name, builds)]


def random_graphs(seeds: Iterable[int]) -> Iterator[tuple[str, bytes, str]]:
    """Yield the graph of each seed, with boards in turn."""
    for seed in seeds:
        yield f"graph {seed}", drawn(seed).graph.file(), BOARDS[seed % len(BOARDS)]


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
    import mlperf
    import networks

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
        digits = ROOT / "examples" / "digits"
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
