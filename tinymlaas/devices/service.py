"""Runs the device server's loop: reads orders from the store, updates devices, writes the status.

A decision is stored before it is carried out, so the process may be killed at any moment.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from tinymlaas.contract.errors import Failure, StoreError
from tinymlaas.contract.fleet import (
    ABSENT_SECONDS,
    HEARTBEAT_SECONDS,
    DeviceList,
    RolloutOrder,
    RolloutStatus,
    RolloutSummary,
    Step,
)
from tinymlaas.devices import facts
from tinymlaas.devices.dtls import SecurePort
from tinymlaas.devices.lwm2m import Server
from tinymlaas.devices.packages import Package, Packages
from tinymlaas.devices.registry import Device, Registry
from tinymlaas.devices.rollout import Rollout, advance_all
from tinymlaas.devices.transport import Port
from tinymlaas.devices.update import Failed, Update
from tinymlaas.observability.logs import get_logger
from tinymlaas.observability.metrics import DeviceMetrics
from tinymlaas.storage.fleet_store import FleetStore, Unreadable
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound

_TURN_SECONDS = 0.25
_INBOX_SECONDS = 1.0
_RETRY_SECONDS = 3.0
# The documents grow with the fleet, so for a large fleet they are written less often.
_STATUS_DEVICES_A_SECOND, _LISTED_DEVICES_A_SECOND = 5000, 500
_log = get_logger(__name__)


@dataclass(frozen=True)
class Addresses:
    """Hosts and UDP ports to listen on, with DTLS and without."""

    secure: tuple[str, int]
    plain: tuple[str, int] | None = None


class Superseded(Failure):
    """Another server has taken over the fleet."""


class _Withdrawn(Exception):
    """The rollout is being rolled back, so a transfer ends before its module is activated."""


class Service:
    """One tenant's device server; create it in a running event loop.

    `announce` gets each change of a rollout, once it is stored. `problem` is why it is not ready.
    While the server `active_elsewhere` has the fleet, this one does not listen.
    """

    def __init__(
        self, store: FleetStore, metrics: DeviceMetrics, announce: Callable[[RolloutSummary], None]
    ) -> None:
        """Do no I/O yet; see `run`."""
        self.registry = Registry(self._reported)
        self.server = Server(self.registry)
        self.problem = "starting"
        self.active_elsewhere = ""
        self.last_turn = time.monotonic()
        self._store, self._metrics, self._announce = store, metrics, announce
        self._id = ""
        self._secure = SecurePort(metrics.traffic, metrics.handshake)
        self._packages = Packages(store)
        self._rollouts: dict[int, Rollout] = {}
        self._announced: dict[str, RolloutSummary] = {}
        self._unreadable: set[int] = set()
        self._readers: dict[str, asyncio.Task[None]] = {}
        self._observers: dict[str, asyncio.Task[None]] = {}
        self._updates: dict[str, asyncio.Task[None]] = {}
        self._enrolment = self._list_version = 0
        self._inbox_read = self._list_written = float("-inf")
        self._list_changed = False

    async def run(self, addresses: Addresses) -> None:
        """Serve until cancelled.

        Raises:
            UsageError: an address cannot be used.
            StoreError: the fleet cannot be read at the start.
            Superseded: another server has taken over the fleet.
        """
        try:
            await self._start(addresses)
            while True:
                self.last_turn = time.monotonic()
                try:
                    await self._turn()
                    self.problem = ""
                except StoreError as error:
                    if str(error) != self.problem:
                        _log.warning(
                            "the store is unavailable; no update starts", reasons=error.reasons
                        )
                    self.problem = str(error)
                    await asyncio.sleep(_RETRY_SECONDS)
                devices = len(self.registry.devices)
                await asyncio.sleep(max(_TURN_SECONDS, devices / _STATUS_DEVICES_A_SECOND))
        except asyncio.CancelledError:
            await self._resign()
            raise
        finally:
            self._metrics.devices(0, 0)
            self._metrics.rollouts(())
            for tasks in (self._readers, self._observers, self._updates):
                for task in tasks.values():
                    task.cancel()
            if self.server.context.request_interfaces:
                await self.server.context.shutdown()

    async def _start(self, addresses: Addresses) -> None:
        # Only one process can bind this port, so a restarted server may take over at once.
        self._id = "{} ({} port {})".format(socket.gethostname(), *addresses.secure)
        before = await self._stand_by()
        await self._read_inbox()  # the keys, before anybody can register
        await self._secure.open(self.server.context, *addresses.secure)
        urls, plain = [f"coaps://{self._secure.hostinfo}"], None
        if addresses.plain is not None:
            plain = Port(self._metrics.traffic)
            await plain.open(self.server.context, *addresses.plain)
            urls.append(f"coap://{plain.hostinfo}")
        self.registry.restore(before.devices, plain)
        await self._write_list()
        _log.info("devices can register", urls=urls)

    async def _stand_by(self) -> DeviceList:
        """Return the list of devices once no other server keeps it up to date."""
        while True:
            self.last_turn = time.monotonic()
            found = await asyncio.to_thread(self._store.devices)
            if found.server in ("", self._id) or time.time() - found.written > ABSENT_SECONDS:
                self.active_elsewhere = ""
                return found
            if found.server != self.active_elsewhere:
                _log.warning("standby: another server has this fleet", server=found.server)
            self.active_elsewhere = found.server
            await asyncio.sleep(_RETRY_SECONDS)

    async def _resign(self) -> None:
        """Tell clients and a standby that nobody serves the fleet."""
        if self._list_version and not self.problem:
            with contextlib.suppress(StoreError, Superseded):
                await asyncio.to_thread(self._check_alone)
                self._id = ""
                await self._write_list()

    async def _turn(self) -> None:
        if time.monotonic() - self._inbox_read >= _INBOX_SECONDS:
            await self._read_inbox()
            self.registry.expire(time.time())
            online = sum(device.online for device in self.registry.devices.values())
            self._metrics.devices(online, len(self.registry.devices) - online)
        now, rollouts = time.time(), list(self._rollouts.values())
        while self.registry.changed:
            status, self._list_changed = self.registry.status(self.registry.changed.pop()), True
            for rollout in rollouts:
                rollout.see(status, now)
        forward = [rollout for rollout in rollouts if not rollout.going_back]
        advance_all(rollouts, now, lambda name: self.registry.devices[name].awake)
        self._metrics.rollouts_failed(sum(bool(rollout.going_back) for rollout in forward))
        wanted = {name for rollout in rollouts for name in rollout.under_way}
        for name in self._updates.keys() - wanted:
            self._updates.pop(name).cancel()
        await self._save([rollout for rollout in rollouts if rollout.changed])
        for rollout in rollouts:
            for name in rollout.under_way - self._updates.keys():
                _spawn(self._updates, name, self._update(rollout, name))

    async def _read_inbox(self) -> None:
        inbox = await asyncio.to_thread(self._store.inbox)
        if inbox.enrolment != self._enrolment:
            enrolment = await asyncio.to_thread(self._store.enrolment)
            enrolled = enrolment.devices
            keys = {name: bytes.fromhex(each.key) for name, each in enrolled.items() if each.key}
            self._secure.set_keys(keys)
            self.registry.enrol(enrolment)
            self._enrolment = inbox.enrolment
        self._unreadable &= inbox.rollouts.keys()
        for number in inbox.rollouts.keys() - self._unreadable:
            try:
                rollout = self._rollouts.get(number) or await self._load(number)
                while rollout.commands < inbox.rollouts[number]:
                    read = asyncio.to_thread(self._store.command, number, rollout.commands + 1)
                    rollout.obey(await read, time.time())
            except (Unreadable, ObjectNotFound) as error:
                _log.error("skipping a rollout that cannot be read", reasons=error.reasons)
                self._unreadable.add(number)
                self._rollouts.pop(number, None)
        self._inbox_read = time.monotonic()

    async def _load(self, number: int) -> Rollout:
        order = await asyncio.to_thread(self._store.order, number)
        before = await asyncio.to_thread(self._store.status, number)
        rollout = self._rollouts[number] = Rollout(order, before, self._metrics.updated)
        if before is not None:
            self._announced[order.rollout_id] = before.summary()
            self._metrics.rollouts(self._announced.values())
        for name in self.registry.devices:
            rollout.see(self.registry.status(name), time.time())
        return rollout

    async def _save(self, changed: list[Rollout]) -> None:
        age = time.monotonic() - self._list_written
        # A client that sees a rollout's end must also see the updated list of devices.
        urgent = any(not rollout.under_way for rollout in changed)
        pause = 0 if urgent else len(self.registry.devices) / _LISTED_DEVICES_A_SECOND
        listing = age > HEARTBEAT_SECONDS or (self._list_changed and age > pause)
        statuses = [rollout.status() for rollout in changed]
        for rollout in changed:
            rollout.changed = False
        try:
            if listing or changed:
                await asyncio.to_thread(self._check_alone)
            if listing:
                await self._write_list()
            for status in statuses:
                await asyncio.to_thread(self._store.write_status, status)
                self._tell(status)
        except StoreError:
            for rollout in changed:
                rollout.changed = True
            raise

    def _check_alone(self) -> None:
        unexpected = self._store.devices_version() != self._list_version
        if unexpected and self._store.devices().server != self._id:
            raise Superseded("another device server has taken over")

    async def _write_list(self) -> None:
        devices = tuple(map(self.registry.status, self.registry.devices))
        listed = DeviceList(written=time.time(), server=self._id, devices=devices)
        self._list_version = await asyncio.to_thread(self._store.write_devices, listed)
        self._list_written, self._list_changed = time.monotonic(), False

    def _tell(self, status: RolloutStatus) -> None:
        summary, before = status.summary(), self._announced.get(status.rollout_id)
        if summary == before:
            return
        if before is None or before.state is not summary.state:
            _log.info("rollout changed", rollout=summary.rollout_id, state=summary.state.value)
        self._announced[status.rollout_id] = summary
        self._metrics.rollouts(self._announced.values())
        self._announce(summary)

    def _reported(self, device: Device) -> None:
        name = device.facts.name
        if not device.known or (name not in self._updates and name not in self._readers):
            _spawn(self._readers, name, self._read(device))

    async def _read(self, device: Device) -> None:
        if await facts.refresh(self.server, device) and device.facts.battery is not None:
            _spawn(self._observers, device.facts.name, facts.follow_battery(self.server, device))

    async def _update(self, rollout: Rollout, name: str) -> None:
        device, progress = self.registry.devices.get(name), rollout.progress[name]
        if device is None or (device.peer is None and not progress.answered):
            return rollout.postpone(name, time.time())
        if device.peer is None and device.registration is not None:
            # Its session ended with the previous server; it notices that at its next contact.
            rollout.heard(name, time.time() + device.registration.lifetime)

        def heard() -> None:
            if rollout.going_back and progress.step is Step.UPDATING:
                raise _Withdrawn
            rollout.heard(name, time.time())

        update = Update(self.server, device, rollout.order.version, heard)
        try:
            if progress.answered:  # it had answered the previous server
                await update.refresh()
            elif not await update.reach():
                return rollout.postpone(name, time.time())
            if progress.step is Step.RETURNING:
                await update.take_back(progress.former or 0)
            else:
                await update.install(
                    lambda base: self._package(rollout.order, device, base),
                    lambda sent: self._metrics.delivered(len(sent.data), delta=sent.is_delta),
                )
        except _Withdrawn:
            return rollout.postpone(name, time.time())
        except (Failed, ObjectNotFound, ObjectDamaged) as error:
            _log.warning(
                "device failed", rollout=rollout.order.rollout_id, device=name, reason=str(error)
            )
            return rollout.ended(name, time.time(), str(error))
        except StoreError:
            await asyncio.sleep(_RETRY_SECONDS)
            return rollout.postpone(name, time.time())
        return rollout.ended(name, time.time())

    async def _package(self, order: RolloutOrder, device: Device, base: int) -> Package:
        image = order.image_for(device.facts)
        if image is None:
            raise Failed(order.obstacle(device.facts))
        former = (each.order for each in self._rollouts.values() if each.order.version == base)
        runs = next(filter(None, (each.image_for(device.facts) for each in former)), None)
        return await self._packages.get(image, runs, base)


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
