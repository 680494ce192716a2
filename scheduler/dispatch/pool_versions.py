"""Chooses which description of a pool is stored while its workers have several versions.

A description says what a pool's compiler can do. Its `service` is the workers' tinymlaas version.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.job.pool_messages import PoolDescription


@dataclass(slots=True)
class _Version:
    description: PoolDescription
    heard_at: float


class PoolVersions:
    """Prefers the scheduler's own version, and then the one that has appeared last."""

    def __init__(self, own_service: str, worker_seconds: float) -> None:
        """Start with none. A version counts as gone after `worker_seconds` of silence."""
        self._own = own_service
        self._worker_seconds = worker_seconds
        self._live: list[_Version] = []  # the newest first
        self.chosen: PoolDescription | None = None

    def on_heartbeat(self, heard: PoolDescription, now: float) -> PoolDescription | None:
        """Process a worker's description; return `chosen` if that has changed."""
        identity = _identify(heard)
        live_version = next(
            (version for version in self._live if _identify(version.description) == identity), None
        )
        if live_version is None:
            self._live.insert(0, _Version(heard, now))
        else:
            live_version.heard_at = now
        self._live = [
            version for version in self._live if now - version.heard_at <= self._worker_seconds
        ]
        # Of equals, `max` takes the first, which is the newest.
        best = max(
            self._live, key=lambda version: version.description.service == self._own
        ).description
        if best is self.chosen:
            return None
        self.chosen = best
        return best


def _identify(pool: PoolDescription) -> object:
    """Return what equal workers share. Their signatures differ, but not the key's id."""
    # A signature is the key's id, a colon, and base64.
    key_id = (pool.signature or "").partition(":")[0]
    return pool.service, pool.description, pool.missing_extras, key_id
