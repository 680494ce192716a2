"""The Python client of a compile farm: ``from tinymlaas import Client``."""

from tinymlaas.client.client import Client
from tinymlaas.client.job_client import Job
from tinymlaas.contract.client_errors import (
    FarmBusy,
    FarmUnavailable,
    JobLost,
    NoModule,
    NoScheduler,
    NotFinished,
    Refused,
    UnknownDevice,
    UnknownJob,
    UnknownRollout,
)
from tinymlaas.contract.job.job_status import FetchedModule, JobStatus

__all__ = [
    "Client",
    "FarmBusy",
    "FarmUnavailable",
    "FetchedModule",
    "Job",
    "JobLost",
    "JobStatus",
    "NoModule",
    "NoScheduler",
    "NotFinished",
    "Refused",
    "UnknownDevice",
    "UnknownJob",
    "UnknownRollout",
]
