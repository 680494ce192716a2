"""Records a scheduler's events as Prometheus metrics, which `table` defines.

Calling `labels(...)` alone creates a time series at zero. A "finisher" is a standby replica that
copies files and writes records for the active scheduler.
"""

from __future__ import annotations

import re
import time
from collections import Counter as Count
from collections.abc import Callable, Iterable, Iterator, Mapping

from prometheus_client.core import CounterMetricFamily
from prometheus_client.registry import Collector

from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.load import PoolLoad, TenantLoad
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, TaskEnd, TaskStatus
from tinymlaas.contract.module.board_times import TimingOutcome
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.system.observability.metrics import table
from tinymlaas.system.observability.metrics.page import FarmMetrics
from tinymlaas.system.observability.metrics.worker import task_outcome_label

PUBLISHES = ("task", "result", "reply", "dead_letter")
STAGES = ("planning", "compiling", "publishing")
_UNFINISHED_STATES = (JobState.QUEUED, JobState.PLANNING, JobState.COMPILING)
_BUILD_OUTCOMES = tuple(
    status.value for status in CandidateStatus if status is not CandidateStatus.SKIPPED
)
_PREPARE_KINDS = ("inspect", "quantise", "compress", "train")
_FINISHER_WORK = ("uploads", "inputs", "result", "race", "history")
_TASK_OUTCOMES = ("done", "refused", "failed")
_WHOLE_TASK_STATUSES = (
    TaskStatus.DONE,
    TaskStatus.FAILED,
)  # with any other status, no whole task was done
_VARIABLE = re.compile(r"TINYMLAAS_[A-Z0-9_]+")

ClassOf = Callable[[str], str]


class SchedulerMetrics(FarmMetrics):
    """Metrics of a scheduler. It implements the core's `scheduler.dispatch.telemetry.Meter`."""

    def __init__(self, version: str, class_of: ClassOf) -> None:
        """Create the scheduler's metrics. `class_of` returns a tenant's class, for labels."""
        super().__init__(version, "scheduler", PUBLISHES)
        self._class = class_of
        # Each state and class that was ever exported, so that its gauges return to zero.
        self._seen: set[tuple[str, str]] = set()
        self._active = self.gauge(table.SCHEDULER_ACTIVE)
        self._finishers = self.gauge(table.SCHEDULER_FINISHERS)
        self._finisher_work = self.counter(table.FINISHER_WORK)
        for kind in _FINISHER_WORK:
            self._finisher_work.labels(kind)
        self._load = _LoadCollector()
        self.registry.register(self._load)
        self._jobs = self.gauge(table.JOBS)
        self._oldest_job = self.gauge(table.OLDEST_JOB_SECONDS)
        self._accepted = self.counter(table.JOBS_ACCEPTED)
        self._refused = self.counter(table.REQUESTS_REFUSED)
        self._busy = self.counter(table.REQUESTS_BUSY)
        self._ended = self.counter(table.JOBS_ENDED)
        self._wait = self.histogram(table.JOB_WAIT_SECONDS)
        self._total_wait = self.histogram(table.JOB_TOTAL_WAIT_SECONDS)
        self._task_wait = self.histogram(table.TASK_WAIT_SECONDS)
        self._job = self.histogram(table.JOB_SECONDS)
        self._stage = self.histogram(table.JOB_STAGE_SECONDS)
        self._prepare = self.histogram(table.PREPARE_SECONDS)
        self._compile = self.histogram(table.COMPILE_SECONDS)
        self._judge = self.histogram(table.JUDGE_SECONDS)
        self._weights = self.histogram(table.MODEL_WEIGHT_BYTES)
        self._hits = self.counter(table.CACHE_HITS)
        self._merges = self.counter(table.MERGES)
        self._retries = self.counter(table.RETRIES)
        self._lost = self.counter(table.TASKS_LOST)
        self._doubled = self.counter(table.TASKS_DOUBLED)
        self._requests_held = self.gauge(table.REQUESTS_HELD)
        self._quarantines = self.counter(table.QUARANTINES)
        self._tasks = self.gauge(table.POOL_TASKS)
        self._oldest_task = self.gauge(table.OLDEST_TASK_SECONDS)
        self._workers = self.gauge(table.POOL_WORKERS)
        self._missing = self.gauge(table.POOL_MISSING_KERNELS)
        self._missing_labels: set[tuple[str, str, str]] = set()
        self._failed = self.counter(table.CANDIDATES_FAILED)
        self._own_defects = self.counter(table.OWN_COMPILER_DEFECTS)
        self._webhooks = self.counter(table.WEBHOOK_ATTEMPTS)
        for outcome in ("delivered", "retried", "abandoned"):
            self._webhooks.labels(outcome)
        self._board_pool = self.gauge(table.BOARD_POOL)
        self._board_jobs = self.counter(table.BOARD_JOBS)
        self._board_jobs.labels("", TimingOutcome.NO_POOL.value)
        self._pages = self.counter(table.PAGE_REQUESTS)

    def set_board_pools(self, boards: Mapping[str, str]) -> None:
        """Export the pools of real boards, each with its board."""
        for pool, board in boards.items():
            self._board_pool.labels(pool, board).set(1)
            for outcome in set(TimingOutcome) - {TimingOutcome.NO_POOL}:
                self._board_jobs.labels(pool, outcome.value)
            self._retries.labels(pool)

    def init_labels(self, pools: Iterable[str], classes: Iterable[str]) -> None:
        """Export zero for every expected label value, since a Prometheus rate needs a
        first sample.
        """
        for pool in pools:
            self._init_pool_labels(pool)
        for found_by in ("scheduler", "worker"):
            self._hits.labels(found_by)
        for code in ("200", "401", "500"):
            self._pages.labels(code)
        for stage in STAGES:
            self._stage.labels(stage)
        for kind in ("inspect", "quantise"):
            for outcome in _TASK_OUTCOMES:
                self._prepare.labels(kind, outcome)
        for name in classes:
            self._accepted.labels(name)
            self._busy.labels(name)
            self._wait.labels(name)
            self._total_wait.labels(name)
            self._seen |= {(state.value, name) for state in _UNFINISHED_STATES}
            for state in JobState:
                if state not in _UNFINISHED_STATES:
                    self._ended.labels(state.value, name)

    def _init_pool_labels(self, pool: str) -> None:
        self._retries.labels(pool)
        self._lost.labels(pool)
        self._doubled.labels(pool)
        self._quarantines.labels(pool)
        for kind in _PREPARE_KINDS if pool == PREPARE_POOL else ("build",):
            self._task_wait.labels(pool, kind)
        if pool != PREPARE_POOL:
            self._failed.labels(pool)
            for outcome in _BUILD_OUTCOMES:
                self._compile.labels(pool, outcome)
            for outcome in _TASK_OUTCOMES:
                self._judge.labels(pool, outcome)

    def count_accepted_job(self, tenant: str) -> None:
        """Count an accepted job under its tenant's class."""
        self._accepted.labels(self._class(tenant)).inc()

    def count_lost_task(self, pool: str) -> None:
        """Count a task that is sent again, because no idle worker has begun it."""
        self._lost.labels(pool).inc()

    def count_doubled_task(self, pool: str) -> None:
        """Count a second copy of a task."""
        self._doubled.labels(pool).inc()

    def set_requests_held(self, count: int) -> None:
        """Export how many requests the unfinished jobs hold."""
        self._requests_held.set(count)

    def count_invalid_request(self) -> None:
        """Count a message that is not a valid request, or that reuses another order's job id."""
        self._refused.inc()

    def count_busy_refusal(self, tenant: str) -> None:
        """Count a request that was refused because the farm is busy."""
        self._busy.labels(self._class(tenant)).inc()

    def record_queue_time(self, tenant: str, seconds: float) -> None:
        """Record how long a job was queued before it was planned."""
        self._wait.labels(self._class(tenant)).observe(seconds)

    def record_total_wait(self, tenant: str, seconds: float) -> None:
        """Record how long a finished job waited, for its turn and for workers."""
        self._total_wait.labels(self._class(tenant)).observe(seconds)

    def record_task_wait(self, pool: str, kind: str, seconds: float) -> None:
        """Record how long a task waited until a worker began it."""
        self._task_wait.labels(pool, kind).observe(seconds)

    def record_stage_duration(self, stage: str, seconds: float) -> None:
        """Record how long a job spent planning, compiling or publishing."""
        self._stage.labels(stage).observe(seconds)

    def count_shared_task(self, tenant: str) -> None:
        """Count a job that shares a task with another job."""
        self._merges.inc()

    def count_cache_hit(self) -> None:
        """Count a candidate whose build result the scheduler found in the store."""
        self._hits.labels("scheduler").inc()

    def task_ended(self, end: TaskEnd, kind: str) -> None:
        """Record a task's end in the metrics: a retry, a quarantine, a cache hit or
        its duration.
        """
        if end.status is TaskStatus.RETRY:
            self._retries.labels(end.pool).inc()
        elif end.status is TaskStatus.QUARANTINED:
            self._quarantines.labels(end.pool).inc()
        elif end.cached:
            self._hits.labels("worker").inc()
        elif end.status not in _WHOLE_TASK_STATUSES or kind in ("measure", "finish"):
            return
        elif kind == "build":
            self._compile.labels(end.pool, task_outcome_label(end)).observe(end.seconds)
        elif kind in ("judge", "time"):
            self._judge.labels(end.pool, task_outcome_label(end)).observe(end.seconds)
        else:
            self._prepare.labels(kind, task_outcome_label(end)).observe(end.seconds)
            if end.inspection is not None:
                self._weights.observe(end.inspection.summary.weight_bytes)

    def record_finished_job(self, tenant: str, state: JobState, seconds: float) -> None:
        """Count a finished job by state, and record how long it took."""
        labels = state.value, self._class(tenant)
        self._ended.labels(*labels).inc()
        self._job.labels(*labels).observe(seconds)

    def set_gauges(
        self, jobs: Mapping[tuple[str, JobState], TenantLoad], pools: Mapping[str, PoolLoad]
    ) -> None:
        """Export the present numbers of `jobs`, by tenant and state, and of `pools`."""
        job_counts: Count[tuple[str, str]] = Count()
        oldest: dict[tuple[str, str], float] = {}
        for (tenant, state), load in jobs.items():
            if state in _UNFINISHED_STATES:
                labels = state.value, self._class(tenant)
                job_counts[labels] += load.number
                oldest[labels] = max(oldest.get(labels, 0.0), load.oldest)
        self._seen |= job_counts.keys()
        for labels in self._seen:
            self._jobs.labels(*labels).set(job_counts[labels])
            self._oldest_job.labels(*labels).set(oldest.get(labels, 0.0))
        for name, pool in pools.items():
            self._workers.labels(name, "busy").set(pool.busy)
            self._workers.labels(name, "idle").set(pool.workers - pool.busy)
            self._tasks.labels(name, "waiting").set(pool.waiting)
            self._tasks.labels(name, "running").set(pool.running)
            self._oldest_task.labels(name).set(pool.oldest)

    def set_missing_kernels(self, pools: Mapping[str, Mapping[str, str]]) -> None:
        """Export the kernel libraries that each pool cannot build with, given with the reasons."""
        present = {
            (pool, kernels, next(iter(_VARIABLE.findall(reason)), ""))
            for pool, missing in pools.items()
            for kernels, reason in missing.items()
        }
        self._missing_labels |= present
        for labels in self._missing_labels:
            self._missing.labels(*labels).set(labels in present)

    def board_timing(self, pool: str, outcome: TimingOutcome) -> None:
        """Count the outcome of a job's request to be timed on a real board."""
        self._board_jobs.labels(pool, outcome.value).inc()

    def candidate_failed(self, compiler: str) -> None:
        """Count a failed candidate under its compiler's name."""
        self._failed.labels(compiler).inc()

    def count_own_defect(self) -> None:
        """Count a candidate of a built-in compiler that did not build or gave wrong numbers."""
        self._own_defects.inc()

    def count_webhook_request(self, outcome: str) -> None:
        """Count a request to a webhook."""
        self._webhooks.labels(outcome).inc()

    def count_page_view(self, status: int) -> None:
        """Count a request to the status page, answered with the HTTP status `status`."""
        self._pages.labels(str(status)).inc()

    def set_active(self, now: bool) -> None:
        """Set whether this scheduler is the active one."""
        self._active.set(now)

    def set_finishers(self, count: int) -> None:
        """Set how many standby replicas take work from this scheduler."""
        self._finishers.set(count)

    def count_finisher_work(self, kind: str) -> None:
        """Count a piece of finisher's work that this replica does."""
        self._finisher_work.labels(kind).inc()

    def export_load(self, busy_seconds: Callable[[], Mapping[str, float]]) -> None:
        """Export `busy_seconds()`: for how long each part of the scheduler has been busy."""
        self._load.busy_seconds = busy_seconds


class _LoadCollector(Collector):
    """Reads the busy times of the scheduler's parts when Prometheus asks."""

    def __init__(self) -> None:
        self.busy_seconds: Callable[[], Mapping[str, float]] = dict

    def collect(self) -> Iterator[CounterMetricFamily]:
        metric = table.SCHEDULER_BUSY_SECONDS
        family = CounterMetricFamily(metric.name, metric.about, labels=metric.labels)
        # Python runs one thread at a time, so the whole process can use about one core.
        for part, seconds in {"processor": time.process_time(), **self.busy_seconds()}.items():
            family.add_metric([part], seconds)
        yield family
