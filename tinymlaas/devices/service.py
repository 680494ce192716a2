"""Runs the device server's loop: reads orders from the store, updates devices, writes the status.

A decision is stored before it is carried out, so the process may be killed at any moment.

A *turn* is one iteration of the loop. An *order* is a rollout's plan with its images. The server
*lists* a device by writing its status into the stored list of devices, whose date is also the
server's heartbeat. A *standby* is a second server that waits for that heartbeat to stop.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
import socket
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from tinymlaas.contract.errors import Failure, StoreError
from tinymlaas.contract.fleets.devices import (
    ABSENT_SECONDS,
    HEARTBEAT_SECONDS,
    KEPT_SECONDS,
    DeviceFacts,
    DeviceList,
)
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import (
    DeviceProgress,
    RolloutDetail,
    RolloutState,
    RolloutStatus,
    RolloutSummary,
    Step,
)
from tinymlaas.devices import facts, field
from tinymlaas.devices.directory import RegistrationEndpoints
from tinymlaas.devices.dtls import SecurePort
from tinymlaas.devices.firmware_update import FirmwareUpdate
from tinymlaas.devices.key_update import KeyUpdates
from tinymlaas.devices.lwm2m import NoAnswer, Server
from tinymlaas.devices.pace import Activity, Look, NoWakes, Pace, Wakes
from tinymlaas.devices.packages import Package, PackageCache
from tinymlaas.devices.refusals import RejectionLog
from tinymlaas.devices.registry import Device, Registry
from tinymlaas.devices.relay import RelayedUpdate, ReportInbox
from tinymlaas.devices.rollout import Rollout, advance_all
from tinymlaas.devices.rollout_cache import RolloutCache
from tinymlaas.devices.stalls import StallWatchdog
from tinymlaas.devices.transport import Port
from tinymlaas.devices.update import DeviceSideFailure, Failed, UntrustedImage, Update
from tinymlaas.storage.fleet_store import FleetStore, parse_number
from tinymlaas.storage.port import WAITING_FOR_ROOM, ObjectDamaged, ObjectNotFound, StoreFull
from tinymlaas.system.observability.logs import get_logger
from tinymlaas.system.observability.metrics import DeviceMetrics

_TURN_SECONDS = 0.25
_LONG_TURN_SECONDS = 2.0
_EXPIRY_SECONDS = _KEYS_WAIT_SECONDS = 1.0
_RETRY_SECONDS = 3.0
_ASK_SECONDS = 10.0  # between two questions of a standby to a server that is asleep
# Changes are spread over more pages in a large fleet, so there they are collected for longer.
_STATUS_DEVICES_A_SECOND = 5000
_LISTED_DEVICES_A_SECOND = 200
_SEEN_DEVICES_A_SECOND = 100
# For the metrics, the devices' counters are summed at most this often, for this many versions.
_FIELD_SECONDS = 2.0
_FIELD_VERSIONS = 5
# A device that a rollout watches is read four times in its soak time, or without one every 30 s.
_POLL_SECONDS = 30.0
_MAX_POLL_SECONDS = 300.0
_POLLS_A_SOAK = 4
_POLLS_AT_ONCE = 100
_log = get_logger(__name__)


@dataclass(frozen=True)
class ListenAddresses:
    """The hosts and UDP ports that the device server listens on, with DTLS and without.

    `public` is the DTLS address as devices see it, if a load balancer or a NAT is in between.
    """

    secure: tuple[str, int]
    plain: tuple[str, int] | None = None
    public: tuple[str, int] | None = None


class ServerSuperseded(Failure):
    """Another server has taken over the fleet."""


class _UpdatePostponed(Exception):
    """An update ends before its module is activated, though nothing has failed."""


class DeviceService:
    """One tenant's device server; create it in a running event loop.

    `announce` gets each change of a rollout, once it is stored. `problem` is why it is not ready.
    While the server `active_elsewhere` has the fleet, this one does not listen.
    """

    def __init__(
        self,
        store: FleetStore,
        metrics: DeviceMetrics,
        announce: Callable[[RolloutSummary], None],
        wakes: Wakes | None = None,
    ) -> None:
        """Assemble the device server's parts; no I/O happens until `run` is called."""
        self.registry = Registry(self._on_device_report, self._on_module_fault)
        self.server = Server(self.registry)
        self.problem = "starting"
        self.active_elsewhere = ""
        self.last_turn = time.monotonic()
        self._store = store
        self._metrics = metrics
        self._announce = announce
        self._id = ""
        self._wakes = wakes or NoWakes()
        self._pace = Pace(self._wakes)
        refusals = RejectionLog()
        self.server.context.serversite = RegistrationEndpoints(self.server, refusals)
        self._secure = SecurePort(
            metrics.count_bytes, metrics.count_handshake, refusals, self.registry.is_registered
        )
        self._secure.refresh_keys = self._refresh_keys
        self._packages = PackageCache(store)
        self._keys = KeyUpdates(store, self.server)
        self._reports = ReportInbox(store, self.registry)
        self._rollout_cache = RolloutCache(store, self.registry, metrics.count_finished_update)
        self._stale: set[str] = set()  # have reported while they were being read or updated
        # The devices whose changes are not yet in the stored list of devices.
        self._unlisted: set[str] = set()
        self._unserved: set[str] = set()  # a dormant rollout may have something for them
        # Tasks by device name: those that read its state, observe its battery, and update it.
        self._readers: dict[str, asyncio.Task[None]] = {}
        self._observers: dict[str, asyncio.Task[None]] = {}
        self._updates: dict[str, asyncio.Task[None]] = {}
        # The versions of the enrolment that was last applied, and of the list last written.
        self._enrolment = self._list_version = 0
        self._enrolling = asyncio.Lock()
        self._key_readers: dict[str, asyncio.Task[None]] = {}  # at most one task, under ""
        self._commands: dict[int, int] = {}  # each rollout's number of commands at the last poll
        # When each periodic task last ran, by the monotonic clock.
        self._expired = self._field_counted = self._keys_refreshed = -math.inf
        self._changes_listed = self._seen_listed = -math.inf

    async def run(self, addresses: ListenAddresses) -> None:
        """Serve until cancelled.

        Raises:
            UsageError: an address cannot be used.
            StoreError: the fleet cannot be read at the start.
            ServerSuperseded: another server has taken over the fleet.
        """
        try:
            await self._start(addresses)
            while True:
                self.last_turn = time.monotonic()
                try:
                    await self._run_loop_iteration()
                    self.problem = ""
                except StoreError as error:
                    if _describe_problem(error) != self.problem:
                        _log.warning(
                            "the store is unavailable; no update starts", reasons=error.reasons
                        )
                    self.problem = _describe_problem(error)
                    await asyncio.sleep(_RETRY_SECONDS)
                await asyncio.sleep(_loop_pause_seconds(len(self.registry.devices)))
        except asyncio.CancelledError:
            await self._announce_shutdown()
            raise
        finally:
            self._metrics.set_device_counts(0, 0)
            self._metrics.set_rollout_gauges(())
            self._metrics.set_field_reports(())
            for tasks in (self._readers, self._observers, self._updates, self._key_readers):
                for task in tasks.values():
                    task.cancel()
            if self.server.context.request_interfaces:
                await self.server.context.shutdown()

    async def _start(self, addresses: ListenAddresses) -> None:
        """Wait until no other server has the fleet, restore its state, and open the ports."""
        # Only one process can bind this port, so a restarted server may take over at once.
        self._id = "{} ({} port {})".format(socket.gethostname(), *addresses.secure)
        await self._wait_as_standby()
        before = await asyncio.to_thread(self._store.read_devices)
        with contextlib.suppress(StoreFull):
            await asyncio.to_thread(self._store.compact_enrolment, time.time() - KEPT_SECONDS)
        inbox = await asyncio.to_thread(self._store.read_inbox)
        await self._read_enrolment(inbox.enrolment)
        self.registry.latest_rollout = inbox.latest_rollout
        self._secure.public = addresses.public
        await self._secure.open(self.server.context, *addresses.secure)
        urls = [f"coaps://{self._secure.hostinfo}"]
        plain = None
        if addresses.plain is not None:
            plain = Port(self._metrics.count_bytes)
            if addresses.public and addresses.plain[0] == addresses.secure[0]:
                # The public plain port is taken to be the one below the DTLS port, as 5683 is.
                plain.public = addresses.public[0], addresses.public[1] - 1
            await plain.open(self.server.context, *addresses.plain)
            urls.append(f"coap://{plain.hostinfo}")
        self.registry.restore(before.devices, plain)
        self.server.downloads.begin_restart_grace_period()
        self._unlisted |= self.registry.changed
        await self._claim_fleet()
        _log.info("devices can register", urls=urls)

    async def _claim_fleet(self) -> None:
        """Store that this server has the fleet. In a full store, wait until there is room."""
        while True:
            try:
                await self._read_inbox_if_due()
                await self._write_device_list(self._unlisted)
                return
            except StoreFull as error:
                if _describe_problem(error) != self.problem:
                    _log.warning("the store is full; no update starts", reasons=error.reasons)
                self.problem = _describe_problem(error)
                self.last_turn = time.monotonic()
                await asyncio.sleep(_RETRY_SECONDS)

    async def _wait_as_standby(self) -> None:
        """Return once no other server keeps the list of devices up to date.

        An idle server gives the list a future date, so that it may stay silent for longer. Such a
        server is woken, and has to write the list anew.
        """
        written = 0.0
        changed = 0.0
        last_wake = -math.inf
        while True:
            self.last_turn = time.monotonic()
            header = await asyncio.to_thread(self._store.read_header)
            if header.written != written:
                written = header.written
                changed = time.monotonic()
            silent = max(time.time() - written, time.monotonic() - changed)
            if header.server in ("", self._id) or silent > ABSENT_SECONDS:
                self.active_elsewhere = ""
                return
            if (
                written > time.time() + _ASK_SECONDS
                and time.monotonic() - last_wake >= _ASK_SECONDS
            ):
                last_wake = time.monotonic()
                await asyncio.to_thread(self._wakes.wake_others)
            if header.server != self.active_elsewhere:
                _log.warning("standby: another server has this fleet", server=header.server)
            self.active_elsewhere = header.server
            await asyncio.sleep(_RETRY_SECONDS)

    async def _announce_shutdown(self) -> None:
        """Tell clients and a standby that nobody serves the fleet."""
        if self._list_version and not self.problem:
            with contextlib.suppress(StoreError, ServerSuperseded):
                await asyncio.to_thread(self._check_not_superseded)
                self._id = ""
                self._unlisted |= self.registry.changed
                await self._write_device_list(self._unlisted, self.registry.heard)

    async def _run_loop_iteration(self) -> None:
        """Read orders, advance the rollouts, store their status, and only then start updates."""
        await self._read_inbox_if_due()
        if time.monotonic() - self._expired >= _EXPIRY_SECONDS:
            self._expired = time.monotonic()
            self.registry.expire_registrations(time.time())
            self._update_device_metrics()
        while self.registry.changed:
            self._notify_rollouts_of_device(self.registry.changed.pop())
        unserved = self._unserved
        self._unserved = set()
        try:
            await self._rollout_cache.load_rollouts_for_devices(map(self.registry.status, unserved))
        except StoreError:
            self._unserved |= unserved
            raise
        while self.registry.changed:
            self._notify_rollouts_of_device(self.registry.changed.pop())
        rollouts = list(self._rollout_cache.loaded.values())
        forward = [rollout for rollout in rollouts if not rollout.going_back]
        advance_all(rollouts, time.time(), self._can_be_updated)
        self._metrics.count_failed_rollouts(sum(bool(rollout.going_back) for rollout in forward))
        updating_names = {name for rollout in rollouts for name in rollout.updating}
        for name in self._updates.keys() - updating_names:
            self._updates.pop(name).cancel()
        await self._save_status([rollout for rollout in rollouts if rollout.changed])
        for rollout in rollouts:
            for name in rollout.updating - self._updates.keys():
                _spawn(self._updates, name, self._update_device(rollout, name))
        self._poll_devices(rollouts)

    def _can_be_updated(self, name: str) -> bool:
        device = self.registry.devices[name]
        return device.awake or device.relayed  # the latter finds its order when it next reports

    def _notify_rollouts_of_device(self, name: str) -> None:
        """Pass a device's current status to every loaded rollout."""
        status = self.registry.status(name)
        now = time.time()
        self.registry.changed.discard(name)
        self._unlisted.add(name)
        self._unserved.add(name)
        for rollout in self._rollout_cache.loaded.values():
            rollout.on_device_status(status, now)

    def _update_device_metrics(self) -> None:
        devices = self.registry.devices.values()
        online = sum(device.online for device in devices)
        self._metrics.set_device_counts(online, len(devices) - online)
        pause = max(_FIELD_SECONDS, len(devices) / _SEEN_DEVICES_A_SECOND)
        if time.monotonic() - self._field_counted > pause:
            counters = (device.counters for device in devices if device.counters)
            self._metrics.set_field_reports(field.sum_by_version(counters, _FIELD_VERSIONS))
            self._field_counted = time.monotonic()

    def _poll_devices(self, rollouts: list[Rollout]) -> None:
        """Read the devices that reported while busy, and those that a rollout is watching."""
        devices = self.registry.devices
        now = time.monotonic()
        due = self._stale = {
            name for name in self._stale if name in devices and devices[name].stale
        }
        for rollout in rollouts:
            pause = min(rollout.order.soak / _POLLS_A_SOAK or _POLL_SECONDS, _MAX_POLL_SECONDS)
            watched = rollout.polled_devices & devices.keys()
            rollout.seen.update((name, devices[name].seen) for name in watched)
            due = due | {name for name in watched if now - devices[name].asked > pause}
        free = (devices[name] for name in due - self._updates.keys() - self._readers.keys())
        awake = (device for device in free if device.awake)
        for device in heapq.nsmallest(_POLLS_AT_ONCE, awake, key=lambda device: device.asked):
            _spawn(self._readers, device.facts.name, self._poll_device(device))

    def _schedule_device_read(self, device: Device) -> None:
        if not device.relayed:
            device.stale = True
            self._stale.add(device.facts.name)

    async def _poll_device(self, device: Device) -> None:
        last_contact = device.seen
        await self._refresh_device(device)
        # Without our object there was nothing to read, so ask for another sign of life.
        if device.seen == last_contact and not device.has(facts.MODULE):
            with contextlib.suppress(NoAnswer):
                await facts.read_object(self.server, device, facts.DEVICE)

    async def _read_inbox_if_due(self) -> None:
        devices = self.registry.devices.values()
        relayed = any(device.relayed for device in devices)
        activity = Activity(
            news=bool(self.registry.changed) or self._reports.has_work,
            working=not all(rollout.is_idle for rollout in self._rollout_cache.loaded.values()),
            connected=relayed or any(device.peer is not None for device in devices),
            relayed=relayed,
        )
        if (look := self._pace.next_look(activity)) is not None:
            await self._read_inbox(look)

    async def _read_inbox(self, look: Look) -> None:
        inbox = await asyncio.to_thread(self._store.read_inbox)
        new_orders = inbox.rollouts != self._commands
        await self._read_enrolment(inbox.enrolment)
        self.registry.latest_rollout = inbox.latest_rollout
        if look.reports and self.registry.has_keys:
            await self._reports.take_reports(self._unlisted)
        if new_orders or (self.registry.changed and self._pace.are_key_lists_stale):
            look = replace(look, keys=True)  # an update may begin, and its key may be revoked
        if look.keys:
            for device in await self._keys.read_key_lists():
                self._schedule_device_read(device)
        await self._rollout_cache.sync_with_store(inbox.rollouts)
        self._update_rollout_metrics()
        self._commands = inbox.rollouts
        self._pace.on_looked(look, new_orders=new_orders)

    async def _read_enrolment(self, version: int) -> None:
        async with self._enrolling:
            if version != self._enrolment:
                enrolment = await asyncio.to_thread(self._store.read_enrolment)
                self.registry.apply_enrolment(enrolment)
                self._secure.set_keys(self.registry.pre_shared_keys())
                self._enrolment = version

    def _refresh_keys(self) -> asyncio.Task[None] | None:
        """Return the task that a DTLS handshake waits for, if devices' keys may be out of date."""

        async def read() -> None:
            with contextlib.suppress(StoreError, TimeoutError):
                async with asyncio.timeout(_KEYS_WAIT_SECONDS):
                    current = self._store.enrolled.current_version_number
                    await self._read_enrolment(await asyncio.to_thread(current))

        is_due = time.monotonic() - self._keys_refreshed > _KEYS_WAIT_SECONDS
        if is_due and self._pace.is_inbox_stale and not self._key_readers:
            self._keys_refreshed = time.monotonic()
            _spawn(self._key_readers, "", read())
        return self._key_readers.get("")

    async def _save_status(self, changed: list[Rollout]) -> None:
        """Store the list of devices if that is due, and then the `changed` rollouts' statuses."""
        now = time.monotonic()
        devices = len(self.registry.devices)
        # A client that sees a rollout's end must also see the updated list of devices, and a new
        # server must not take a device's old entry for a return to its former firmware.
        urgent = any(rollout.order.firmware or not rollout.busy for rollout in changed)
        urgent |= self.registry.ordered or self._reports.is_full
        self.registry.ordered &= bool(self.registry.changed)  # those are listed in the next turn
        due = []
        pause = 0 if urgent else devices / _LISTED_DEVICES_A_SECOND
        if self._unlisted and now - self._changes_listed >= pause:
            due.append(self._unlisted)
        pause = max(HEARTBEAT_SECONDS, devices / _SEEN_DEVICES_A_SECOND)
        if self.registry.heard and now - self._seen_listed > pause:
            due.append(self.registry.heard)
            self._seen_listed = now
        listing = bool(due) or self._pace.is_heartbeat_due
        changes = [rollout.take_changes() for rollout in changed]
        statuses = [
            changed_rollout.status(names)
            for changed_rollout, names in zip(changed, changes, strict=True)
        ]
        try:
            if listing or changed:
                await asyncio.to_thread(self._check_not_superseded)
            if listing:
                await self._write_device_list(*due)
            for status, names in zip(statuses, changes, strict=True):
                before = self._rollout_cache.summaries.get(parse_number(status.rollout_id))
                if before is not None and before.detail is None:
                    self._announce(before)  # or an earlier version's end would pass for a new one
                await asyncio.to_thread(self._store.write_status, status, names)
                self._report_status(status)
        except StoreError:
            for rollout, names in zip(changed, changes, strict=True):
                rollout.restore_unsaved_changes(names)
            raise

    def _check_not_superseded(self) -> None:
        unexpected = self._store.listed.current_version_number() != self._list_version
        if unexpected and self._store.read_header().server != self._id:
            raise ServerSuperseded(
                "another device server has taken over. If you did not mean to start a second one, "
                "stop it"
            )

    async def _write_device_list(self, *due: set[str]) -> None:
        """Store that this server is alive, and the devices in the sets `due`, which it empties."""
        names = set[str]().union(*due)
        for due_names in due:
            due_names.clear()
        devices = tuple(map(self.registry.status, names & self.registry.devices.keys()))
        # Clients and other servers know no other sign of life than a recent date.
        lease = self._pace.lease_seconds if self._id else 0.0
        device_list = DeviceList(written=time.time() + lease, server=self._id, devices=devices)
        try:
            self._list_version = await asyncio.to_thread(
                self._store.write_devices, device_list, names
            )
        except BaseException:
            self._unlisted |= names
            raise
        self._pace.on_heartbeat_written(lease)
        if names:
            self._changes_listed = time.monotonic()

    def _report_status(self, status: RolloutStatus) -> None:
        number = parse_number(status.rollout_id)
        summary = status.summary()
        before = self._rollout_cache.summaries.get(number)
        self._rollout_cache.summaries[number] = summary
        self._update_rollout_metrics()
        if before is None or before.state is not summary.state:
            _log.info("rollout changed", rollout=summary.rollout_id, state=summary.state.value)
            if summary.state not in (RolloutState.RUNNING, RolloutState.DONE):
                self._unserved.update(self.registry.devices)  # it gives them up to older ones
        if before is None or _published_fields(before) != _published_fields(summary):
            self._announce(summary)

    def _update_rollout_metrics(self) -> None:
        summaries = self._rollout_cache.summaries
        self._metrics.set_rollout_gauges(
            [summaries[number] for number in sorted(summaries)], len(self._rollout_cache.loaded)
        )

    def _on_module_fault(self, device_facts: DeviceFacts) -> None:
        fault = device_facts.module_fault.value
        version = device_facts.fault_version
        _log.warning(
            "a device stopped using a module",
            device=device_facts.name,
            fault=fault,
            version=version,
        )
        self._metrics.count_module_fault(device_facts.module_fault)

    def _on_device_report(self, device: Device) -> None:
        name = device.facts.name
        if not device.known or (name not in self._updates and name not in self._readers):
            _spawn(self._readers, name, self._refresh_device(device))
        else:
            self._stale.add(name)

    async def _refresh_device(self, device: Device) -> None:
        if await facts.refresh_state(self.server, device) and device.facts.battery is not None:
            _spawn(self._observers, device.facts.name, facts.observe_battery(self.server, device))
        if device.online:
            await self._keys.send_missing_lists(device)

    async def _update_device(self, rollout: Rollout, name: str) -> None:
        """Run one device's update or rollback, and tell the rollout how it has ended."""
        device = self.registry.devices.get(name)
        progress = rollout.progress[name]
        if device is None or not (device.peer or device.relayed or progress.answered):
            return rollout.postpone_update(name, time.time())
        if device.peer is None and device.registration is not None and not device.relayed:
            # Its session ended with the previous server; it notices that at its next contact.
            rollout.on_update_progress(name, time.time() + device.registration.lifetime)
        order = rollout.order
        stall = StallWatchdog(
            order.rollout_id, name, order.timeout, partial(rollout.note_stall, name)
        )
        try:
            await self._install_or_roll_back(rollout, device, progress, stall)
            fault = None
        except _UpdatePostponed:
            return rollout.postpone_update(name, time.time())
        except (Failed, ObjectNotFound, ObjectDamaged) as error:
            fault = error
            _log.warning(
                "device failed", rollout=rollout.order.rollout_id, device=name, reason=str(error)
            )
        except StoreError:
            await asyncio.sleep(_RETRY_SECONDS)
            return rollout.postpone_update(name, time.time())
        finally:
            stall.end()
            if self._keys.next_list_for(device):  # a key list was held back during the update
                self._schedule_device_read(device)
        self._notify_rollouts_of_device(name)
        is_local_fault = isinstance(fault, DeviceSideFailure | StoreError)
        return rollout.on_update_ended(
            name, time.time(), str(fault or ""), is_device_fault=is_local_fault
        )

    async def _install_or_roll_back(
        self, rollout: Rollout, device: Device, progress: DeviceProgress, stall: StallWatchdog
    ) -> None:
        """Carry out the step in `progress` on one device, and return when it has succeeded.

        Raises Failed, or `_UpdatePostponed` if the device cannot or must not be updated now.
        """
        order = rollout.order
        name = device.facts.name

        def on_progress(activated: bool = False) -> None:
            returning = progress.step is Step.RETURNING and name in rollout.progress
            if not (returning or rollout.may_continue_update(name, activation=activated)):
                raise _UpdatePostponed
            silence = device.registration.lifetime if device.registration and device.relayed else 0
            rollout.on_update_progress(name, time.time() + silence, activated=activated)
            stall.on_progress()

        def check_wanted() -> None:
            if not rollout.may_continue_update(name, activation=True):
                raise _UpdatePostponed

        def on_sent(package: Package) -> None:
            self._metrics.count_delivered_bytes(len(package.data), delta=package.needs_base_image)

        changing = order.change_interface or order.change_scales
        # A device that was offline has no registration to tell its transport by.
        is_relayed = device.relayed or (device.registration is None and device.last_report)
        make_update: Callable[..., Update] = FirmwareUpdate if order.firmware else Update
        if is_relayed and order.images:
            make_update = partial(RelayedUpdate, check_wanted=check_wanted)
        update = make_update(
            server=self.server,
            device=device,
            version=order.version,
            progress=on_progress,
            activating=lambda: on_progress(True),
            change_interface=changing,
        )
        update.transfer.inherited = progress.answered
        update.transfer.pushed = progress.pushed
        update.transfer.note = partial(rollout.record_push_position, name)
        stall.begin(update.stall_reason)
        if progress.answered:  # it had answered the previous server
            await update.read_running_version()
        elif not await update.check_reachable():
            raise _UpdatePostponed
        self._notify_rollouts_of_device(name)  # with the last counters of its former module
        if progress.step is Step.RETURNING:
            return await update.roll_back(progress.former or 0)
        if order.is_run_by(device.facts):
            return None
        if not progress.activated and order.obstacle_for(self.registry.status(name)):
            raise _UpdatePostponed
        if isinstance(update, FirmwareUpdate):
            package = await self._packages.get(min(order.digests))
            former = progress.former_firmware
            return await update.replace(package, former, on_sent, activated=progress.activated)
        for image in await self._images_for(order, device):
            package_for = partial(self._pick_package, image, device)
            with contextlib.suppress(UntrustedImage):
                return await update.install(package_for, on_sent, activated=progress.activated)
        raise UntrustedImage

    async def _images_for(self, order: RolloutOrder, device: Device) -> list[RolloutImage]:
        """Return the images to offer in turn: one for each signing key that the device may trust.

        A device that does not report its keys is offered each, and safely rejects an untrusted one
        at its header. Raises DeviceSideFailure if no image fits, or all signing keys are revoked.
        """
        usable = [
            image for image in order.images_for(device.facts) if image.may_verify_on(device.facts)
        ]
        if not usable:
            raise DeviceSideFailure(order.obstacle(device.facts))
        best = (image for image in usable if image.extensions == usable[0].extensions)
        allowed = [image for image in best if not await self._keys.is_revoked(image.digest)]
        if not allowed:
            raise DeviceSideFailure("the key that signed the image is revoked: start a new rollout")
        return allowed

    async def _pick_package(self, image: RolloutImage, device: Device, base: int | None) -> Package:
        """Return the smallest package for a device with version `base`; for None, the image."""
        if base is None:
            return await self._packages.get(image.digest)
        former = (order for order in self._rollout_cache.orders.values() if order.version == base)
        candidates = (
            former_image for order in former for former_image in order.images_for(device.facts)
        )
        # The delta's base is most likely the image that was signed with the new image's key.
        base_image = max(
            candidates,
            key=lambda candidate: bool({*candidate.signers} & {*image.signers}),
            default=None,
        )
        return await self._packages.get(
            image.digest,
            base_image.digest if base_image else "",
            base,
            compressed=device.decompresses,
        )


def _loop_pause_seconds(devices: int) -> float:
    """Return the pause between turns: 1 s for 1,000 devices, 20 s for 100,000."""
    slower = min(devices / 1000, _LONG_TURN_SECONDS)
    return max(_TURN_SECONDS, slower, devices / _STATUS_DEVICES_A_SECOND)


def _published_fields(summary: RolloutSummary) -> object:
    """Return the parts of a rollout's summary whose change is published as an event.

    Details such as the number of offline devices are left out.
    """
    detail = summary.detail or RolloutDetail()
    return summary.model_copy(update={"detail": None}), detail.hold, detail.overdue


def _spawn(
    tasks: dict[str, asyncio.Task[None]], name: str, work: Coroutine[Any, Any, None]
) -> None:
    """Run `work` as the one task in `tasks` for the device `name`."""

    def ended(task: asyncio.Task[None]) -> None:
        if tasks.get(name) is task:
            del tasks[name]
        if not task.cancelled() and task.exception() is not None:
            _log.error("a task for a device failed", device=name, exc_info=task.exception())

    if name in tasks:
        tasks[name].cancel()
    tasks[name] = asyncio.create_task(work)
    tasks[name].add_done_callback(ended)


def _describe_problem(error: StoreError) -> str:
    return f"{WAITING_FOR_ROOM}: {error}" if isinstance(error, StoreFull) else str(error)
