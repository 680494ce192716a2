"""Defines what a tenant has used of a farm, and the limits on that."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import SECONDS, SIZE, Model
from tinymlaas.contract.job.order import TenantName


class Amounts(Model):
    """A tenant's use of a farm: finished jobs, workers' seconds, and bytes of files and modules.

    Jobs that share a build share its seconds; a stored result takes none.
    """

    jobs: int = 0
    build_seconds: float = 0.0
    bytes: int = 0

    def __add__(self, other: Amounts) -> Amounts:
        return Amounts(
            jobs=self.jobs + other.jobs,
            build_seconds=round(self.build_seconds + other.build_seconds, 3),
            bytes=self.bytes + other.bytes,
        )


class MonthlyLimits(Model):
    """A tenant's monthly quota, after which its jobs are rejected; None means no limit."""

    jobs: Annotated[int, Field(ge=0)] | None = None
    build_seconds: Annotated[float, Field(ge=0, allow_inf_nan=False), SECONDS] | None = None
    bytes: Annotated[int, Field(ge=0), SIZE] | None = None


class Usage(Model):
    """The output of ``usage --json``: a tenant's use of the farm in each month, and its limits.

    Months are in UTC, named such as ``2026-01``, the latest first.
    """

    tenant: TenantName
    months: dict[str, Amounts] = {}
    limits: MonthlyLimits = MonthlyLimits()


def month_of(time: datetime) -> str:
    """Return the name of the month that `time` is in."""
    return f"{time.astimezone(UTC):%Y-%m}"


def next_month(time: datetime) -> datetime:
    """Return when the month after that of `time` begins."""
    time = time.astimezone(UTC)
    return datetime(time.year + time.month // 12, time.month % 12 + 1, 1, tzinfo=UTC)
