"""Gets back from the broker the files of requests that were dropped from memory.

A file inside a request stays in memory until it is stored. If the store keeps failing too many,
they would leave no room for other requests, so further ones are dropped. Their requests are still
unacknowledged, and the broker delivers them again when they are returned to it.
"""

from __future__ import annotations

from tinymlaas.scheduler.effects import Effect, JobKey, Requeue
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.ports import Clock
from tinymlaas.scheduler.rules.plan import Phase

_MIN_PAUSE_SECONDS = 5.0
_MAX_PAUSE_SECONDS = 1800.0  # so the broker's limit of deliveries lasts for twenty days


class DroppedFiles:
    """The jobs that need their request again before their files can be stored."""

    def __init__(self, jobs: dict[JobKey, FarmJob], effects: list[Effect], clock: Clock) -> None:
        """Start with no job. New `effects` are appended to the list."""
        self._jobs = jobs
        self._effects = effects
        self._clock = clock
        # When each job's request is to be returned to the broker, by the scheduler's clock.
        self._due_times: dict[JobKey, float] = {}
        self._requested: set[JobKey] = set()  # their requests are on the way

    def __contains__(self, key: JobKey) -> bool:
        return (key in self._due_times or key in self._requested) and self._needs_files(key)

    def add(self, key: JobKey) -> None:
        """Note that a job's files were dropped. Its pause is its age, and so doubles each time."""
        if self._needs_files(key):
            now = self._clock.seconds()
            age = now - self._jobs[key].times.received_at
            self._due_times[key] = now + min(max(age, _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)

    def discard(self, key: JobKey) -> None:
        """Forget a job, as its files are here again."""
        self._due_times.pop(key, None)
        self._requested.discard(key)

    def tick(self) -> None:
        """Have the requests delivered again whose pause is over."""
        now = self._clock.seconds()
        self._requested = set(filter(self._needs_files, self._requested))
        for key in [key for key, due_time in self._due_times.items() if due_time <= now]:
            self._request(key)

    def request_all(self) -> None:
        """Have all requests delivered again, as there is room for their files."""
        for key in list(self._due_times):
            self._request(key)

    def _request(self, key: JobKey) -> None:
        """Return a job's messages to the broker, which delivers them again with their files."""
        del self._due_times[key]
        if self._needs_files(key):
            self._requested.add(key)
            job = self._jobs[key]
            self._effects.extend(map(Requeue, job.request.tokens))
            job.request.tokens = ()

    def _needs_files(self, key: JobKey) -> bool:
        return key in self._jobs and self._jobs[key].phase is Phase.STORING_FILES
