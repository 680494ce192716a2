"""Metrics of a worker."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector

from tinymlaas.contract.job.faults import PAUSE_CAUSES, Cause, Fault
from tinymlaas.contract.job.pool_messages import TaskEnd, TaskStatus
from tinymlaas.contract.module.board_times import BoardOffer
from tinymlaas.system.observability import process_tree
from tinymlaas.system.observability.metrics import table
from tinymlaas.system.observability.metrics.page import FarmMetrics

PUBLISHES = ("outcome",)
OTHER = "other"
_SAMPLE_SECONDS = 0.25


class WorkerMetrics(FarmMetrics):
    """Metrics of a worker, labelled with its pool."""

    def __init__(self, version: str, pool: str) -> None:
        """Create the Prometheus metrics of a worker of `pool`, all at zero."""
        super().__init__(version, f"worker {pool}", PUBLISHES, pool)
        self._pool = pool
        self._busy = _BusyTimeCollector(pool)
        self.registry.register(self._busy)
        self._tree = _ProcessTreeCollector(pool)
        self.registry.register(self._tree)
        self._is_busy = self.gauge(table.WORKER_BUSY).labels(pool)
        self._paused = self.gauge(table.WORKER_PAUSED)
        self._tasks = self.counter(table.WORKER_TASKS)
        self._stages = self.histogram(table.TASK_STAGE_SECONDS)
        self._bytes = self.histogram(table.MODULE_BYTES).labels(pool)
        self._signatures = self.counter(table.SIGNATURES)
        self._stops = self.counter(table.SANDBOX_STOPS)
        self._known_stages: frozenset[str] = frozenset()

    def init_labels(
        self, stages: Iterable[str], steps: Iterable[str], reasons: Iterable[str], *, signs: bool
    ) -> None:
        """Export zero for every expected label value, since a Prometheus rate needs a first sample.

        Other stages are counted as ``other``, to limit the number of series.
        """
        self._known_stages = frozenset(stages)
        for stage in sorted(self._known_stages):
            self._stages.labels(self._pool, stage)
        reasons = tuple(reasons)
        for step in steps:
            for reason in reasons:
                self._stops.labels(self._pool, step, reason)
        for outcome in ("made", "failed") if signs else ():
            self._signatures.labels(self._pool, outcome)

    def export_pause(self, read_fault: Callable[[], Fault | None]) -> None:
        """Export the cause for which the worker is paused, which is read at each scrape."""

        def is_paused_for(cause: Cause) -> bool:
            fault = read_fault()
            return fault is not None and fault.cause is cause

        for cause in PAUSE_CAUSES:
            self._paused.labels(self._pool, cause.value).set_function(partial(is_paused_for, cause))

    @contextlib.contextmanager
    def track_busy_time(self) -> Iterator[None]:
        """Count the time in this context as busy."""
        self._is_busy.set(1)
        self._busy.begin()
        try:
            with self._tree.sample_in_background():
                yield
        finally:
            self._busy.end()
            self._is_busy.set(0)

    def task_ended(self, end: TaskEnd) -> None:
        """Count a task under its outcome, or as `cached`."""
        self._tasks.labels(self._pool, "cached" if end.cached else task_outcome_label(end)).inc()

    def record_stage_duration(self, stage: str, seconds: float) -> None:
        """Record how long a task was in a stage."""
        stage_label = stage if stage in self._known_stages else OTHER
        self._stages.labels(self._pool, stage_label).observe(seconds)

    def record_module_size(self, size: int) -> None:
        """Record the size of a module's archive, in bytes."""
        self._bytes.observe(size)

    def count_signature(self, is_made: bool) -> None:
        """Count a requested signature, as made or as failed."""
        self._signatures.labels(self._pool, "made" if is_made else "failed").inc()

    def count_sandbox_stop(self, step: str, reason: str) -> None:
        """Count a sandbox job that was stopped or crashed."""
        self._stops.labels(self._pool, step, reason).inc()


class _BusyTimeCollector(Collector):
    """Exports a worker's total busy seconds, including the running task's.

    The rate of this counter is the share of time that the worker is busy.
    """

    def __init__(self, pool: str) -> None:
        self._pool = pool
        # Busy seconds before, and the start of the present task: replaced as one value.
        self._spent: tuple[float, float | None] = (0.0, None)

    def begin(self) -> None:
        self._spent = (self.seconds(), time.monotonic())

    def end(self) -> None:
        self._spent = (self.seconds(), None)

    def seconds(self) -> float:
        before, began = self._spent
        return before if began is None else before + time.monotonic() - began

    def collect(self) -> Iterator[CounterMetricFamily]:
        metric = table.WORKER_BUSY_SECONDS
        family = CounterMetricFamily(metric.name, metric.about, labels=metric.labels)
        family.add_metric([self._pool], self.seconds())
        yield family


class _ProcessTreeCollector(Collector):
    """Exports the CPU time and memory of a worker together with all its child processes.

    The kernel forgets the time of a process that is killed with its parent, as a task's sandbox
    is. So the sum is read often during a task, and only its growth is counted.
    """

    def __init__(self, pool: str) -> None:
        self._pool = pool
        self._guard = threading.Lock()
        self._seconds = self._last = 0.0

    @contextlib.contextmanager
    def sample_in_background(self) -> Iterator[None]:
        ended = threading.Event()

        def keep_sampling() -> None:
            while not ended.wait(_SAMPLE_SECONDS):
                self._sample_cpu_seconds()

        self._sample_cpu_seconds()
        threading.Thread(target=keep_sampling, name="processor-time", daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def _sample_cpu_seconds(self) -> float:
        with self._guard:
            if (now := process_tree.processor_seconds(os.getpid())) is not None:
                self._seconds += max(0.0, now - self._last)
                self._last = now
            return self._seconds

    def collect(self) -> Iterator[Family]:
        spent = table.WORKER_CPU_SECONDS
        memory_metric = table.WORKER_MEMORY_BYTES
        seconds = CounterMetricFamily(spent.name, spent.about, labels=spent.labels)
        seconds.add_metric([self._pool], self._sample_cpu_seconds())
        memory = GaugeMetricFamily(
            memory_metric.name, memory_metric.about, labels=memory_metric.labels
        )
        memory.add_metric([self._pool], process_tree.memory_bytes(os.getpid()))
        yield from (seconds, memory)


def task_outcome_label(end: TaskEnd) -> str:
    """Return how a task ended; for a finished build, the status of the candidate."""
    if end.refused:
        return "refused"
    built = end.build_outcome if end.status is TaskStatus.DONE else None
    return built.report.status.value if built else end.status.value


class BoardMetrics:
    """Metrics of a worker's board, on the worker's page."""

    def __init__(self, page: FarmMetrics, pool: str, offer: Callable[[], BoardOffer]) -> None:
        """Export the board's state and clock, which are read from `offer` at each scrape."""
        self._pool = pool
        page.gauge(table.BOARD_UP).labels(pool).set_function(lambda: offer().problem is None)
        page.gauge(table.BOARD_CLOCK).labels(pool).set_function(lambda: offer().clock_hz or 0)
        self._modules = page.counter(table.BOARD_MODULES)
        for outcome in ("timed", "known", "skipped", "broken"):
            self._modules.labels(pool, outcome)

    def count_module(self, outcome: str) -> None:
        """Count a module sent to the real board by `outcome`: timed, known, skipped or broken."""
        self._modules.labels(self._pool, outcome).inc()
