"""A simulated farm in which float and int8 candidates race."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.support.scheduler import world as simulated
from tests.support.scheduler.facts import compiler, quantisation
from tests.support.scheduler.world import World, request
from tests.unit.scheduler.judged_jobs import SAMPLES, compared
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import BuildTask, InspectTask, JudgeTask, TaskStatus
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import ConditionalVariant
from tinymlaas.contract.module.coverage import Coverage, SampleCheck
from tinymlaas.contract.module.timing import Work
from tinymlaas.contract.results.quantisation import QuantisationOutcome
from tinymlaas.contract.results.report import CompileResult, name_of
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


def missing_faults(count: int) -> dict[str, Any]:
    return {"check": SampleCheck(samples=9), "accuracy": 0.9, "evaluation": compared(None, count)}
