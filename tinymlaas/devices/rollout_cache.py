"""Loads a fleet's rollouts from the store, and keeps only those in memory that have work to do.

An old rollout may still have to serve a device that comes back after years. Until then only its
order and its summary are kept, and it is called *dormant*. An *order* is a rollout's plan with its
images.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.fleets.devices import DeviceStatus
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutState, RolloutSummary, Step
from tinymlaas.devices.membership import is_superseded
from tinymlaas.devices.registry import Registry
from tinymlaas.devices.rollout import Rollout, precedence_key
from tinymlaas.module import image
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.paged_document import BadDocument
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound
from tinymlaas.system.observability.logs import get_logger

_NEWEST = 3  # this many of the newest rollouts stay in memory, so that their counts stay current
# A rollout that a device has woken stays loaded this long, as devices tend to come back together.
_STAY_SECONDS = 300.0
_log = get_logger(__name__)


@dataclass
class _UnloadedRollout:
    """An idle rollout that is not in memory. The devices in `passed_over` do not wake it."""

    commands: int
    passed_over: set[str] = field(default_factory=set)


class RolloutCache:
    """Caches a fleet's rollouts by number, and keeps only the active and newest ones `loaded`.

    `orders` and `summaries` hold every rollout's order and its last stored summary.
    """

    def __init__(
        self, store: FleetStore, registry: Registry, observe: Callable[[Step], None]
    ) -> None:
        """Start empty; `sync_with_store` loads rollouts. All coroutines may raise StoreError."""
        self.orders: dict[int, RolloutOrder] = {}
        self.summaries: dict[int, RolloutSummary] = {}
        self.loaded: dict[int, Rollout] = {}
        self._store = store
        self._registry = registry
        self._observe = observe
        self._dormant: dict[int, _UnloadedRollout] = {}
        self._stays: dict[int, float] = {}  # the monotonic time until which each stays loaded
        self._unreadable: set[int] = set()

    async def sync_with_store(self, commands: Mapping[int, int]) -> None:
        """Take in new rollouts and commands, and drop the rollouts that were deleted.

        `commands` maps the number of each stored rollout to how many commands it has been given.
        """
        self._unreadable &= commands.keys()
        for number in self.orders.keys() - commands.keys():
            await asyncio.to_thread(self._store.status_of(number).delete)  # we may have written it
            self._forget(number)
        newest = sorted(commands)[-_NEWEST:]
        for number in sorted(commands.keys() - self._unreadable, reverse=True):
            try:
                if number not in self.orders:
                    await self._register_new_rollout(number)
                dormant = self._dormant.get(number)
                if dormant and dormant.commands >= commands[number] and number not in newest:
                    continue
                rollout = self.loaded.get(number) or await self._load(number)
                while rollout.commands < commands[number]:
                    read = asyncio.to_thread(self._store.read_command, number, rollout.commands + 1)
                    rollout.apply_command(await read, time.time())
            except (BadDocument, ObjectNotFound) as error:
                self._skip_unreadable_rollout(number, error.reasons)
        for number in self.loaded.keys() - set(newest):
            rollout = self.loaded[number]
            if rollout.is_idle and time.monotonic() >= self._stays.get(number, 0):
                self._dormant[number] = _UnloadedRollout(rollout.commands, rollout.ignored_if_idle)
                del self.loaded[number]

    async def load_rollouts_for_devices(self, devices: Iterable[DeviceStatus]) -> None:
        """Load the rollouts that have something to do for one of these devices."""
        dormant = sorted(self._dormant, key=lambda number: precedence_key(self.orders[number]))
        needed = {
            next((number for number in dormant if self._is_needed(number, device)), None)
            for device in (devices if dormant else ())
            if device.online
        }
        for number in filter(None, needed):
            try:
                await self._load(number)
                self._stays[number] = time.monotonic() + _STAY_SECONDS
            except BadDocument as error:
                self._skip_unreadable_rollout(number, error.reasons)

    def _is_needed(self, number: int, device: DeviceStatus) -> bool:
        """Return whether the dormant rollout `number` has to update or roll back `device`."""
        order = self.orders[number]
        summary = self.summaries[number]
        name = device.facts.name
        if name in self._dormant[number].passed_over:
            return False
        if summary.going_back:
            return order.is_run_by(device.facts)
        if summary.state is not RolloutState.DONE or not order.is_for(device):
            return False
        if order.obstacle_for(device) or is_superseded(device, self._later_firmware_orders(number)):
            return False
        newer = (
            rollout for rollout in self.loaded.values() if rollout.order.version > order.version
        )
        return bool(order.firmware) or not any(rollout.claims_device(name) for rollout in newer)

    async def _register_new_rollout(self, number: int) -> None:
        """Read a rollout's order and summary, and tell the registry about its module's tensors.

        A rollout that has ended and is no longer judged starts out dormant.
        """
        order = await asyncio.to_thread(self._store.read_rollout_order, number)
        stored = await asyncio.to_thread(self._store.status_of(number).current)
        if order.images:
            first = order.images[0]
            interface = first.interface or await asyncio.to_thread(
                self._read_image, first.digest, image.format_interface
            )
            self._registry.interfaces[order.version] = interface
            for rollout_image in order.images:
                scales = rollout_image.scales
                # The interface is a text such as int8[8]->int8[2]. Only integers have scales.
                if not scales and "int" in interface:
                    scales = await asyncio.to_thread(
                        self._read_image, rollout_image.digest, image.scales
                    )
                self._registry.scales[
                    order.version, rollout_image.code_id or rollout_image.core
                ] = scales
            if meaning := first.meaning:
                self._registry.meanings[order.version] = meaning
        self.orders[number] = order
        if stored is not None:
            self.summaries[number] = summary = stored.head.summary()
            # A device's comparison does not wake a dormant rollout.
            is_judged = stored.head.gates and stored.head.gates.judged_until > time.time()
            if summary.has_ended and summary.state is not RolloutState.RUNNING and not is_judged:
                self._dormant[number] = _UnloadedRollout(stored.head.commands)
        if order.firmware:
            self._refresh_firmware_rollouts()

    def _read_image(self, digest: str, read: Callable[[image.Image], str]) -> str:
        """Apply `read` to a stored image; return an empty string if it is missing or damaged.

        This recovers fields that are absent from rollout orders written by older releases.
        """
        with contextlib.suppress(ObjectNotFound, ObjectDamaged, VerificationError):
            return read(image.decode(self._store.read_image(digest)))
        return ""

    async def _load(self, number: int) -> Rollout:
        before = await asyncio.to_thread(self._store.read_rollout_status, number)
        rollout = self.loaded[number] = Rollout(self.orders[number], before, self._observe)
        self._dormant.pop(number, None)
        self._feed_device_statuses(number)
        return rollout

    def _refresh_firmware_rollouts(self) -> None:
        for number, rollout in self.loaded.items():
            if rollout.order.firmware:
                self._feed_device_statuses(number)

    def _feed_device_statuses(self, number: int) -> None:
        rollout = self.loaded[number]
        now = time.time()
        rollout.later_firmware_rollouts = self._later_firmware_orders(number)
        for name in {*self._registry.devices, *rollout.progress}:  # some may have been removed
            rollout.on_device_status(self._registry.status(name), now)

    def _later_firmware_orders(self, number: int) -> list[RolloutOrder]:
        if not self.orders[number].firmware:
            return []
        return [
            order
            for order_number, order in self.orders.items()
            if order_number > number and order.firmware
        ]

    def _skip_unreadable_rollout(self, number: int, reasons: Iterable[str]) -> None:
        _log.error("skipping a rollout that cannot be read", reasons=reasons)
        self._unreadable.add(number)
        self._forget(number)

    def _forget(self, number: int) -> None:
        for table in (self.orders, self.summaries, self.loaded, self._dormant, self._stays):
            table.pop(number, None)
