"""Limits on how many jobs may wait, for each tenant and in all."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from math import ceil

from tinymlaas.contract.errors import FarmBusy, Rejection
from tinymlaas.contract.job.usage import Amounts, MonthlyLimits, month_of, next_month
from tinymlaas.contract.models.classes import names_json_bytes


class NotAdmitted(Rejection):
    """A valid request that this farm will never take."""


@dataclass(frozen=True)
class Policy:
    """The limits and shares that an operator can set.

    Attributes:
        tenants: Who may send jobs; None admits everybody.
        weights: Each tenant's share of the workers.
        waiting: How many unfinished jobs one tenant may have.
        total: The same for all tenants. It must be less than the broker delivers without
            acknowledgement, or the excess could not be refused.
        order_bytes: The largest order, without its class names.
        total_bytes: The size of all orders together, with their class names.
        planning: For how many jobs the store is asked at a time.
        lookahead: How many planned jobs of one priority a tenant may have, or one for each worker
            if that is more. Beside a tenant of half its weight it has twice as many, up to a
            quarter of `planned`.
        planned: How many planned jobs all tenants may have, or twice that if each has only one.
            Jobs that wait for pools without workers, or that the store keeps failing, are counted
            separately, up to the same number.
        per_worker: How many tasks a pool is sent for each of its workers.
        worker_seconds: A worker counts as gone after so long without a heartbeat.
        unseen_seconds: A task is sent again if no idle worker has begun it after so long.
        build_seconds: The time limit of a task. RabbitMQ's own limit is 1800.
        retries: How often a task is repeated for other causes than an outage.
        patient: Whether a task is repeated for as long as a service is unavailable.
        replans: How often a job is planned again if no worker of its version takes it.
        pool_seconds: How long a job waits for a pool that has never had a worker.
        wake_seconds: How long a job waits for a pool whose stored description is not confirmed.
        wakes_missing_pools: Whether to wake a pool that has never had a worker.
        settle_seconds: How long a newly active scheduler sends nothing, so that workers can report
            their tasks.
        monthly: How much a tenant may use in a month.
        monthly_of: The tenants that have other monthly limits.
        boards: The board of each pool that has real ones.
        board_seconds: How long a job waits in all while none of a pool's boards works.
        removed: Former tenants, who may not send jobs.
        signs_winners_only: Whether only a job's winner gets a signature and an image for devices,
            in a task of its own. A laptop makes no images, so there each build signs its module.
    """

    tenants: frozenset[str] | None = None
    weights: Mapping[str, float] = field(default_factory=dict)
    waiting: int = 20_000
    total: int = 50_000
    order_bytes: int = 16 * 1024
    total_bytes: int = 256 * 1024 * 1024
    planning: int = 32
    lookahead: int = 64
    planned: int = 4096
    per_worker: int = 1
    worker_seconds: float = 15.0
    unseen_seconds: float = 20.0
    build_seconds: float = 1500.0
    retries: int = 5
    patient: bool = True
    replans: int = 10
    pool_seconds: float = 30.0
    wake_seconds: float = 300.0
    wakes_missing_pools: bool = True  # a laptop has no autoscaler
    settle_seconds: float = 1.0
    monthly: MonthlyLimits = field(default_factory=MonthlyLimits)
    monthly_of: Mapping[str, MonthlyLimits] = field(default_factory=dict)
    boards: Mapping[str, str] = field(default_factory=dict)
    board_seconds: float = 120.0
    removed: frozenset[str] = frozenset()
    signs_winners_only: bool = True

    def weight(self, tenant: str) -> float:
        """Return the tenant's share, which is 1 by default."""
        return self.weights.get(tenant, 1.0)

    def limits(self, tenant: str) -> MonthlyLimits:
        """Return how much the tenant may use in a month."""
        return self.monthly_of.get(tenant, self.monthly)


@dataclass(frozen=True)
class Quota:
    """Enforces each tenant's monthly `limits`. `used` returns a tenant's usage in a month.

    The usage is complete only once `known` is true, because a scheduler that takes over must first
    read it from the store.
    """

    limits: Callable[[str], MonthlyLimits]
    used: Callable[[str, str], Amounts]
    now: Callable[[], datetime]
    known: Callable[[str], bool] = lambda _: True

    def check(self, tenant: str, unfinished: int) -> None:
        """Raise FarmBusy if the tenant has reached a monthly limit, counting its
        `unfinished` jobs.
        """
        limits = {name: maximum for name, maximum in self.limits(tenant) if maximum is not None}
        if not limits:
            return
        if not self.known(tenant):
            raise FarmBusy(
                f"the usage of tenant {tenant} is being read, so the farm cannot check its "
                "monthly limits yet: try again later"
            )
        now = self.now()
        used = self.used(tenant, month_of(now))
        renewed = next_month(now)
        for name, limit in limits.items():
            if getattr(used, name) >= limit:
                raise FarmBusy(
                    f"tenant {tenant} has used this month's limit of {name.replace('_', ' ')}, "
                    f"{limit:,.10g}: try again on {renewed:%Y-%m-%d} (UTC), or ask the farm's "
                    "operator for more",
                    retry_after=ceil((renewed - now).total_seconds()),
                )
        if "jobs" in limits and used.jobs + unfinished >= limits["jobs"]:
            raise FarmBusy(
                f"the unfinished jobs of tenant {tenant} use up this month's limit of jobs. Wait "
                "for them, or ask the farm's operator for more"
            )


class Admission:
    """Counts unfinished jobs, and refuses a job that exceeds a limit."""

    def __init__(self, policy: Policy, quota: Quota | None = None) -> None:
        """Start with no job."""
        self._quota = quota
        self._policy = policy
        self._jobs: Counter[str] = Counter()
        # By tenant, the ids of the jobs whose record is stored, and so counts as usage already.
        self._recorded: dict[str, set[str]] = {}
        self._total = 0  # the unfinished jobs of all tenants
        self._bytes = 0  # the size of their orders together

    def admit(self, tenant: str, order: bytes, *, again: bool = False) -> None:
        """Count a new job.

        A request that is delivered `again` may have been accepted by the scheduler before this one,
        and its client relies on that. So there is always room for it.

        Raises:
            NotAdmitted: the tenant is not served, or the order is too large.
            FarmBusy: there are too many unfinished jobs now.
        """
        policy = self._policy
        if tenant in policy.removed:
            raise NotAdmitted(
                f"tenant {tenant} was removed from this farm. Ask the farm's operator for access"
            )
        if policy.tenants is not None and tenant not in policy.tenants:
            raise NotAdmitted(
                f"tenant {tenant} is not known to this farm. Ask the farm's operator for access"
            )
        if len(order) > policy.order_bytes and (size := _base_size(order)) > policy.order_bytes:
            raise NotAdmitted(
                f"the request has {size:,} bytes without its files and class names; the limit is "
                f"{policy.order_bytes:,}. Give fewer or shorter options"
            )
        if not again:
            self._check_capacity(tenant, order)
        self._jobs[tenant] += 1
        self._total += 1
        self._bytes += len(order)

    def _check_capacity(self, tenant: str, order: bytes) -> None:
        """Raise FarmBusy if one more job would exceed a limit of the tenant or of the farm."""
        policy = self._policy
        tenant_jobs = self._jobs[tenant]
        if self._quota is not None:
            self._quota.check(tenant, tenant_jobs - len(self._recorded.get(tenant, ())))
        later = "try again later, with the same id if you like"
        if tenant_jobs >= policy.waiting:
            jobs = f"{tenant_jobs:,} unfinished {'jobs' if tenant_jobs > 1 else 'job'}"
            raise FarmBusy(f"tenant {tenant} has {jobs}, which is the limit: {later}")
        if self._total >= policy.total or self._bytes + len(order) > policy.total_bytes:
            raise FarmBusy(f"the farm has reached its limit of unfinished jobs: {later}")

    def mark_recorded(self, tenant: str, job_id: str) -> None:
        """Keep an admitted job from counting twice against the quota while its end is published."""
        self._recorded.setdefault(tenant, set()).add(job_id)

    def unmark_recorded(self, tenant: str, job_id: str) -> None:
        """Undo `mark_recorded`, if it was called for the job."""
        job_ids = self._recorded.get(tenant, set())
        job_ids.discard(job_id)
        if not job_ids:
            self._recorded.pop(tenant, None)

    def release(self, tenant: str, order: bytes) -> None:
        """Remove an ended job from the counts that the admission limits apply to."""
        self._bytes -= len(order)
        self._jobs[tenant] -= 1
        self._total -= 1
        if not self._jobs[tenant]:
            del self._jobs[tenant]


def _base_size(order: bytes) -> int:
    """Return the size of an encoded order without its class names, which have their own limit."""
    names = json.loads(order).get("classes")
    return len(order) - (names_json_bytes(names) if names else 0)
