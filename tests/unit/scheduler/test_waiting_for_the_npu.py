"""Builds for the processor wait for the NPU's, and are made only if they can still win."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler import world as simulated
from tests.support.scheduler.facts import compiler
from tests.support.scheduler.races import CORES, notes, raced
from tests.support.scheduler.world import World
from tinymlaas.contract.codes import Code, fields_of
from tinymlaas.contract.job.client_messages import JobChanged
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.scheduler.rules import plan
from tinymlaas.targets import catalog

MACS = 8_000_000  # Helium takes a million cycles for them at least
COMPILERS = {
    "cc": compiler(cores=CORES),
    "ethos-u": compiler(
        "ethos-u",
        cores=CORES,
        accelerators=("ethos-u55-256",),
        options={"objective": ("latency", "ram")},
    ),
}
FAST = {"cycles": 900_000}
REFUSED = {"status": CandidateStatus.REJECTED, "reasons": ("needs 3 MB RAM",)}


def race(monkeypatch: pytest.MonkeyPatch, npu: dict[str, dict[str, Any]], **order: Any) -> World:
    """Run a job whose builds for the NPU have the facts `npu`, by their objective."""
    summary = simulated.MODEL.summary.model_copy(update={"macs": MACS})
    monkeypatch.setattr(simulated, "MODEL", simulated.MODEL.model_copy(update={"summary": summary}))
    monkeypatch.setattr(type(summary), "quantised", True)
    monkeypatch.setattr(plan, "with_estimated_time", lambda report, board, in_floats: report)
    usual_outcome = simulated.built

    def build(task):
        outcome = usual_outcome(task)
        facts = npu.get(outcome.report.options.get("objective"), {"cycles": 2_000_000})
        return outcome.model_copy(update={"report": outcome.report.model_copy(update=facts)})

    monkeypatch.setattr(simulated, "built", build)
    world = World(pools=dict.fromkeys(COMPILERS, 1), described=COMPILERS.get)
    raced(world, board=None, device=catalog.get("ek-ra8p1-u55"), **order)
    return world


def list_compilers(world: World) -> set[str]:
    return {report.compiler for report in world.records["t", "j"].data.result.candidates}


def list_ruled_out(world: World) -> list[tuple[str, int]]:
    """Return why the NPU was said to be ruled out, and how many candidates were done by then."""
    statuses = [event.data for _, event in world.replies if isinstance(event, JobChanged)]
    return [
        (fields_of(reason)["why"], status.candidates_done)
        for status in statuses
        for reason in filter(Code.ACCELERATOR_UNUSED.matches, status.reasons)
    ]


@pytest.mark.parametrize("first", [FAST, REFUSED])
def test_the_processor_is_not_built_for_if_it_cannot_win(monkeypatch, first):
    world = race(monkeypatch, {"latency": first, "ram": FAST})
    assert (list_compilers(world), world.compiled.total()) == ({"ethos-u"}, 2)
    assert "cc (the processor takes 1,000,000 cycles or more, against 900,000)" in notes(world)[-1]
    assert list_ruled_out(world) == []


@pytest.mark.parametrize(
    ("facts", "order"),
    [
        ({"cycles": 990_000}, {}),
        (FAST | {"status": CandidateStatus.BUILT}, {}),
        (FAST, {"objective": "ram"}),
        (FAST, {"compiler": "all"}),
    ],
)
def test_the_processor_is_built_for_if_it_may_win(monkeypatch, facts, order):
    world = race(monkeypatch, {"latency": facts, "ram": facts}, **order)
    assert list_compilers(world) == {"cc", "ethos-u"}


def test_the_status_says_at_once_that_the_npu_is_ruled_out(monkeypatch):
    world = race(monkeypatch, {"latency": REFUSED, "ram": REFUSED})
    assert list_compilers(world) == {"cc", "ethos-u"}
    assert list_ruled_out(world)[0] == ("needs 3 MB RAM", 2)
