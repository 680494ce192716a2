"""Checks at start-up, and then regularly, that the store, keys and signer can be used.

The results go to the log, the metrics and ``/readyz``. They stop no job: a job finds out by its own
requests, so a check that is stricter than the job cannot halt a farm that works.
A "fault" is a problem with a known cause, such as a missing right or a full store. An "outage" only
means that a service does not answer.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial

from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.job.faults import Fault, find_causing_fault
from tinymlaas.storage.keys import Key
from tinymlaas.storage.rights import Rights
from tinymlaas.storage.s3 import S3Store
from tinymlaas.storage.s3_probe import AccessProbe, write_probe
from tinymlaas.system.observability.logs import get_logger

# The interval of the store's checks. It is long, as stores charge for each request. The alert waits
# another two minutes, so a fault is still reported within five.
_STORE_SECONDS = 120.0
# The size of the object that tests for free space. It is small, as a versioned bucket keeps each.
_ROOM_BYTES = 1024
_RECHECK_SECONDS = 10.0  # at most, between two checks while there is a fault
# A farm whose role lacks these folders, as those of earlier versions do, still finishes jobs.
_OPTIONAL_FOLDERS = (".probe/", "races/", "fleets/", "webhooks/")
_log = get_logger(__name__)


def list_job_folders(rights: Rights) -> list[str]:
    """Return the folders that a role must be able to write, or its jobs wait."""
    folders = (pattern.removesuffix("*") for pattern in rights.write)
    return [folder for folder in folders if folder not in _OPTIONAL_FOLDERS]


def check_store_writable(store: S3Store, rights: Rights, key: Key, size: int) -> None:
    """Check that `size` bytes can be written in the folder of `rights` that `key` is in.

    Raises:
        StoreError: they cannot.
    """
    for folder in filter(
        key.path.startswith, (pattern.removesuffix("*") for pattern in rights.write)
    ):
        write_probe(store.client, store.bucket, store.prefix, folder, size)
        # Leave the probe empty, since `AccessProbe` downloads it regularly.
        write_probe(store.client, store.bucket, store.prefix, folder, 0)


class SelfChecks:
    """Runs each check in a thread of its own, so that one that hangs delays no other."""

    def __init__(self) -> None:
        """Start with no check."""
        self._faults: dict[str, Fault] = {}

    def add(self, name: str, check: Callable[[], object], seconds: float) -> None:
        """Call `check` now and then every `seconds`. It raises `StoreFault` if it finds a fault."""

        def repeat() -> None:
            while True:
                self._run(name, check)
                time.sleep(min(seconds, _RECHECK_SECONDS) if name in self._faults else seconds)

        threading.Thread(target=repeat, name=f"check-{name}", daemon=True).start()

    def add_store_access_check(self, store: S3Store, rights: Rights) -> None:
        """Check regularly that the S3 folders which jobs need can be read and written."""
        probe = AccessProbe(store.client, store.bucket, store.prefix, list_job_folders(rights))
        self.add("store", probe.check, _STORE_SECONDS)

    def add_store_space_check(self, store: S3Store) -> None:
        """Check regularly that the store is not full: a client that cannot upload sends no job."""
        check = partial(
            write_probe, store.client, store.bucket, store.prefix, ".probe/", _ROOM_BYTES
        )
        self.add("room", check, _STORE_SECONDS)

    def faults(self) -> list[Fault]:
        """Return the faults found by the latest self-checks. Any thread may call this."""
        return list(self._faults.values())

    def _run(self, name: str, check: Callable[[], object]) -> None:
        try:
            check()
        except TinymlaasError as error:
            fault = find_causing_fault(error)
            if fault is None:  # an outage, which tells nothing about a fault
                return
            if fault != self._faults.get(name):
                _log.error("a check has failed", cause=fault.cause.value, reasons=error.reasons)
            self._faults[name] = fault
        except Exception:
            _log.exception("internal error in a check", check=name)
        else:
            if (mended := self._faults.pop(name, None)) is not None:
                _log.info("a check passes again", cause=mended.cause.value)
