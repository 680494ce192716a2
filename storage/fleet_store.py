"""Stores a tenant's devices and rollouts. Clients and the device server share no other data.

Everything that clients write for the server is announced under one prefix, so one list request
finds it. Only devices' reports lie apart.

`enrolled` is the document of the devices' keys and labels, and `listed` that of their status. Each
is a `PagedDocument`: a *head*, and a *row* for each device. A *tag* is a property by which rows are
counted.

A *rollout* delivers signed images to devices. Its *order* starts it, and numbered *commands* steer
it afterwards. A *pin* keeps a module from garbage collection.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.fleets.device_report import LastReport
from tinymlaas.contract.fleets.devices import DeviceList, DeviceStatus, Enrolled, Enrolment
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import (
    Command,
    DeviceProgress,
    RolloutCommand,
    RolloutStatus,
)
from tinymlaas.storage.keys import FLEETS, Key, parse_pin_key
from tinymlaas.storage.paged_document import TRIES, BadDocument, Format, PagedDocument, parse_object
from tinymlaas.storage.pins import PinStore
from tinymlaas.storage.port import (
    ObjectDamaged,
    ObjectInfo,
    ObjectNotFound,
    ObjectStore,
    StoreUnavailable,
)

_ENROLMENT = "inbox/enrolment/"
_ROLLOUTS = "inbox/rollouts/"

# The tags by which devices are counted; the last two are followed by a name.
ENROLLED = "enrolled"
ONLINE = "online"
LABEL = "label "
RUNS = "runs "
IDENTIFIED = "identified"  # by a PSK identity that is not their name


@dataclass(frozen=True)
class DeviceServerInbox:
    """What clients have stored for the device server: enrolment version and command counts.

    `rollouts` maps each rollout's number to the number of its commands.
    """

    enrolment: int
    rollouts: dict[int, int]

    @property
    def latest_rollout(self) -> int:
        """The highest number of a rollout, or 0 if there is none. Later ones get higher numbers."""
        return max(self.rollouts, default=0)


class DeviceEntry(Model):
    """One device's enrolment settings, if it is enrolled, and when it was last `removed`.

    `joined_after` is the number of the latest rollout when it was enrolled.
    """

    enrolled: Enrolled | None = None
    removed: float = 0.0
    joined_after: int = omittable(0)


class IdentityHolders(Model):
    """The names of the devices that may be using one pre-shared key (PSK) identity."""

    names: tuple[str, ...] = ()


class PskIdentityIndex(Model):
    """Maps each PSK identity that differs from its device's name to the devices that use it."""

    devices: dict[str, IdentityHolders] = Field(default_factory=dict)


def _split_enrolment(enrolment: Enrolment) -> tuple[Enrolment, dict[str, DeviceEntry]]:
    devices = enrolment.devices
    removed = enrolment.removed
    return Enrolment(), {
        name: DeviceEntry(
            enrolled=devices.get(name),
            removed=removed.get(name, 0.0),
            joined_after=enrolment.joined_after.get(name, 0),
        )
        for name in {**devices, **removed}
    }


def _join_enrolment(_: Enrolment, entries: dict[str, DeviceEntry]) -> Enrolment:
    return Enrolment(
        devices={name: device.enrolled for name, device in entries.items() if device.enrolled},
        removed={name: device.removed for name, device in entries.items() if device.removed},
        joined_after={
            name: device.joined_after for name, device in entries.items() if device.joined_after
        },
    )


def _entry_tags(entry: DeviceEntry) -> list[str]:
    if entry.enrolled is None:
        return []
    labels = (LABEL + name for name in entry.enrolled.labels)
    return [ENROLLED, *labels, *([IDENTIFIED] if entry.enrolled.identity else [])]


def _device_tags(device: DeviceStatus) -> Iterator[str]:
    if device.online:
        yield ONLINE
    if device.facts.module:
        yield f"{RUNS}{device.facts.version} {device.facts.module}"


# Each format has: the document's type, a row's type, the function that splits a document into head
# and rows, the one that joins them again, and optionally the one that gives a row's tags.
_ENROLMENT_FORMAT = Format(Enrolment, DeviceEntry, _split_enrolment, _join_enrolment, _entry_tags)
_IDENTITIES_FORMAT: Format[PskIdentityIndex, IdentityHolders] = Format(
    PskIdentityIndex,
    IdentityHolders,
    lambda index: (PskIdentityIndex(), index.devices),
    lambda _, rows: PskIdentityIndex(devices=rows),
    lambda row: [IDENTIFIED] * len(row.names),
)
_DEVICES_FORMAT: Format[DeviceList, DeviceStatus] = Format(
    DeviceList,
    DeviceStatus,
    lambda device_list: (
        device_list.model_copy(update={"devices": ()}),
        {device.facts.name: device for device in device_list.devices},
    ),
    lambda head, rows: head.model_copy(update={"devices": tuple(rows.values())}),
    _device_tags,
)
_STATUS_FORMAT: Format[RolloutStatus, DeviceProgress] = Format(
    RolloutStatus,
    DeviceProgress,
    lambda status: (status.model_copy(update={"progress": {}}), status.progress),
    lambda head, rows: head.model_copy(update={"progress": rows}),
)


def parse_number(rollout_id: str) -> int:
    """Return the number that a rollout's id ends with."""
    return int(rollout_id.rpartition("-")[2])


def list_tenants(store: ObjectStore) -> list[str]:
    """Return the tenants that have a fleet. Raises StoreError."""
    fleet_keys = (info.key for info in store.list(FLEETS))
    return sorted({key.path.split("/")[1] for key in fleet_keys if parse_pin_key(key) is None})


class FleetStore:
    """One tenant's fleet. All methods raise StoreError if the store fails.

    Clients write `enrolled`, and the device server writes `listed`; both have a row for a device.
    """

    def __init__(
        self, store: ObjectStore, tenant: str, wake: Callable[[], None] = lambda: None
    ) -> None:
        """Prepare access to the fleet data of `tenant`, without reading the store yet.

        `wake` is called after each change that is meant for the device server.
        """
        self._store = store
        self._wake = wake
        self._pins = PinStore(store, tenant)
        self._root = root = f"{FLEETS}{tenant}/"
        self.enrolled = PagedDocument(
            store, root + _ENROLMENT, f"{root}pages/enrolment/", _ENROLMENT_FORMAT
        )
        self.identities = PagedDocument(
            store, f"{root}identities/", f"{root}pages/identities/", _IDENTITIES_FORMAT
        )
        self.listed = PagedDocument(
            store, f"{root}devices/", f"{root}pages/devices/", _DEVICES_FORMAT
        )

    def read_inbox(self) -> DeviceServerInbox:
        """Return the enrolment's version and each rollout's command count, as clients
        stored them.
        """
        enrolment = 0
        rollouts = {}
        for info in self._store.list(f"{self._root}inbox/"):
            if info.key.path.startswith(self._root + _ENROLMENT):
                enrolment = _key_numbers(info)[0]
            else:
                rollout, command = _key_numbers(info)
                rollouts[rollout] = command
        return DeviceServerInbox(enrolment, rollouts)

    def read_enrolment(self) -> Enrolment:
        """Return the keys and labels of all devices."""
        return _join_enrolment(Enrolment(), dict(self.enrolled.rows(self.enrolled.current())))

    def update_enrolment(
        self,
        names: Iterable[str],
        change: Callable[[dict[str, DeviceEntry], Mapping[str, int]], Mapping[str, DeviceEntry]],
    ) -> dict[str, DeviceEntry]:
        """Change devices' keys and labels; see `PagedDocument.update_rows`."""
        updated_entries = self.enrolled.update_rows(names, change)
        self._wake()
        return updated_entries

    def compact_enrolment(self, before: float) -> None:
        """Forget devices removed `before` a time, and convert an old large enrolment into pages."""

        def is_old(entry: DeviceEntry) -> bool:
            return entry.enrolled is None and entry.removed < before

        self.enrolled.update_rows(
            [name for name, entry in self.enrolled.rows(self.enrolled.current()) if is_old(entry)],
            lambda entries, _: {name: None for name, entry in entries.items() if is_old(entry)},
        )

    def read_devices(self) -> DeviceList:
        """Return all devices that a server has written; none if no server ever did."""
        version = self.listed.current()
        head = version.head if version else DeviceList()
        return _DEVICES_FORMAT.join(head, dict(self.listed.rows(version)))

    def read_header(self) -> DeviceList:
        """Return which server wrote the list of devices, and when, without the devices."""
        version = self.listed.current()
        return version.head if version else DeviceList()

    def write_devices(self, devices: DeviceList, gone: Iterable[str] = ()) -> int:
        """Store these devices and remove those `gone`; return the version of the list."""
        head, rows = _DEVICES_FORMAT.split(devices)
        return self.listed.write(head, {**dict.fromkeys(gone), **rows})

    def put_image(self, data: bytes) -> str:
        """Store a signed image or a firmware; return its digest."""
        digest = sha256(data)
        self._store.put(self._image_key(digest), data)
        return digest

    def read_image(self, digest: str) -> bytes:
        """Return a signed image or a firmware."""
        return self._store.get(self._image_key(digest))

    def key_lists(self, skip_count: int = 0) -> list[bytes]:
        """Return the signed key lists, oldest first, skipping the first `skip_count` of them."""
        return [self._store.get(info.key) for info in self._key_lists()[skip_count:]]

    def add_key_list(self, data: bytes) -> None:
        """Append a signed key list. Older lists are kept, because a device may still need them.

        Raises `StoreUnavailable` if concurrent writers keep taking the next number.
        """
        for _ in range(TRIES):
            number = max((_key_numbers(info)[0] for info in self._key_lists()), default=0) + 1
            if self._store.put_if_absent(Key(f"{self._root}keys/{number:010}.tmk"), data):
                self._wake()
                return
        raise StoreUnavailable(f"too many concurrent writes to {self._root}keys/: try again")

    def add_report(self, name: str, report: LastReport, data: bytes) -> None:
        """Store a device's relayed report for the device server."""
        # The file name is <digest of the device's name>.<key id>.<sequence>.<count>.tmr.
        path = "{}{}.{:010}.{:010}.tmr".format(
            self._reports_of(name), report.key_id, *report.number
        )
        self._store.put_if_absent(Key(path), data)
        self._wake()

    def waiting_reports(self, name: str) -> dict[Key, LastReport]:
        """Return the stored reports of one device."""
        reports = {}
        for info in self._store.list(self._reports_of(name)):
            key_id, sequence, count = info.key.path.split(".")[-4:-1]
            reports[info.key] = LastReport(number=(int(sequence), int(count)), key_id=key_id)
        return reports

    def report_keys(self, after: Key | None = None) -> list[Key]:
        """Return the keys of all stored reports; those of one device are in their order.

        The list begins with the device that follows the one of the report `after`, and wraps
        around, so that devices take turns.
        """
        keys = [info.key for info in self._store.list(f"{self._root}reports/")]
        # Without its last four parts, a key names only the device. The sort is stable, and moves
        # the devices up to `last` to the end.
        last = after.path.rsplit(".", 4)[0] if after else ""
        return sorted(keys, key=lambda key: key.path.rsplit(".", 4)[0] <= last)

    def read_report(self, key: Key) -> bytes:
        """Return a stored report. Raises ObjectNotFound."""
        return self._store.get(key)

    def delete_reports(self, keys: Iterable[Key]) -> None:
        """Delete the objects at `keys` from the store, one by one."""
        for key in keys:
            self._store.delete(key)

    def next_rollout_number(self) -> int:
        """Return a number that no rollout has had, not even one that was deleted."""
        # In this order, a rollout that is being deleted is found in at least one place.
        with_order = self.read_inbox().rollouts
        with_status = (
            int(i.key.path.split("/")[-2]) for i in self._store.list(f"{self._root}status/")
        )
        deleted = (_key_numbers(info)[0] for info in self._store.list(f"{self._root}deleted/"))
        return max([0, *with_order, *with_status, *deleted]) + 1

    def add_rollout_order(self, order: RolloutOrder) -> bool:
        """Store the order for a new rollout; return False if another rollout has its number."""
        return self._put(self._rollout_entry_key(parse_number(order.rollout_id), 0), order)

    def read_rollout_order(self, rollout: int) -> RolloutOrder:
        """Return the order that started the rollout with this number. Raises ObjectNotFound."""
        key = self._rollout_entry_key(rollout, 0)
        return parse_object(key, self._store.get(key), RolloutOrder)

    def add_command(self, rollout: int, command: Command) -> int:
        """Store a rollout's next command; return its number."""
        for _ in range(TRIES):
            number = self.read_inbox().rollouts.get(rollout, 0) + 1
            if self._put(self._rollout_entry_key(rollout, number), RolloutCommand(command=command)):
                return number
        raise StoreUnavailable(f"too many concurrent writes to {self._root}{_ROLLOUTS}: try again")

    def read_command(self, rollout: int, number: int) -> Command:
        """Read the command with this `number` from the store."""
        key = self._rollout_entry_key(rollout, number)
        return parse_object(key, self._store.get(key), RolloutCommand).command

    def status_of(self, rollout: int) -> PagedDocument[RolloutStatus, DeviceProgress]:
        """Return a rollout's status; it has no version until a server has seen its order."""
        folders = (f"{self._root}{part}status/{rollout:010}/" for part in ("", "pages/"))
        return PagedDocument(self._store, next(folders), next(folders), _STATUS_FORMAT)

    def paged_documents(self) -> list[PagedDocument[Any, Any]]:
        """Return all of the fleet's documents that may have pages."""
        rollouts = map(self.status_of, self.read_inbox().rollouts)
        return [self.enrolled, self.identities, self.listed, *rollouts]

    def read_rollout_status(self, rollout: int) -> RolloutStatus | None:
        """Return a rollout's status with all devices; None until a server has seen its order."""
        document = self.status_of(rollout)
        version = document.current()
        return _STATUS_FORMAT.join(version.head, dict(document.rows(version))) if version else None

    def write_status(self, status: RolloutStatus, gone: Iterable[str] = ()) -> None:
        """Store a rollout's state and the given devices' progress, and remove the
        devices `gone`.
        """
        head, rows = _STATUS_FORMAT.split(status)
        self.status_of(parse_number(status.rollout_id)).write(head, {**dict.fromkeys(gone), **rows})

    def delete_rollout(self, order: RolloutOrder) -> None:
        """Remove a rollout, and those of its images that no other rollout has.

        Devices may still run its modules, so a pin keeps those.
        """
        for rollout_image in order.images:
            with contextlib.suppress(ObjectNotFound, ObjectDamaged):
                self._pins.add_image(
                    self.read_image(rollout_image.digest), f"rollout {order.rollout_id}"
                )
        number = parse_number(order.rollout_id)
        unused_images = order.digests
        # Keep the highest deleted number, so that `next_rollout_number` never reuses one.
        self._store.put_if_absent(Key(f"{self._root}deleted/{number:010}.json"), b"{}")
        for info in list(self._store.list(f"{self._root}deleted/"))[:-1]:
            self._store.delete(info.key)
        # The status goes after the order, which a server would otherwise carry out anew.
        for info in reversed(list(self._store.list(f"{self._root}{_ROLLOUTS}{number:010}."))):
            self._store.delete(info.key)
        self.status_of(number).delete()
        self._wake()
        for info in list(self._store.list(f"{self._root}announced/{number:010}.")):
            self._store.delete(info.key)
        with contextlib.suppress(BadDocument):  # that order may have any of the images
            for other in self.read_inbox().rollouts:
                with contextlib.suppress(ObjectNotFound):
                    unused_images -= self.read_rollout_order(other).digests
            for digest in unused_images:
                self._store.delete(self._image_key(digest))

    def _key_lists(self) -> list[ObjectInfo]:
        return list(self._store.list(f"{self._root}keys/"))

    def _reports_of(self, name: str) -> str:
        return f"{self._root}reports/{sha256(name.encode())}."

    def _image_key(self, digest: str) -> Key:
        return Key(f"{self._root}images/{digest}.tmi")

    def _rollout_entry_key(self, rollout: int, number: int) -> Key:
        """Return the key of a rollout's order if `number` is 0, and else of that command."""
        return Key(f"{self._root}{_ROLLOUTS}{rollout:010}.{number:010}.json")

    def _put(self, key: Key, document: Model) -> bool:
        """Store `document` unless `key` exists, and wake the server; return whether it was new."""
        is_first = self._store.put_if_absent(key, document.model_dump_json().encode())
        self._wake()  # also otherwise: a retried request may have met its own object
        return is_first


def _key_numbers(info: ObjectInfo) -> list[int]:
    """Return the numbers in an object's file name, such as [3, 1] for ``003.001.json``."""
    return [int(part) for part in info.key.path.rpartition("/")[2].split(".")[:-1]]
