"""Stores each tenant's usage, and how far its job history is complete, in numbered versions.

A version is never changed: a writer adds the next number, and only one writer can get it.
"""

from __future__ import annotations

from itertools import islice

from pydantic import AwareDatetime, ValidationError

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.job.queue_messages import EndLine
from tinymlaas.contract.job.usage import Amounts, MonthlyLimits
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.damage import report_unusable
from tinymlaas.storage.port import ObjectDamaged, PagedStore

_MAX_VERSIONS_READ = 8  # a busy tenant has thousands, and all may be unreadable


class UsageLedger(Model):
    """One version of a tenant's monthly usage and limits.

    All job records written before `whole_until` are counted. `batch` identifies the jobs that were
    counted last, so that a repeated write counts them once. Their `lines` go into the history only
    after this version is stored, so whoever stores the next version adds any that are missing.
    """

    number: int = 0
    months: dict[str, Amounts] = {}
    limits: MonthlyLimits = MonthlyLimits()
    whole_until: AwareDatetime | None = None
    batch: str = ""
    lines: tuple[EndLine, ...] = omittable(())


def read_ledger(store: PagedStore, tenant: str) -> UsageLedger:
    """Return the latest version of a tenant's usage record, or an empty one numbered 0.

    An unreadable version is reported, and the one before it stands in, so only its own jobs go
    uncounted. If there is none, the usage starts again at zero.

    Raises:
        StoreError: the store cannot be read.
    """
    # The keys count down (see `keys.usage_ledger_key`), so a listing begins with the latest.
    latest_first = store.list_after(keys.ledgers_prefix(tenant), "")
    latest_number = 0  # also of an unreadable version, since the next writer must go beyond it
    for version in islice(latest_first, _MAX_VERSIONS_READ):
        latest_number = max(latest_number, keys.ledger_number(version.key))
        try:
            ledger = parse_stored(store.get(version.key), UsageLedger)
        except ValidationError:
            report_unusable(ObjectDamaged(f"{version.key.path} is not a readable record of usage"))
        else:
            return ledger.model_copy(update={"number": latest_number})
    return UsageLedger(number=latest_number)
