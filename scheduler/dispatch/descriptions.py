"""Keeps the compiler descriptions that workers have sent, so that heartbeats need not repeat them.

The scheduler's request for heartbeats (a roll call) lists the digests of the descriptions that it
has. A worker whose description is listed leaves it out of its heartbeats for
`SHORT_HEARTBEAT_SECONDS`. All other workers send full heartbeats.
"""

from __future__ import annotations

import math
from collections import defaultdict

from tinymlaas.contract.job.pool_messages import SHORT_HEARTBEAT_SECONDS, WorkerStanding
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.scheduler.dispatch.messages import heartbeat_request_message
from tinymlaas.scheduler.effects import Effect, PollWorkers

_MAX_DESCRIPTIONS = 32  # of one pool; it has two during an update
# A roll call is repeated before the workers go back to full heartbeats.
_RENEW_SECONDS = SHORT_HEARTBEAT_SECONDS * 2 / 3
_MIN_PAUSE_SECONDS = 5.0  # between two roll calls of a pool, since all its workers answer
_RELAY_SECONDS = 1.5  # the shortest time between two equal reports about the store to one pool


class Descriptions:
    """Caches the compiler descriptions of each pool's workers, so heartbeats can omit them."""

    def __init__(self, effects: list[Effect]) -> None:
        """Start with an empty cache. Requests for workers' heartbeats are appended to `effects`."""
        self._effects = effects
        # By pool, and then by the description's digest.
        self._known: dict[str, dict[str, CompilerDescription]] = defaultdict(dict)
        self._roll_call_times: dict[str, float] = {}
        # When a pool was last told that one of its workers can (True) or cannot reach the store.
        self._relay_times: dict[tuple[str, bool], float] = {}

    def complete(self, heartbeat: WorkerStanding, now: float) -> WorkerStanding | None:
        """Return a worker's heartbeat with the cached compiler description filled in.

        The result is None if the heartbeat names a description that is not cached. A full
        heartbeat's description is added to the cache. Now and then, the pool is told which ones are
        cached.
        """
        digest = heartbeat.description_digest
        pool = heartbeat.pool
        if digest is None:  # the worker has no compiler
            return heartbeat
        pool_cache = self._known[pool]
        was_short = heartbeat.description is None
        # Inserting it anew keeps the least recently used description first, to be dropped.
        description = pool_cache.pop(digest, None) if was_short else heartbeat.description
        if description is not None:
            pool_cache[digest] = description
            if len(pool_cache) > _MAX_DESCRIPTIONS:
                del pool_cache[next(iter(pool_cache))]
        # While short heartbeats work, a roll call only renews them. Otherwise one is due soon.
        pause = _RENEW_SECONDS if was_short and description is not None else _MIN_PAUSE_SECONDS
        if not heartbeat.leaving and now - self._roll_call_times.get(pool, -math.inf) >= pause:
            self._roll_call_times[pool] = now
            self._effects.append(
                PollWorkers(pool, heartbeat_request_message(pool, now, (*pool_cache,)))
            )
        if description is None:
            return None
        return heartbeat.model_copy(update={"description": description}) if was_short else heartbeat

    def relay_store_report(self, pool: str, has_store: bool, now: float) -> None:
        """Tell a pool whether one of its workers has the store; they cannot tell each other."""
        if now - self._relay_times.get((pool, has_store), -math.inf) >= _RELAY_SECONDS:
            self._relay_times[pool, has_store] = now
            message = heartbeat_request_message(pool, now, (*self._known[pool],), has_store)
            self._effects.append(PollWorkers(pool, message))
