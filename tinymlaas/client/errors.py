"""Errors that the client's methods raise."""

from __future__ import annotations

from tinymlaas.contract.errors import Failure, Rejection, RetryableFailure
from tinymlaas.contract.errors import FarmBusy as FarmBusy  # noqa: PLC0414 - exported


class UnknownJob(Rejection):
    """Neither the store nor the scheduler knows the job."""


class Refused(Rejection):
    """The scheduler did not take the request as a job; the reasons say why."""


class NoModule(Rejection):
    """The job has ended, or not yet, and there is no module to fetch."""


class NoScheduler(RetryableFailure):
    """No scheduler answers. What was sent waits for one."""


class FarmUnavailable(RetryableFailure):
    """A farm's HTTP API cannot be reached, or is too busy."""


class NotFinished(RetryableFailure):
    """The job has not ended within the time given; it goes on."""


class JobLost(Failure):
    """A record in the store cannot be read as one."""


class UnknownDevice(Rejection):
    """The tenant has no device of this name."""


class UnknownRollout(Rejection):
    """The tenant has no rollout with this id."""
