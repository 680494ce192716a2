"""Only a candidate that would win is run on the user's samples, and the winner has passed them."""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.unit.scheduler.float_and_int8_farm import (
    CYCLES,
    FLOAT,
    INT8,
    OTHER_FLOAT,
    OTHER_INT8,
    WRONG,
    make_farm,
    missing_faults,
    winner_of,
)
from tests.unit.scheduler.judged_jobs import DATA, compared, recall
from tinymlaas.contract.job.jobs import VariantEstimate
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.contract.module.manifest import Numerics
from tinymlaas.contract.module.timing import SampleWork, Work
from tinymlaas.contract.results.report import CandidateStatus, name_of

COMPARED_ON_DATA = {"evaluation": compared(0, 0), "evaluated_on_data": True}
INACCURATE = {"check": SampleCheck(samples=9), "accuracy": 0.5}
_ERRORS = Numerics.model_construct(bit_exact=False, max_abs_error=1.0, max_rel_error=0.01)
INEXACT = {
    "check": SampleCheck(samples=9).model_copy(update={"numerics": _ERRORS}),
    "accuracy": 0.95,
}
SLOWER = (VariantEstimate(options={"specialise": "off"}, cycles_at_least=250_000),)


@pytest.mark.parametrize("limits", [{}, {"accuracy": 0.8}, recall(0.8)])
def test_only_the_winner_is_run_and_the_others_lose_by_their_cycles(monkeypatch, limits):
    on_samples = {INT8: missing_faults(0)}
    farm = make_farm(monkeypatch, macs=0, quantiser=COMPARED_ON_DATA, on_samples=on_samples)
    for job in ("cold", "stored"):
        farm.sampled.clear()
        result = farm.race(job, data=DATA, race={"limits": limits})
        assert farm.sampled == [INT8]
        (winner,) = (each for each in result.candidates if each.won)
        assert (name_of(winner), winner.accuracy, winner.coverage.samples) == (INT8, 0.9, 9)
        assert winner.won == "the fewest cycles (200,000) of 4"
        for each in result.candidates:
            if each is not winner:
                assert (each.accuracy, each.coverage.samples) == (None, 0)
                assert each.lost.startswith(f"{each.cycles:,} cycles, ")


@pytest.mark.parametrize(
    "end", [WRONG, INACCURATE, INEXACT], ids=["wrong", "inaccurate", "inexact"]
)
def test_a_skipped_variant_takes_the_place_of_one_that_does_badly_on_samples(monkeypatch, end):
    farm = make_farm(monkeypatch, quantiser=COMPARED_ON_DATA, estimates={INT8: SLOWER})
    farm.race("passes", data=DATA, race={"limits": {"accuracy": 0.9}})
    assert farm.built == farm.sampled == [INT8]
    farm.on_samples[INT8] = end
    assert winner_of(farm.race(data=DATA, race={"limits": {"accuracy": 0.9}})) == OTHER_INT8
    assert farm.sampled[1:] == [INT8, OTHER_INT8]


def test_a_rejection_has_every_candidates_accuracy(monkeypatch):
    farm = make_farm(monkeypatch, quantiser=COMPARED_ON_DATA)
    result = farm.race(data=DATA, race={"limits": {"ram_bytes": 4, "accuracy": 0.99}})
    assert sorted(farm.sampled) == sorted(CYCLES)
    assert all("its accuracy is 95%" in each.lost for each in result.candidates)


def test_a_candidate_whose_time_depends_on_its_input_is_run_at_once(monkeypatch):
    work = Work(cycles=1)
    varying = {"sample_work": SampleWork(total=work, slowest=(work,))}
    farm = make_farm(monkeypatch, macs=0, reports={FLOAT: varying})
    farm.race()
    assert farm.sampled == [FLOAT, INT8]


def draw_farm(rng: random.Random) -> dict[str, Any]:
    """Return what the builds and the samples give. Floats keep to the bounds of the rule."""
    first_float = rng.randrange(800_000, 2_000_000)
    cycles = {FLOAT: first_float, OTHER_FLOAT: max(800_000, int(first_float * rng.uniform(0.7, 2)))}
    cycles |= {name: rng.randrange(250_000, 1_500_000) for name in (INT8, OTHER_INT8)}
    faults = [{"status": CandidateStatus.FAILED}, {"ram_bytes": 6}, {"bit_exact": False}]
    ends = [WRONG, INACCURATE, INEXACT, missing_faults(60), *[missing_faults(0)] * 4]
    return {
        "reports": {
            name: {"cycles": n, **rng.choice([*faults, *[{}] * 5])} for name, n in cycles.items()
        },
        "on_samples": {name: rng.choice(ends) for name in cycles},
        "quantiser": {"evaluation": compared(0, 0), "evaluated_on_data": rng.random() < 0.5},
    }


def test_random_races_lose_nothing_against_building_and_running_everything(monkeypatch):
    saved = 0
    for seed in range(60):
        rng = random.Random(seed)
        changes = draw_farm(rng)
        limits = rng.choice([{}, {"ram_bytes": 5}, {"accuracy": 0.8}])
        farms = [make_farm(monkeypatch, **changes) for _ in range(2)]
        usual = farms[0].race(data=DATA, race={"limits": limits})
        whole = farms[1].race(data=DATA, race={"limits": limits}, compiler="all")
        assert usual.status == whole.status, seed
        assert sorted(farms[1].built) == sorted(CYCLES)
        saved += len(farms[1].sampled) - len(farms[0].sampled)
        if usual.chosen is not None:
            assert winner_of(usual) in farms[0].sampled, seed
            cycles = [each.candidates[each.chosen].cycles for each in (usual, whole)]
            assert cycles[0] <= 1.02 * cycles[1], seed
            assert not {name_of(x): x for x in whole.candidates}[winner_of(usual)].shortfalls, seed
    assert saved > 30
