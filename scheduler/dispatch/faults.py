"""Tracks the faults that only the farm's operator can fix, and the work that they block.

The scheduler learns of them from its own requests to the store, from the ends of tasks, from the
keys that workers sign with, and from the last message of a worker that could not start. Each is
forgotten when the same thing is seen to work.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Hashable
from typing import Protocol

from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.faults import PAUSE_CAUSES, Fault
from tinymlaas.contract.job.pool_messages import TaskEnd, TaskStatus, WorkerStanding

# Kubernetes waits up to five minutes before it starts a failed container again.
_START_SECONDS = 360.0


class PoolKeys(Protocol):
    """Looks up worker pools' signing keys in the farm's keyring. No method may block."""

    def distrust(self, pool: str, key: str) -> Fault | None:
        """Return why `pool` may not sign with the key of this fingerprint, if it may not."""
        return None

    def names(self, pool: str) -> bool:
        """Return whether the keyring has any key for `pool`."""
        return False


class NoKeyring(PoolKeys):
    """Stands in for the keyring on a farm that has none: it accepts every signing key."""


class Faults:
    """The current faults that the operator must fix.

    Only the scheduler's main thread may use it.
    """

    def __init__(self, keys: PoolKeys, worker_seconds: float) -> None:
        """Start with no faults. A worker counts as gone after `worker_seconds` of silence."""
        self._keys = keys
        self._worker_seconds = worker_seconds
        # The faults of the scheduler's own requests to the store; those of a job are under its key.
        self.requests: dict[Hashable, Fault] = {}
        # Whether RabbitMQ is too old for the farm's tenants. No job waits for that.
        self.unsafe_broker = False
        # The pool and the fault of each piece of work that is being retried, by its digest.
        self._actions: dict[str, tuple[str, Fault]] = {}
        # Why a pool's workers cannot start, with the time of the report.
        self._starts: dict[str, tuple[Fault, float]] = {}
        self._signers: dict[tuple[str, str], float] = {}  # when a pool's key was last reported
        # Why a running worker takes no tasks, with the time of the report; by pool and worker.
        self._paused: dict[tuple[str, str], tuple[Fault, float]] = {}

    def __bool__(self) -> bool:
        """Whether there is a fault that may be blocking a job."""
        return bool(self.requests or self._actions or self._starts or self._paused)

    def on_heartbeat(self, heartbeat: WorkerStanding, now: float) -> None:
        """Process a worker's heartbeat."""
        self._paused.pop((heartbeat.pool, heartbeat.worker), None)
        if heartbeat.fault is not None and heartbeat.fault.cause in PAUSE_CAUSES:
            self._paused[heartbeat.pool, heartbeat.worker] = heartbeat.fault, now
        elif heartbeat.fault is not None:
            self._starts[heartbeat.pool] = heartbeat.fault, now
        elif heartbeat.signer is not None and not heartbeat.leaving:
            self._signers[heartbeat.pool, heartbeat.signer] = now

    def on_worker_started(self, pool: str) -> None:
        """Record that `pool` has a worker that was not there before."""
        self._starts.pop(pool, None)

    def retry_if_signer_untrusted(self, end: TaskEnd) -> TaskEnd:
        """Return a task's result, turned into a retry if the keyring distrusts its module's
        signature.

        The next try finds the module in the store, and only signs it if the key has changed.
        """
        fault = self._find_signer_fault(end)
        if fault is not None and self._keys.names(end.pool):
            retry = {"status": TaskStatus.RETRY, "outcome": None, "cached": False}
            end = end.model_copy(
                update={**retry, "fault": fault, "waits_for": fault.waiting_status_text(end.pool)}
            )
        if end.status is TaskStatus.RETRY and end.fault is not None:
            self._actions[end.action] = end.pool, end.fault
        else:
            self._actions.pop(end.action, None)
        return end

    def keyring_note(self, end: TaskEnd) -> str | None:
        """Return a note for the job if its module comes from a pool that the keyring leaves out.

        Such a module is delivered, because its users may have the pool's key from elsewhere.
        """
        fault = self._find_signer_fault(end)
        return None if fault is None else Code.UNTRUSTED_POOL(pool=end.pool, why=fault.summary)

    def _find_signer_fault(self, end: TaskEnd) -> Fault | None:
        if end.signer is None or end.outcome is None or end.outcome.archive_digest is None:
            return None
        return self._keys.distrust(end.pool, end.signer)

    def tick(self, now: float, needed_actions: Container[str]) -> None:
        """Forget expired fault reports, and the faults of work that no job needs any more."""
        self._actions = {
            key: pool_fault for key, pool_fault in self._actions.items() if key in needed_actions
        }
        self._starts = {
            pool: dated_fault
            for pool, dated_fault in self._starts.items()
            if now - dated_fault[1] <= _START_SECONDS
        }
        self._paused = {
            key: dated_fault
            for key, dated_fault in self._paused.items()
            if now - dated_fault[1] <= self._worker_seconds
        }
        self._signers = {
            key: last_seen
            for key, last_seen in self._signers.items()
            if now - last_seen <= self._worker_seconds
        }

    def wait_text(self, digest: str) -> str | None:
        """Return the "waiting for ..." text for a task whose last attempt hit an
        operator's fault.
        """
        pool_fault = self._actions.get(digest)
        return None if pool_fault is None else pool_fault[1].waiting_status_text(pool_fault[0])

    def worker_start_fault_text(self, pool: str) -> str | None:
        """Return the "waiting for ..." text for a pool whose workers are paused or cannot start."""
        start_fault = self._starts.get(pool)
        fault = (
            start_fault[0]
            if start_fault
            else min(
                self._pause_faults(pool), key=lambda pause_fault: pause_fault.summary, default=None
            )
        )
        return None if fault is None else fault.waiting_status_text(pool)

    def count_paused_workers(self, pool: str) -> dict[str, int]:
        """Return how many workers of `pool` take no tasks, for each reason."""
        return dict(Counter(sorted(fault.summary for fault in self._pause_faults(pool))))

    def _pause_faults(self, pool: str) -> list[Fault]:
        return [fault for (name, _), (fault, _) in self._paused.items() if name == pool]

    def current_faults(self) -> set[tuple[str | None, Fault]]:
        """Return all faults, each with its pool, or with None if it is the scheduler's."""
        pool_faults: set[tuple[str | None, Fault]] = {
            (None, request_fault) for request_fault in self.requests.values()
        }
        pool_faults.update(self._actions.values())
        pool_faults.update((pool, fault) for pool, (fault, _) in self._starts.items())
        for pool, key in self._signers:
            if (fault := self._keys.distrust(pool, key)) is not None:
                pool_faults.add((pool, fault))
        return pool_faults
