"""Tests the order of a job's phases."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from tests.support.scheduler.compressing_farm import Farm, lossy
from tests.support.scheduler.world import Worker, ended
from tests.unit.scheduler.board_lab import MODELLED, Lab, module
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import TaskStatus
from tinymlaas.contract.module.timing import Work
from tinymlaas.scheduler.phases.lifecycle import SEQUENCE
from tinymlaas.scheduler.rules.plan import Phase


class LabWithLosses(Lab, Farm):
    """A farm that measures losses, and times modules on a board."""

    def _done(self, worker: Worker) -> None:
        if worker.task.work.kind == "measure":
            Lab._done(self, worker)
        else:
            Farm._done(self, worker)

    def end(self, worker: Worker, status: TaskStatus, **facts: Any) -> None:
        if (outcome := facts.get("outcome")) is not None:
            digest = module(worker.pool)
            work = Work(cycles=MODELLED[worker.pool], instructions=5)
            report = outcome.report.model_copy(update={"module_digest": digest, "work": work})
            facts["outcome"] = Outcome(report=report, archive_digest=digest)
        super().end(worker, status, **facts)


def test_a_candidate_that_wins_on_the_board_has_its_loss_measured_too() -> None:
    farm = LabWithLosses()
    farm.submit(lossy("1", 9000, measure=True))
    end, reports = ended(farm)
    last = [(task.work.kind, task.pool) for _, _, task in farm.started[-3:]]
    assert last == [("judge", "aa"), ("measure", "lab"), ("judge", "bb")]
    winner = reports[end.result.chosen]
    assert winner.compiler == "bb"
    assert winner.loss is not None
    assert winner.on_board is not None


def test_the_manual_lists_the_phases_in_their_order() -> None:
    page = (Path(__file__).parents[3] / "docs/design/source-code.md").read_text()
    listed = [Phase[name] for name in re.findall(r"^\| `([A-Z_]+)` \|", page, re.MULTILINE)]
    assert listed == list(Phase) == [Phase.STORING_FILES, Phase.QUEUED, *SEQUENCE, Phase.ENDING]
