"""Serves devices whose reports a gateway relays, by any transport.

The HTTP API leaves each report in the store, and answers from the device's entry in the list of
devices. So the server takes reports from the store, and updates a device by writing an order into
that entry (docs/design/fleets-and-rollouts.md#one-report-serves-any-transport).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Container, Iterator
from dataclasses import dataclass

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.fleets.device_report import TESTING, Action, ReportAnswer, decode_report
from tinymlaas.devices import facts
from tinymlaas.devices.packages import Package
from tinymlaas.devices.registry import Registry
from tinymlaas.devices.update import (
    MAX_REFUSALS,
    OLDER_VERSION,
    Failed,
    Update,
    count_refusal,
)
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectNotFound

_REPORTS_A_TURN = 500
_MAX_KEPT_REPORTS = 1000
_LOOK_SECONDS = 1.0


class ReportInbox:
    """Applies stored reports. Each stays in the store until the list of devices has its number."""

    def __init__(self, store: FleetStore, registry: Registry) -> None:
        """Take reports from `store`, for the devices of `registry`."""
        self._store = store
        self._registry = registry
        self._applied: dict[Key, str] = {}  # with the names of their devices
        self._last_read: Key | None = None  # the report after which the next turn begins

    @property
    def is_full(self) -> bool:
        """Whether so many reports wait for the list of devices that it should be written now."""
        return len(self._applied) > _MAX_KEPT_REPORTS

    @property
    def has_work(self) -> bool:
        """Whether reports are still to be deleted, behind which further ones may be waiting."""
        return bool(self._applied)

    async def take_reports(self, unlisted: Container[str]) -> None:
        """Apply new reports, and delete those whose device is not `unlisted`. Raises StoreError."""
        changed = self._registry.changed
        finished_keys = [
            key for key, name in self._applied.items() if not (name in unlisted or name in changed)
        ]
        new = await asyncio.to_thread(self._delete_and_read, finished_keys)
        for key in finished_keys:
            del self._applied[key]
        for key, data in new:
            # An invalid report keeps the empty name, so it is deleted in the next turn.
            self._applied[key] = ""
            with contextlib.suppress(VerificationError):
                report = decode_report(data)
                if (device := self._registry.accept_report(report)) is not None:
                    facts.record_relayed(self._registry, device, report)
                    self._applied[key] = report.name

    def _delete_and_read(self, finished_keys: list[Key]) -> list[tuple[Key, bytes]]:
        self._store.delete_reports(finished_keys)
        # In rotation, or devices that report often would keep those behind them waiting for ever.
        new = [key for key in self._store.report_keys(self._last_read) if key not in self._applied]
        reports = []
        for key in new[:_REPORTS_A_TURN]:
            self._last_read = key
            with contextlib.suppress(ObjectNotFound):  # a later report has replaced it
                reports.append((key, self._store.read_report(key)))
        return reports


@dataclass
class RelayedUpdate(Update):
    """Installs a module on a relayed device, or rolls it back, by the answers to its reports.

    `check_wanted` raises an exception once the device must no longer be sent the module.
    """

    check_wanted: Callable[[], None] = lambda: None

    def stall_reason(self) -> str:
        """Return what the update is waiting for."""
        report = self.device.report
        if report is not None and report.state.phase == TESTING:
            return "it has not tested the module yet, which it does at its next inference"
        return "its update goes on with its next report, and its gateway's answer to that"

    async def check_reachable(self) -> bool:
        """Return whether the device has reported within its lifetime."""
        if self.device.online:
            self.progress()
        return self.device.online

    async def read_running_version(self) -> None:
        """Do nothing: the device cannot be asked, and its last report is known."""

    async def install(
        self,
        package_for: Callable[[int | None], Awaitable[Package]],
        sent: Callable[[Package], None],
        *,
        activated: bool = False,
    ) -> None:
        """Return when the device runs the module, perhaps on trial. Raises Failed."""
        device = self.device
        package = await package_for(None)
        order = ReportAnswer(
            device=device.facts.name,
            action=Action.FETCH,
            version=self.version,
            image=package.digest.hex(),
            bytes=len(package.data),
            changing=self.change_interface,
        )
        last = device.report
        refusals = 0
        received_bytes = -1
        last_attempt = last and last.attempts  # a result stays until the next attempt
        with self._ordering(order):
            while not self._runs_new():
                self._check_faults()
                self.check_wanted()
                if not device.facts.accepts(self.version):
                    raise self._refusal_error(OLDER_VERSION)
                await device.wait_for_registration(_LOOK_SECONDS)
                if (report := device.report) is last or report is None or self._runs_new():
                    continue
                # It was told to fetch the module, and may run it before it reports again.
                if report.received > received_bytes:
                    self.activating()
                last = report
                received_bytes = max(received_bytes, report.received)
                if (
                    # A result that is a refusal counts once for each attempt, with its weight.
                    weight := count_refusal(report.state.result)
                ) and report.attempts != last_attempt:
                    last_attempt = report.attempts
                    refusals = refusals + weight
                if refusals >= MAX_REFUSALS:
                    self._check_faults()
                    raise self._refusal_error(report.state.result)
        sent(package)

    async def roll_back(self, former: int) -> None:
        """Roll the device back to its former module. Raises Failed."""
        device = self.device
        order = ReportAnswer(device=device.facts.name, action=Action.BACK, version=self.version)
        with self._ordering(order):
            while self._runs_new():
                state = device.report and device.report.state
                if not former:
                    raise Failed("it had no module before, and keeps this one")
                if state and not (state.has_former or self._is_linked(former)):
                    raise Failed("it keeps no previous module: roll out the previous model again")
                if state and state.fault and state.fault_version == former:
                    raise Failed("its previous module failed its self-test")
                await device.wait_for_registration()

    @contextlib.contextmanager
    def _ordering(self, order: ReportAnswer) -> Iterator[None]:
        registry = self.server.registry
        registry.set_order(self.device, order)
        try:
            yield
        finally:
            if self.device.order is order:  # a cancelled task ends after the next has begun
                registry.set_order(self.device, None)
