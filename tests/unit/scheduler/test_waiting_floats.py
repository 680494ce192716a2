"""Float candidates wait for the first int8 build, and are built only if they can still win."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.scheduler.float_and_int8_farm import (
    CYCLES,
    FLOAT,
    INT8,
    INT8_MODEL,
    MACS,
    OTHER_FLOAT,
    OTHER_INT8,
    WRONG,
    make_farm,
    missing_faults,
    winner_of,
)
from tests.unit.scheduler.judged_jobs import DATA, compared
from tinymlaas.contract.job.pool_messages import BuildTask
from tinymlaas.contract.module.timing import Work
from tinymlaas.contract.results.report import CandidateStatus, name_of


def test_floats_that_cannot_win_are_not_built_and_a_note_says_why(monkeypatch):
    farm = make_farm(monkeypatch)
    for job in ("cold", "stored"):
        result = farm.race(job)
        assert [*map(name_of, result.candidates)] == farm.built == [INT8, OTHER_INT8]
        why = "(floats take 800,000 cycles or more, against 200,000)"
        assert farm.records["a", job].user_notes[-1] == (
            f"did not race: {FLOAT} {why}, {OTHER_FLOAT} {why}; to try every installed compiler, "
            "use --compiler all"
        )


@pytest.mark.parametrize(
    ("farm_changes", "order"),
    [
        ({}, {"compiler": "all"}),
        ({}, {"budget": 100.0}),
        ({}, {"objective": "flash"}),
        ({"macs": MACS - 1}, {}),
        ({"packable": True}, {}),
    ],
)
def test_floats_do_not_wait_where_cycles_by_macs_do_not_decide(monkeypatch, farm_changes, order):
    farm = make_farm(monkeypatch, **farm_changes)
    farm.race(**order)
    assert sorted(farm.built) == sorted(CYCLES)
    assert farm.built[0] == FLOAT


def both_int8(**facts: Any) -> dict[str, dict[str, Any]]:
    return {INT8: facts, OTHER_INT8: facts}


@pytest.mark.parametrize(
    ("farm_changes", "limits"),
    [
        ({"quantiser": {"evaluation": compared(0, 60)}}, {}),
        ({}, {"error": 0.01}),
        ({"reports": both_int8(ram_bytes=6)}, {"ram_bytes": 5}),
        ({"reports": both_int8(cycles=920_000)}, {}),
        ({"reports": both_int8(emulated=True)}, {}),
        ({"reports": both_int8(status=CandidateStatus.BUILT)}, {}),
        ({"reports": both_int8(status=CandidateStatus.FAILED)}, {}),
        ({"on_samples": {INT8: WRONG, OTHER_INT8: WRONG}}, {}),
    ],
    ids=["damage", "error", "ram", "slow", "emulated", "not run", "failed", "wrong on samples"],
)
def test_a_float_wins_if_int8_is_unusable_or_slower(monkeypatch, farm_changes, limits):
    farm = make_farm(monkeypatch, **farm_changes)
    farm.reports[FLOAT] = {"max_rel_error": 0.0}
    for job in ("cold", "stored"):
        assert winner_of(farm.race(job, race={"limits": limits})) == FLOAT
        assert farm.built[0] == INT8
        assert sorted(farm.built) == sorted(CYCLES)


@pytest.mark.parametrize(
    ("int8", "first_float", "floats"),
    [
        (784_313, 900_000, []),
        (784_314, 900_000, [FLOAT, OTHER_FLOAT]),  # within 2% of the bound
        (800_000, 1_224_000, [FLOAT, OTHER_FLOAT]),
        (800_000, 1_224_002, [FLOAT]),
    ],
)
def test_floats_are_built_as_far_as_they_may_come_near(monkeypatch, int8, first_float, floats):
    farm = make_farm(monkeypatch, reports=both_int8(cycles=int8) | {FLOAT: {"cycles": first_float}})
    farm.race()
    assert [name for name in farm.built if "int8" not in name] == floats


def test_a_float_that_waits_for_flash_does_not_rule_out_its_variants(monkeypatch):
    waiting = {"cycles": 5_000_000, "work": Work(cycles=900_000)}
    reports = both_int8(cycles=1_000_000) | {FLOAT: waiting}
    assert winner_of(make_farm(monkeypatch, reports=reports).race()) == OTHER_FLOAT


def test_floats_are_built_if_the_fast_int8_module_loses_to_a_slow_exact_one(monkeypatch):
    reports = {INT8: {"bit_exact": False}, OTHER_INT8: {"cycles": 2_000_000}}
    assert winner_of(make_farm(monkeypatch, reports=reports).race()) == FLOAT


def test_no_float_is_built_if_the_quantiser_has_compared_on_all_labelled_samples(monkeypatch):
    evaluation = compared(0, 3)
    farm = make_farm(monkeypatch, quantiser={"evaluation": evaluation, "evaluated_on_data": True})
    result = farm.race(data=DATA)
    assert farm.built == [INT8, OTHER_INT8]
    assert result.quantisation.evaluation == evaluation


@pytest.mark.parametrize(("missed", "winner"), [(0, INT8), (60, FLOAT)])
def test_one_float_module_shows_what_int8_loses_on_other_data(monkeypatch, missed, winner):
    on_samples = dict.fromkeys([FLOAT, OTHER_FLOAT], missing_faults(0))
    on_samples |= both_int8(**missing_faults(missed))
    farm = make_farm(monkeypatch, quantiser={"evaluation": compared(0, 0)}, on_samples=on_samples)
    assert winner_of(farm.race(data=DATA)) == winner
    assert FLOAT in farm.sampled
    assert (OTHER_FLOAT in farm.built) == (winner == FLOAT)


def test_another_float_module_is_compared_if_the_first_does_not_fit(monkeypatch):
    on_samples = {OTHER_FLOAT: missing_faults(0)} | both_int8(**missing_faults(60))
    farm = make_farm(
        monkeypatch,
        quantiser={"evaluation": compared(0, 0)},
        reports={FLOAT: {"status": CandidateStatus.REJECTED, "cycles": None}},
        on_samples=on_samples,
    )
    assert winner_of(farm.race(data=DATA)) == OTHER_FLOAT


@pytest.mark.parametrize("is_needed", [True, False])
def test_a_float_over_the_limit_is_not_stopped_if_it_must_show_what_int8_loses(
    monkeypatch, is_needed
):
    farm = make_farm(
        monkeypatch,
        macs=MACS - 1,
        quantiser={"evaluation": compared(0, 0), "evaluated_on_data": not is_needed},
        reports={name: {"flash_bytes": 9000} for name in (FLOAT, OTHER_FLOAT)},
        on_samples={FLOAT: missing_faults(0)} | both_int8(**missing_faults(60)),
    )
    result = farm.race(data=DATA, race={"limits": {"flash_bytes": 5000}})
    builds = [task.work for _, _, task in farm.started if isinstance(task.work, BuildTask)]
    may_stop = {(work.job.source_digest == INT8_MODEL, work.limits is not None) for work in builds}
    assert may_stop == {(True, True), (False, not is_needed)}
    assert (result.chosen is None) == is_needed
