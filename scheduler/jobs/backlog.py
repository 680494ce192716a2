"""Recognises the requests that already waited in RabbitMQ when this scheduler became active.

They are read in order of arrival, which can take minutes. A tenant whose requests come last would
look idle meanwhile, so the fair queues let it catch up.
"""

from __future__ import annotations

import math

from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.ports import Clock

_MAX_PAUSE_SECONDS = 5.0  # between two requests of the backlog; after that it counts as read


class TakeoverBacklog:
    """The requests that were sent before this scheduler became active."""

    def __init__(self, clock: Clock) -> None:
        """Start at the moment when this scheduler becomes active."""
        # Wall-clock time, to compare with a job's `sent_at`, which is by the client's clock.
        self._activated = clock.utc().timestamp()
        # This is by the scheduler's monotonic clock, as a job's `received_at` is.
        self._trust_times_until = clock.seconds() + _MAX_PAUSE_SECONDS

    def includes(self, job: FarmJob) -> bool:
        """Return whether the request of `job` is in the backlog. Call this in order of arrival.

        A request's time comes from its client, which could gain a share by a wrong one. So times
        are ignored after the first new request, and after a pause.
        """
        is_trusted = job.times.received_at <= self._trust_times_until
        is_old = job.request.sent_at is not None and job.request.sent_at < self._activated
        is_included = job.request.redelivered or (is_old and is_trusted)
        if is_included and is_trusted:
            self._trust_times_until = job.times.received_at + _MAX_PAUSE_SECONDS
        elif job.request.sent_at is not None:
            self._trust_times_until = -math.inf
        return is_included
