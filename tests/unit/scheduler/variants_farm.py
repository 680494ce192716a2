"""A simulated farm whose compiler has several variants."""

from __future__ import annotations

import pytest

from tests.support.scheduler import world as simulated
from tests.support.scheduler.facts import compiler
from tests.support.scheduler.world import World
from tinymlaas.contract.job.jobs import Outcome, VariantEstimate
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import ConditionalVariant
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules import plan, waiting_variants

SLOW = {"specialise": "off"}
ACME = compiler(
    "acme",
    options={"specialise": ("on", "off")},
    conditional_variants=(
        ConditionalVariant(
            options=SLOW, cores=("cortex-m4",), operators=("Relu",), dtypes=(DType.FLOAT32,)
        ),
    ),
    abilities=Abilities(compares_variants=True),
)
SAME, SLOWER = {"same_code": True}, {"cycles_at_least": 1021}
WAITS = 100_000


def farm(
    monkeypatch: pytest.MonkeyPatch,
    estimate: dict | None,
    limited: dict | None = None,
    **first: object,
) -> World:
    """Return a farm whose builds take 1,000 cycles, and give this `estimate` of the variant.

    With `limited`, its compiler takes a limit on RAM, and such a build has these facts.
    """
    plain = simulated.built

    def built(task) -> Outcome:
        outcome = plain(task)
        report = outcome.report.model_copy(
            update={"cycles": 1000, "options": task.work.job.task.options}
        )
        if report.options == SLOW:
            return outcome.model_copy(update={"report": report})
        if limited and "max-ram" in report.options:
            return outcome.model_copy(update={"report": report.model_copy(update=limited)})
        variants = () if estimate is None else (VariantEstimate(options=SLOW, **estimate),)
        report = report.model_copy(update=first)
        return outcome.model_copy(update={"report": report, "variants": variants})

    monkeypatch.setattr(simulated, "built", built)
    monkeypatch.setattr(plan, "with_estimated_time", lambda report, board, in_floats: report)
    monkeypatch.setattr(waiting_variants, "wait_cycles", lambda work, board: WAITS)
    abilities = Abilities(compares_variants=True, ram_limit=limited is not None)
    description = ACME.model_copy(update={"abilities": abilities})
    return World(pools={"acme": 2}, described=lambda name: description)
