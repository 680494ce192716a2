"""The farm from Python: ``from tinymlaas import Client``."""

from tinymlaas.client.client import Client, Job
from tinymlaas.client.errors import (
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
from tinymlaas.client.orders import Wish
from tinymlaas.contract.job_status import FetchedModule, JobStatus

__all__ = [
    "Client",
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
    "Wish",
]
