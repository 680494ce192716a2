"""Compares a race that builds only the variants that can win with one that builds them all."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.fuzz.graphs.cases import drawn
from tests.support.scheduler.variant_builds import VariantBuild, build_variants
from tinymlaas.contract.device import CapabilityClass, DeviceProfile
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.module.variants import variants_to_estimate
from tinymlaas.contract.requests.objective import Objective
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
