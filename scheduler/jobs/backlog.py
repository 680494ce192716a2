"""Recognises the requests that already waited in RabbitMQ when this scheduler became active.

They are read in order of arrival, which can take minutes. A tenant whose requests come last would
look idle meanwhile, so the fair queues let it catch up.
"""

from __future__ import annotations

from datetime import datetime

from tinymlaas.scheduler.jobs.job import FarmJob


class Backlog:
    """The requests that were sent before this scheduler became active."""

    def __init__(self, activated: datetime) -> None:
        """Start with no request read. `activated` is when this scheduler became active."""
        self._activated = activated.timestamp()
        self._has_ended = False

    def includes(self, job: FarmJob) -> bool:
        """Return whether the request of `job` is in the backlog. Call this in order of arrival.

        A request's time comes from its client, which could gain a share by a wrong one. So times
        count only until the first request that is new, or has no time.
        """
        if job.redelivered:
            return True
        if job.sent is None or job.sent >= self._activated:
            self._has_ended = True
        return not self._has_ended
