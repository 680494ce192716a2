"""Chooses the builds that the store is asked for: only those that a job has come to need.

Most held-back variants and fallbacks are never built, so every job would ask for them in vain. The
scheduler's cache does not remember that something is missing, as a worker may store it at any time.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.module.timing import NATIVE_MACHINES
from tinymlaas.scheduler.effects import ReadOutcomes
from tinymlaas.scheduler.jobs.job import FarmJob, Plan, plan_of
from tinymlaas.scheduler.jobs.requests import retries_failure
from tinymlaas.scheduler.phases.state import SharedState
from tinymlaas.scheduler.rules.race_history import core_kind_digest
from tinymlaas.scheduler.work_items import WorkItem, candidate_of


def read_stored_builds(shared: SharedState, job: FarmJob, *, held_back: bool = False) -> None:
    """Ask the store for the builds that `job` needs now, and with `held_back` for all others."""
    plan = plan_of(job)
    pending = plan.pending_builds()
    actions = {need.action: need.pool for need in (_all_builds(plan) if held_back else pending)}
    plan.looked_up |= actions.keys()
    ordered = pending and plan.early_end_rules.may_end_early
    core = core_kind_digest(candidate_of(pending[0]).task.target) if ordered else None
    shared.turns.on_store_read_started(job.key)
    shared.effects.append(
        ReadOutcomes(job.key, actions, core, plan.order.has_samples, partial(retries_failure, job))
    )


def needs_all_outcomes(plan: Plan, outcomes: Mapping[str, Outcome]) -> bool:
    """Return whether `outcomes` must be read again, together with those of held-back builds.

    Measured times are stored for a race's whole set of modules; see `measured_times`.
    """
    timed = any(each.report.machine in NATIVE_MACHINES for each in outcomes.values())
    return timed and any(need.action not in plan.looked_up for need in _all_builds(plan))


def _all_builds(plan: Plan) -> list[WorkItem]:
    rows = (row for each in plan.table for row in (each, each.spare, each.limited))
    return [row.need for row in rows if row and row.need]
