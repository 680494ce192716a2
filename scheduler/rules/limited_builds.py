"""Tells builds the job's limits on flash and RAM, so that a module over them is not simulated.

Such a build has two names. It is stored under its own if it has stopped, and otherwise under that
of the same build without limits.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from tinymlaas.contract.compiler_names import ALL
from tinymlaas.contract.job.jobs import Outcome, SizeLimits
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.scheduler.work_items import WorkItem, candidate_of


def add_size_limits(build: WorkItem, order: CompileOrder) -> WorkItem:
    """Return the build that stops once it exceeds the order's limits, or else `build` itself.

    ``--compiler all`` asks for every candidate's figures, and ``--max-loss`` takes its goal from
    the times of the modules that are too large. A host needs no simulator.
    """
    limits = order.race.limits
    is_hosted = candidate_of(build).task.target.core.hosted
    if order.compiler == ALL or limits.loss is not None or is_hosted:
        return build
    sizes = SizeLimits(flash_bytes=limits.flash_bytes, ram_bytes=limits.ram_bytes)
    work = build.work.model_copy(update={"limits": sizes})
    return WorkItem.of(work, build.pool, build.service, build.abilities)


def map_outcome_digests_to_pools(builds: Iterable[WorkItem]) -> dict[str, str]:
    """Return the pool of each digest under which the outcome of one of `builds` may be stored."""
    return {
        digest: build.pool
        for build in builds
        for digest in (build.digest, candidate_of(build).action_digest)
    }


def match_stored_outcomes(
    builds: Iterable[WorkItem], outcomes: Mapping[str, Outcome]
) -> dict[str, Outcome]:
    """Return the stored outcomes by the digests of `builds`; a whole build's is preferred."""
    return {
        build.digest: outcome
        for build in builds
        if (outcome := outcomes.get(candidate_of(build).action_digest, outcomes.get(build.digest)))
    }
