"""Checks the order in which builds begin: by tenants' weights, and then by priority."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from tests.support.scheduler.simulation.schedule import Job, role_of

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.clients import Client
    from tests.support.scheduler.simulation.faulty_world import FaultyWorld

_SETTLE_SECONDS = 2.0  # from a job's request or inspection until its build is queued


class Shares:
    """While two tenants a and b both wait, start-time fair queueing keeps

        builds(a) / weight(a) - builds(b) / weight(b) <= 1 / weight(a) + 1 / weight(b)

    in every interval (Goyal, Vin, Cheng: "Start-time Fair Queueing", theorem 1).
    A tenant of a new scheduler's backlog may catch up, so for it the interval is the whole run.
    """

    def __init__(self, world: FaultyWorld) -> None:
        self._world = world
        self._inspected_at: dict[str, float] = {}
        self._begun_models: set[str] = set()
        self._overtaken: Counter[Job] = Counter()
        self._builds: Counter[str] = Counter()  # by tenant
        # For each pair, the largest left side of any interval that ends now.
        self._leads: dict[tuple[str, str], float] = {}

    def on_inspected(self, model: str) -> None:
        self._inspected_at.setdefault(model, self._world.now)

    def list_queued(self) -> list[Client]:
        """Return the clients whose builds wait only for a worker."""
        world = self._world
        settled_at = world.now - _SETTLE_SECONDS
        return [
            client
            for client in world.waiting
            if client.job.model not in self._begun_models
            and max(client.sent_at, self._inspected_at.get(client.job.model, world.now))
            < settled_at
            and client.cancelled_at > world.now
            and client.deadline_at > world.now
        ]

    def on_build_begun(self, model: str, *, must_be_fair: bool) -> None:
        self._begun_models.add(model)
        served = [client.job for client in self._world.waiting if client.job.model == model]
        self._builds.update({job.tenant for job in served})
        if not must_be_fair or len(served) != 1:
            self._leads.clear()
            return
        (job,) = served
        queued = [client.job for client in self.list_queued()]
        workers = sum(role_of(slot) == "cc" for slot in self._world.schedule.processes)
        for other in queued:
            if other.tenant == job.tenant and other.priority > job.priority:
                self._overtaken[other] += 1  # builds that are sent together begin in any order
                assert self._overtaken[other] < workers, f"{other.job_id} does not get its priority"
        tenants = {other.tenant for other in queued} - {job.tenant}
        weight = self._world.schedule.policy.get("weights", {}).get
        cost = 1 / weight(job.tenant, 1.0)
        leads = {pair: lead for pair, lead in self._leads.items() if pair[1] in tenants}
        for tenant in sorted(tenants):
            lead = leads[job.tenant, tenant] = leads.get((job.tenant, tenant), 0.0) + cost
            leads[tenant, job.tenant] = max(self._leads.get((tenant, job.tenant), 0.0) - cost, 0.0)
            # One build more, since two workers may begin theirs in either order.
            limit = 2 * cost + 1 / weight(tenant, 1.0)
            if self._has_backlog(job.tenant):
                others_share = self._builds[tenant] / weight(tenant, 1.0)
                lead = min(lead, self._builds[job.tenant] * cost - others_share)
            assert lead <= limit + 1e-9, f"tenant {tenant} does not get its share"
        self._leads = leads

    def _has_backlog(self, tenant: str) -> bool:
        activated_at, _ = self._world.lock_holders[-1]
        jobs = self._world.schedule.jobs
        return any(job.tenant == tenant and job.at < activated_at for job in jobs)
