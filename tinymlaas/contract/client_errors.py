"""Errors that the client's methods raise."""

from __future__ import annotations

from tinymlaas.contract.errors import Failure, Rejection, RetryableFailure
from tinymlaas.contract.errors import FarmBusy as FarmBusy  # noqa: PLC0414 - exported


class UnknownJob(Rejection):
    """Neither the store nor the scheduler knows the job."""


class Refused(Rejection):
    """The scheduler rejected a compile request without creating a job; the reasons say why."""


class NoModule(Rejection):
    """The job has no compiled module to fetch, because it has failed or has not finished."""


class NoScheduler(RetryableFailure):
    """No scheduler of the farm answers. Requests that were sent stay queued for one."""


class FarmUnavailable(RetryableFailure):
    """A farm's HTTP API cannot be reached, or is too busy."""


class NotFinished(RetryableFailure):
    """The job has not finished within the timeout, and keeps running."""


class JobLost(Failure):
    """A job's record in the store is damaged and cannot be parsed."""


class UnknownDevice(Rejection):
    """The tenant has no device of this name."""


class UnknownRollout(Rejection):
    """The tenant has no rollout with this id."""
