"""Keeps track of devices: who is registered, where, and until when (LwM2M 1.1 core, 6.2)."""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from aiocoap import error

from tinymlaas.contract.fleets.device_report import (
    DeviceReport,
    DeviceState,
    LastReport,
    ReportAnswer,
)
from tinymlaas.contract.fleets.devices import (
    BOARD_LABEL,
    KEPT_SECONDS,
    MAX_DEVICES,
    DeviceFacts,
    DeviceStatus,
    Enrolled,
    Enrolment,
    Fault,
    Registration,
)
from tinymlaas.contract.fleets.field import AnswerComparison, Counters
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.patterns import DEVICE
from tinymlaas.devices import resources, tally
from tinymlaas.devices.transport import Peer, PlainPeer, Port

_DAY = 86_400
_MAX_LIFETIME_SECONDS = 366 * _DAY
_AWAKE_SECONDS = 60.0  # in queue mode a device listens for 93 s after its last message
_LOCATION_BYTES = 9  # gives 12 characters, Zephyr's default limit for a CoAP option
_NOT_ENROLLED = Enrolled()


@dataclass(eq=False)
class Device:
    """The LwM2M server's record of one device.

    Attributes:
        facts: The properties that it has reported.
        peer: The address and session to which requests go.
        seen: The Unix time at which it was last heard from.
        silent: Set from an unanswered request until the device is next heard from.
        known: Set once its properties have been read after it registered.
        missed: How many updates did not begin because it did not answer in time.
        asked: When its module's state was last requested.
        stale: Set if the device has reported since that request.
        counters: Its totals, which survive its resets.
        reading: Its counters as they were last read.
        block_size: The CoAP size exponent of the largest block that it accepts.
        takes_deltas: Whether it can install the differences from the image that it runs.
        decompresses: Whether it can install a compressed image.
        comparisons: Its totals from running a new and a former module on the same inputs.
        last_report: The stamp of its last relayed report, by which older ones are refused.
        activated: The module version that it was last told to run.
        has_report: Cleared if its agent has no resource with a compact report of its state.
        standing: The part of that report which inferences do not change, as it was when all
            resources were last read. While it stays the same, they are not read again.
        report: The last report of a device whose reports a gateway relays.
        order: The answer to such a device's reports.
        joined_after: The number of the latest rollout when it was enrolled or first seen.
        reported: Set and cleared at once at each report, which wakes the tasks that wait.
    """

    facts: DeviceFacts
    registration: Registration | None = None
    peer: Peer | None = None
    seen: float = 0.0
    silent: bool = False
    known: bool = False
    missed: int = 0
    asked: float = 0.0
    stale: bool = False
    counters: Counters | None = None
    reading: Counters | None = None
    block_size: int = 6
    takes_deltas: bool = False
    decompresses: bool = False
    activated: int = 0
    comparisons: tuple[AnswerComparison, ...] = ()
    has_report: bool = True
    standing: tuple[int, ...] = ()
    report: DeviceReport | None = None
    last_report: LastReport | None = None
    order: ReportAnswer | None = None
    joined_after: int = 0
    reported: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def relayed(self) -> bool:
        """Whether the device is online by the reports that a gateway hands in."""
        return self.registration is not None and self.registration.relayed

    @property
    def online(self) -> bool:
        """Whether the device is expected to answer requests, now or when it wakes up."""
        return self.relayed or (self.peer is not None and self.known and not self.silent)

    @property
    def awake(self) -> bool:
        """Whether the device is registered and not asleep, so that a request can be sent now."""
        if self.peer is None or self.registration is None:
            return False
        return not self.registration.queue_mode or time.time() - self.seen < _AWAKE_SECONDS

    def has(self, object_id: int) -> bool:
        """Return whether the device has registered an instance of the LwM2M object `object_id`."""
        return self.registration is not None and object_id in self.registration.objects

    async def wait_for_registration(self, seconds: float | None = None) -> None:
        """Wait until the device next registers or updates its registration, at most `seconds`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.reported.wait()


class Registry:
    """All devices by name. `changed` collects the names of those whose status has changed.

    A *relayed* device reports through a gateway, and its *order* is the answer that it gets.
    `ordered` is set when a relayed device's order has changed, which must be stored at once.
    `heard` collects those that were seen again. `interfaces` are the inputs and outputs of modules
    by their versions, for devices that do not report them, and `scales` their scales by version and
    by code id or core. `latest_rollout` is the number of the newest rollout. Refusals are raised as
    aiocoap's errors, which become the answer.
    """

    def __init__(
        self,
        reported: Callable[[Device], None],
        faulted: Callable[[DeviceFacts], None] = lambda _: None,
    ) -> None:
        """Call `reported` with each device that registers or updates its registration.

        `faulted` gets the facts of a device that has given up a module.
        """
        self.devices: dict[str, Device] = {}
        self.changed: set[str] = set()
        self.heard: set[str] = set()
        self.ordered = False
        self.interfaces: dict[int, str] = {}
        self.scales: dict[tuple[int, str], str] = {}
        self.meanings: dict[int, Meaning] = {}  # of each module's first output, by version
        self.latest_rollout = 0
        self._reported = reported
        self._faulted = faulted
        self._locations: dict[str, Device] = {}
        self._peers: dict[Peer, Device] = {}
        self._names: dict[str, str] = {}  # by PSK identity
        self._enrolled: Mapping[str, Enrolled] = {}
        self._removed: Mapping[str, float] = {}
        self._enrolled_after: Mapping[str, int] = {}

    def status(self, name: str) -> DeviceStatus:
        """Return a device's status; an empty one if it was removed."""
        device = self.devices.get(name) or Device(DeviceFacts(name=name))
        facts = device.facts
        scales = self.scales.get((facts.version, facts.code_id or facts.core), "")
        if scales != facts.module_scales:
            facts = device.facts = facts.model_copy(update={"module_scales": scales})
        return DeviceStatus(
            facts=facts,
            labels=self._enrolled.get(name, _NOT_ENROLLED).labels,
            online=device.online,
            seen=device.seen,
            registration=device.registration,
            counters=device.counters,
            reading=device.reading,
            comparisons=device.comparisons,
            last_report=device.last_report,
            order=device.order,
            joined_after=device.joined_after,
        )

    def label(self, device: Device, label: str) -> str:
        """Return the value of one of a device's labels; empty if it has none."""
        return self._enrolled.get(device.facts.name, _NOT_ENROLLED).labels.get(label, "").lower()

    @property
    def has_keys(self) -> bool:
        """Whether any device has a key, without which no report can be relayed."""
        return bool(self._names)

    def pre_shared_keys(self) -> dict[str, bytes]:
        """Return the pre-shared keys by their identities."""
        return {
            identity: bytes.fromhex(self._enrolled[name].key)
            for identity, name in self._names.items()
        }

    def name_of(self, peer: Peer) -> str:
        """Return the name of the device that has this key or registration; empty if none has."""
        device = self._peers.get(peer)
        return device.facts.name if device else self._names.get(peer.identity or "", "")

    def is_registered(self, peer: Peer) -> bool:
        """Return whether requests to a device go to `peer`."""
        return peer in self._peers

    def restore(self, statuses: Iterable[DeviceStatus], plain: Port | None) -> None:
        """Take over the previous server's devices. Their DTLS sessions ended with that server."""
        for status in statuses:
            name = status.facts.name
            registration = status.registration
            self.changed.add(name)
            if name in self.devices or status.seen < self._removed.get(name, 0):
                continue
            device = self.devices[name] = Device(status.facts, registration, seen=status.seen)
            device.counters = status.counters
            device.reading = status.reading
            device.comparisons = status.comparisons
            device.last_report = status.last_report
            device.joined_after = status.joined_after
            if registration is not None and not registration.relayed:
                self._locations[registration.location] = device
                if (
                    plain
                    and not registration.secure
                    and not self._enrolled.get(name, _NOT_ENROLLED).key
                ):
                    self._set_peer(device, PlainPeer(plain, registration.address))
                    device.known = status.online
                    if not device.known:
                        self._reported(device)

    def apply_enrolment(self, enrolment: Enrolment) -> None:
        """Apply the enrolled keys and labels. A device with a new key must register again."""
        for name, _ in enrolment.removed.items() - self._removed.items():
            if name in self.devices:
                self._deregister(self.devices.pop(name))
        before = self._enrolled
        enrolled = enrolment.devices
        self._enrolled = enrolled
        self._removed = enrolment.removed
        self._enrolled_after = enrolment.joined_after
        keyed = [
            (name, credentials.identity)
            for name, credentials in enrolled.items()
            if credentials.key
        ]
        # A device that is named like another's identity must not take that away from it.
        self._names = {name: name for name, identity in keyed if not identity}
        self._names |= {identity: name for name, identity in keyed if identity}
        for name in (before.keys() | enrolled.keys()) & self.devices.keys():
            old, new = before.get(name, _NOT_ENROLLED), enrolled.get(name, _NOT_ENROLLED)
            device = self.devices[name]
            if (old.key, old.identity) != (new.key, new.identity):
                self._deregister(device)
            elif old.labels != new.labels:
                self.changed.add(name)
                if old.labels.get(BOARD_LABEL) != new.labels.get(BOARD_LABEL) and device.peer:
                    self.on_device_report(device)

    def authorise(self, query: Mapping[str, str], peer: Peer) -> str:
        """Return the endpoint name that a device claims, after checking that it may use that name.

        Over DTLS the name is optional, since the PSK identity determines it.
        """
        name = query.get("ep") or self._names.get(peer.identity or "", "")
        if not re.fullmatch(DEVICE, name):
            raise error.BadRequest("ep must be 1 to 120 printable ASCII characters, without blanks")
        if self._may_use_name(name, peer):
            return name
        if peer.identity is None:
            raise error.Forbidden("this endpoint must register over DTLS, with its own key")
        raise error.Forbidden(
            f"the PSK identity {peer.identity!a} belongs to another device: see 'devices add "
            "--identity'"
        )

    def register(self, query: Mapping[str, str], links: str, peer: Peer) -> str:
        """Register a device; return its location."""
        name = self.authorise(query, peer)
        if query.get("lwm2m", "1").partition(".")[0] != "1":
            raise error.PreconditionFailed("this server speaks version 1 of LwM2M")
        if name not in self.devices and len(self.devices) >= MAX_DEVICES:
            raise error.ServiceUnavailable(f"the fleet has {MAX_DEVICES:,} devices")
        registration = Registration(
            location=secrets.token_urlsafe(_LOCATION_BYTES),
            address=peer.address[:2],
            lifetime=_parse_lifetime(query, _DAY),
            objects=resources.parse_object_ids(links),
            queue_mode="Q" in query or "Q" in query.get("b", ""),  # LwM2M 1.1, and 1.0
            secure=peer.identity is not None,
            root=resources.parse_alternate_path(links),
        )
        device = self._find_or_add_device(name)
        if device.peer == peer:  # abandoning this peer would cancel the current request
            self._set_peer(device, None)
        self._deregister(device)
        self._locations[registration.location] = device
        self._renew(device, registration, peer)
        return registration.location

    def accept_report(self, report: DeviceReport) -> Device | None:
        """Return the device that has written a relayed report; None if it is forged or old."""
        name = report.name
        key = self._enrolled.get(name, _NOT_ENROLLED).key
        device = self.devices.get(name)
        if not report.is_signed_by(key):
            return None
        report_stamp = LastReport.of(report, key)
        if device and device.last_report and not device.last_report.is_older_than(report_stamp):
            return None
        device = self._find_or_add_device(name)
        if not device.relayed:
            self._deregister(device)
        lifetime = min(report.lifetime or _DAY, _MAX_LIFETIME_SECONDS)
        device.registration = Registration(
            location="", address=("", 0), lifetime=lifetime, secure=True, relayed=True
        )
        device.report = report
        device.last_report = report_stamp
        self.mark_responsive(device)
        self.changed.add(name)
        device.reported.set()
        device.reported.clear()
        return device

    def set_order(self, device: Device, order: ReportAnswer | None) -> None:
        """Set what a relayed device's reports are answered with."""
        device.order = order
        self.ordered = True
        self.changed.add(device.facts.name)

    def renew(self, location: str, query: Mapping[str, str], links: str, peer: Peer) -> None:
        """Renew a registration, perhaps from another address."""
        device, old = self._find_registration(location, peer)
        changes = {
            "address": peer.address[:2],
            "lifetime": _parse_lifetime(query, old.lifetime),
            "objects": resources.parse_object_ids(links) if links else old.objects,
            "queue_mode": old.queue_mode or "Q" in query or "Q" in query.get("b", ""),
        }
        if device.peer is not None and device.peer != peer:
            device.peer.port.cancel_requests_to(device.peer)
            device.known = False  # its observations have ended with the old address
        self._renew(device, old.model_copy(update=changes), peer)

    def find_sender(self, peer: Peer) -> Device:
        """Return the registered device that has sent values, perhaps in a new DTLS session."""
        device = self.devices.get(self.name_of(peer))
        if device is None or device.registration is None or device.relayed:
            raise error.BadRequest("register before you send values")
        if device.peer != peer:
            self.renew(device.registration.location, {}, "", peer)
        self.mark_responsive(device)
        return device

    def on_device_report(self, device: Device) -> None:
        """Mark a device's state as needing a new read, and wake the tasks that await its report."""
        device.stale = True
        device.reported.set()
        device.reported.clear()
        self._reported(device)

    def deregister(self, location: str, peer: Peer) -> None:
        """End a registration at the device's request."""
        self._deregister(self._find_registration(location, peer)[0])

    def expire_registrations(self, now: float) -> None:
        """End the registrations of devices that were silent for their lifetime."""
        for name, device in list(self.devices.items()):
            if device.registration is not None:
                if now - device.seen > device.registration.lifetime:
                    self._deregister(device)
            elif now - device.seen > KEPT_SECONDS and name not in self._enrolled:
                self._deregister(self.devices.pop(name))

    def mark_responsive(self, device: Device) -> None:
        """Record that a device was just heard from, so it no longer counts as silent."""
        if device.silent:
            self.changed.add(device.facts.name)
        device.seen = time.time()
        device.silent = False
        self.heard.add(device.facts.name)

    def mark_offline(self, device: Device) -> None:
        """Mark a device as offline until it is next heard from."""
        device.silent = True
        self.changed.add(device.facts.name)

    def set_facts(self, device: Device, facts: Mapping[str, object]) -> None:
        """Note facts that were read from a device."""
        if any(getattr(device.facts, name) != value for name, value in facts.items()):
            before = device.facts
            device.facts = device.facts.model_copy(update=facts)
            self.changed.add(device.facts.name)
            fault = device.facts.module_fault
            if fault not in (Fault.NONE, before.fault_with(device.facts.fault_version)):
                self._faulted(device.facts)

    def add_reading(self, device: Device, reading: Counters | None) -> None:
        """Add counters that were read from a device to its totals."""
        last = device.reading or device.counters
        if reading != last:
            now = time.time()
            device.counters = reading and tally.accumulate(device.counters, last, reading, now)
            device.reading = reading
            self.changed.add(device.facts.name)

    def add_comparison(self, device: Device, state: DeviceState) -> None:
        """Add what a device reports of its comparison of two modules to its totals."""
        now = time.time()
        times = (device.counters.until if device.counters else 0.0) or now, now
        totals = tally.add_comparison(device.comparisons, state.comparison, state.version, times)
        if totals != device.comparisons:
            device.comparisons = totals
            self.changed.add(device.facts.name)

    def _find_or_add_device(self, name: str) -> Device:
        is_enrolled = name in self._enrolled
        joined_after = self._enrolled_after.get(name, 0) if is_enrolled else self.latest_rollout
        new_device = Device(DeviceFacts(name=name), joined_after=joined_after)
        return self.devices.setdefault(name, new_device)

    def _may_use_name(self, name: str, peer: Peer) -> bool:
        """Return whether `peer` has the key of `name`, or uses plain CoAP if that has none."""
        if self._enrolled.get(name, _NOT_ENROLLED).key:
            return self._names.get(peer.identity or "") == name
        return peer.identity is None

    def _find_registration(self, location: str, peer: Peer) -> tuple[Device, Registration]:
        device = self._locations.get(location)
        if not device or not device.registration or not self._may_use_name(device.facts.name, peer):
            raise error.NotFound("this registration has ended: register again")
        return device, device.registration

    def _renew(self, device: Device, registration: Registration, peer: Peer) -> None:
        if registration != device.registration:
            self.changed.add(device.facts.name)
        device.registration = registration
        self._set_peer(device, peer)
        self.mark_responsive(device)
        self.on_device_report(device)

    def _set_peer(self, device: Device, peer: Peer | None) -> None:
        if device.peer is not None and self._peers.get(device.peer) is device:
            del self._peers[device.peer]
        device.peer = peer
        if peer is not None:
            self._peers[peer] = device

    def _deregister(self, device: Device) -> None:
        if device.registration is not None:
            self._locations.pop(device.registration.location, None)
        if device.peer is not None:
            device.peer.port.cancel_requests_to(device.peer)
        self._set_peer(device, None)
        device.registration = None
        device.known = False
        # it may come back with another firmware
        device.has_report = True
        device.standing = ()
        self.changed.add(device.facts.name)


def _parse_lifetime(query: Mapping[str, str], otherwise: int) -> int:
    lifetime_text = query.get("lt", str(otherwise))
    if not re.fullmatch(r"[0-9]{1,20}", lifetime_text):
        raise error.BadRequest("lt must be a number of seconds")
    return min(int(lifetime_text) or _MAX_LIFETIME_SECONDS, _MAX_LIFETIME_SECONDS)  # 0 means no end
