"""Float candidates wait for the first int8 build, and are built only if they can still win."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.unit.scheduler import world as simulated
from tests.unit.scheduler.facts import compiler, quantisation
from tests.unit.scheduler.test_quality import DATA, SAMPLES, compared
from tests.unit.scheduler.world import World, request
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import BuildTask, InspectTask, JudgeTask, TaskStatus
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import ConditionalVariant
from tinymlaas.contract.module.coverage import Coverage, SampleCheck
from tinymlaas.contract.module.timing import Work
from tinymlaas.contract.results.quantisation import QuantisationOutcome
from tinymlaas.contract.results.report import CandidateStatus, CompileResult, name_of
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules import plan

INT8_MODEL = sha256(b"int8")
MACS = 100_000  # of 8 cycles or more in float, as the board has no FPU
ACME = compiler(
    "acme",
    options={"specialise": ("on", "off")},
    conditional_variants=(
        ConditionalVariant(
            options={"specialise": "off"},
            cores=("cortex-m4",),
            operators=("Relu",),
            dtypes=(DType.FLOAT32,),
        ),
    ),
    abilities=Abilities(compares_variants=True),
)
FLOAT = "acme"
OTHER_FLOAT = "acme specialise=off"
INT8 = "acme int8"
OTHER_INT8 = "acme specialise=off int8"
CYCLES = {FLOAT: 900_000, OTHER_FLOAT: 950_000, INT8: 200_000, OTHER_INT8: 300_000}
WRONG = {"reasons": ("it computes a wrong output",)}


@dataclass
class Farm(World):
    """A farm whose one compiler has two variants. The dictionaries are by a candidate's name.

    `reports` change a build's report, `estimates` are its variants, and `on_samples` replaces the
    end of its run on the samples. `built` and `sampled` list the candidates of those tasks.
    """

    reports: dict[str, dict[str, Any]] = field(default_factory=dict)
    estimates: dict[str, tuple] = field(default_factory=dict)
    on_samples: dict[str, dict[str, Any]] = field(default_factory=dict)
    built: list[str] = field(default_factory=list)
    sampled: list[str] = field(default_factory=list)

    def _done(self, worker: simulated.Worker) -> None:
        task = worker.task
        if isinstance(task.work, BuildTask):
            name = _name_job(task.work.job)
            self.built.append(name)
            self.outcomes[task.action] = self._build(task, name)
            self.end(worker, TaskStatus.DONE, outcome=self.outcomes[task.action])
        elif isinstance(task.work, JudgeTask):
            name = _name_job(task.work.comparing.job)
            self.sampled.append(name)
            passed = {"check": SampleCheck(samples=9), "accuracy": 0.95}
            self.end(worker, TaskStatus.DONE, **self.on_samples.get(name, passed))
        elif isinstance(task.work, InspectTask):  # of the quantised model
            found = simulated.MODEL.model_copy(update={"source_digest": INT8_MODEL}, deep=True)
            self.end(worker, TaskStatus.DONE, inspection=found)
        else:
            super()._done(worker)

    def _build(self, task: Any, name: str) -> Outcome:
        facts = {"cycles": CYCLES[name], **self.reports.get(name, {})}
        facts.setdefault("work", Work(cycles=facts["cycles"] or 0))
        facts |= {"module_digest": task.action, "coverage": Coverage(inputs=5, references=("r",))}
        report = simulated.built(task).report.model_copy(update=facts)
        variants = self.estimates.get(name, ())
        return Outcome(report=report, archive_digest=task.action, variants=variants)

    def race(self, job: str = "j", **order: Any) -> CompileResult:
        self.submit(request("a", job, calibration={"samples": SAMPLES}, **order))
        self.run()
        assert len(self.core.actions) == 0
        return self.records["a", job].data.result


def _name_job(job: Any) -> str:
    variant = " specialise=off" if job.task.options.get("specialise") == "off" else ""
    return f"acme{variant}{' int8' if job.source_digest == INT8_MODEL else ''}"


def make_farm(
    monkeypatch: pytest.MonkeyPatch,
    macs: int = MACS,
    packable: bool | None = None,
    quantiser: dict[str, Any] | None = None,
    **more: Any,
) -> Farm:
    """Return a farm for a model of `macs`; `quantiser` changes the report of quantising it."""
    summary = simulated.MODEL.summary.model_copy(update={"macs": macs})
    model = simulated.MODEL.model_copy(update={"summary": summary, "packable": packable})
    monkeypatch.setattr(simulated, "MODEL", model)
    monkeypatch.setattr(plan, "with_estimated_time", lambda report, board, in_floats: report)
    report = quantisation(0.03).model_copy(update=quantiser or {})
    quantised = {"quantisation": QuantisationOutcome(model_digest=INT8_MODEL, report=report)}
    return Farm(pools={"acme": 2}, described=lambda name: ACME, quantised=quantised, **more)


def winner_of(result: CompileResult) -> str:
    return name_of(result.candidates[result.chosen])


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


def missing_faults(count: int) -> dict[str, Any]:
    return {"check": SampleCheck(samples=9), "accuracy": 0.9, "evaluation": compared(None, count)}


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
