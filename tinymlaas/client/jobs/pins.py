"""`Pins` manages a tenant's pins. A pin keeps `store gc` from deleting a module."""

from __future__ import annotations

import re
from collections.abc import Callable

from pydantic import ValidationError

from tinymlaas.client.jobs.access import Farm
from tinymlaas.client.jobs.module_download import module_digest
from tinymlaas.contract.client_errors import NoModule, UnknownJob
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.job.pins import Pin, PinList, PinRequest
from tinymlaas.contract.wire import format_error
from tinymlaas.storage import keys
from tinymlaas.storage.pins import PinStore


class Pins:
    """A tenant's pins: `Client.pins`. Every method may raise StoreError."""

    def __init__(self, farm: Farm, status: Callable[[str], JobStatus]) -> None:
        """Use the store of `farm`, and look jobs up with `status`."""
        self._farm = farm
        self._status = status
        self._store = PinStore(farm.store, farm.tenant)

    def add(self, target: str, note: str = "") -> Pin:
        """Pin the module of the job with the id `target`, or the module with that SHA-256.

        A job's record is kept too, so that `fetch` goes on working. A pin that exists is returned
        as it is.

        Raises:
            UsageError: an argument is malformed, or the tenant has too many pins.
            UnknownJob: the tenant has no such job or module.
            NoModule: the job has no module, or the store no longer has it.
        """
        check_request(target, note)
        is_digest = re.fullmatch("[0-9a-f]{64}", target.lower()) is not None
        if is_digest and self._has_module(target.lower()):
            return self._store.add(target.lower(), None, note)
        try:
            digest = module_digest(self._status(target))
        except UnknownJob:
            if is_digest:
                raise UnknownJob(
                    f"the store has no module {target[:16]}… of yours: compile it again, or name "
                    "the farm that made it"
                ) from None
            raise
        if not self._has_module(digest):
            raise NoModule(
                f"the module of job {target} is no longer in the store: submit it with a new id"
            )
        return self._store.add(digest, target, note)

    def list(self) -> PinList:
        """Return the pins, the oldest first."""
        return PinList(pins=self._store.all())

    def remove(self, target: str) -> PinList:
        """Remove and return the pin of the job `target`, or those whose digest begins with it.

        Raises:
            UsageError: no pin matches, or those of several modules do.
        """
        return PinList(pins=self._store.remove(target))

    def _has_module(self, digest: str) -> bool:
        return self._farm.has(keys.tenant_copy(self._farm.tenant, keys.module_archive(digest)))


def check_request(target: str, note: str = "") -> PinRequest:
    """Return the request to pin `target`. Raises UsageError if an argument is malformed."""
    try:
        return PinRequest(target=target, note=note)
    except ValidationError as error:
        raise UsageError(format_error(error)) from None
