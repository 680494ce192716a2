"""Finds the jobs that wait for a service that is away, so that an outage only delays them.

Such a job says what it waits for, and its time budget stands still. Only its deadline goes on.
"""

from __future__ import annotations

from tinymlaas.scheduler.builds import Builds
from tinymlaas.scheduler.jobs import Job, Phase
from tinymlaas.scheduler.ports import Away
from tinymlaas.scheduler.state import SharedState

_WITH_WORKERS = frozenset({Phase.PREPARING, Phase.HELD, Phase.BUILDING})


class Outages:
    """Keeps `Job.held_up` of all jobs up to date."""

    def __init__(self, shared: SharedState, builds: Builds) -> None:
        """Start with no outage."""
        self._shared = shared
        self._builds = builds
        self._any = False
        self._at = shared.clock.seconds()

    def tick(self, away: Away) -> None:
        """Look at all jobs if there is an outage, or was one at the last call."""
        shared, now = self._shared, self._shared.clock.seconds()
        seconds, self._at = now - self._at, now
        if own := bool(away.store or away.broker):
            shared.pools.wait_anew()  # a missing pool had no way to make itself known
        before, self._any = self._any, own or shared.actions.any_waits()
        for job in shared.jobs.values() if before or self._any else ():
            service = self._awaited(job, away)
            if service is not None:
                self._builds.postpone(job, seconds)
            if service != job.held_up:
                job.held_up = service
                if job.step is not Phase.WAITING and not job.saved:  # those may be 50,000
                    shared.status.changed(job)

    def _awaited(self, job: Job, away: Away) -> str | None:
        if job.step not in _WITH_WORKERS or job.plan is None:
            return away.store or away.broker
        words = map(self._shared.actions.awaited, sorted(job.plan.wants))
        return away.broker or next(filter(None, words), None)
