"""Stores each tenant's usage, and how far its job history is complete, in numbered versions."""

from __future__ import annotations

from pydantic import AwareDatetime, ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.job.usage import Amounts, MonthlyLimits
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.port import PagedStore


class UsageLedger(Model):
    """One version of a tenant's monthly usage and limits.

    All job records written before `whole_until` are in the history and counted. `batch` identifies
    the jobs that were counted last, so that a repeated write counts them once.
    """

    number: int = 0
    months: dict[str, Amounts] = {}
    limits: MonthlyLimits = MonthlyLimits()
    whole_until: AwareDatetime | None = None
    batch: str = ""


def read_ledger(store: PagedStore, tenant: str) -> UsageLedger:
    """Return the latest version of a tenant's usage record, or an empty one numbered 0.

    Raises:
        StoreError: the store cannot be read.
    """
    latest = next(store.list_after(keys.ledgers_prefix(tenant), ""), None)
    if latest is None:
        return UsageLedger()
    try:
        return parse_stored(store.get(latest.key), UsageLedger)
    except ValidationError:
        return UsageLedger(number=keys.ledger_number(latest.key))
