"""Stores a tenant's devices and rollouts. Clients and the device server share only this.

Objects are immutable, so a document that changes is a series of numbered objects, and the highest
number is current. Everything that clients write for the server is under one prefix, so one list
request finds it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from pydantic import ValidationError

from tinymlaas.contract import wire
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.fleet import (
    Command,
    DeviceList,
    Enrolment,
    RolloutCommand,
    RolloutOrder,
    RolloutStatus,
)
from tinymlaas.storage.keys import FLEETS, Key
from tinymlaas.storage.port import ObjectInfo, ObjectNotFound, ObjectStore, StoreUnavailable

_MOST_BYTES = 128 << 20  # the list of `MOST_DEVICES` devices has about half of that
_TRIES = 50
_ENROLMENT, _ROLLOUTS, _DEVICES = "inbox/enrolment/", "inbox/rollouts/", "devices/"

M = TypeVar("M", bound=Model)


class Unreadable(StoreError):
    """A document is damaged, or in a newer format."""


@dataclass(frozen=True)
class Inbox:
    """The enrolment's version, and the count of commands for each rollout number."""

    enrolment: int
    rollouts: dict[int, int]


def number_of(rollout_id: str) -> int:
    """Return the number that a rollout's id ends with."""
    return int(rollout_id.rpartition("-")[2])


def tenants(store: ObjectStore) -> list[str]:
    """Return the tenants that have a fleet. Raises StoreError."""
    return sorted({info.key.path.split("/")[1] for info in store.list(FLEETS)})


class FleetStore:
    """One tenant's fleet. All methods raise StoreError if the store fails."""

    def __init__(self, store: ObjectStore, tenant: str) -> None:
        """Read nothing yet."""
        self._store = store
        self._root = f"{FLEETS}{tenant}/"

    def inbox(self) -> Inbox:
        """Return what clients have written."""
        enrolment, rollouts = 0, {}
        for info in self._store.list(f"{self._root}inbox/"):
            if info.key.path.startswith(self._root + _ENROLMENT):
                enrolment = _numbers(info)[0]
            else:
                rollout, command = _numbers(info)
                rollouts[rollout] = command
        return Inbox(enrolment, rollouts)

    def enrolment(self) -> Enrolment:
        """Return the keys and labels of all devices."""
        return self._newest(_ENROLMENT, Enrolment)[1] or Enrolment()

    def enrol(self, change: Callable[[Enrolment], Enrolment]) -> Enrolment:
        """Apply `change` until it has no more effect, so that concurrent writers lose no update."""
        for _ in range(_TRIES):
            number, found = self._newest(_ENROLMENT, Enrolment)
            changed = change(found or Enrolment())
            if changed == (found or Enrolment()):
                return changed
            self._supersede(_ENROLMENT, number, changed)
        raise self._contended(_ENROLMENT)

    def devices(self) -> DeviceList:
        """Return the list that a server wrote last; an empty one if none ever did."""
        return self._newest(_DEVICES, DeviceList)[1] or DeviceList()

    def devices_version(self) -> int:
        """Return the version of the list of devices."""
        return self._version(_DEVICES)

    def write_devices(self, devices: DeviceList) -> int:
        """Replace the list of devices; return its version."""
        return self._write(_DEVICES, devices)

    def put_image(self, data: bytes) -> str:
        """Store a signed image; return its digest."""
        digest = sha256(data)
        self._store.put(Key(f"{self._root}images/{digest}.tmi"), data)
        return digest

    def image(self, digest: str) -> bytes:
        """Return a signed image."""
        return self._store.get(Key(f"{self._root}images/{digest}.tmi"))

    def next_number(self) -> int:
        """Return a number that no rollout has had, not even one whose order was deleted."""
        seen = (int(info.key.path.split("/")[-2]) for info in self._versions("status/"))
        return max([0, *seen, *self.inbox().rollouts]) + 1

    def place_order(self, order: RolloutOrder) -> bool:
        """Store an order; False if another has taken its number."""
        return self._put(self._entry(number_of(order.rollout_id), 0), order)

    def order(self, rollout: int) -> RolloutOrder:
        """Return the order with this number. Raises ObjectNotFound."""
        return self._read(self._entry(rollout, 0), RolloutOrder)

    def add_command(self, rollout: int, command: Command) -> int:
        """Store a rollout's next command; return its number."""
        for _ in range(_TRIES):
            number = self.inbox().rollouts[rollout] + 1
            if self._put(self._entry(rollout, number), RolloutCommand(command=command)):
                return number
        raise self._contended(_ROLLOUTS)

    def command(self, rollout: int, number: int) -> Command:
        """Return one of a rollout's commands."""
        return self._read(self._entry(rollout, number), RolloutCommand).command

    def status(self, rollout: int) -> RolloutStatus | None:
        """Return a rollout's status; None until a server has seen its order."""
        return self._newest(f"status/{rollout:010}/", RolloutStatus)[1]

    def write_status(self, status: RolloutStatus) -> None:
        """Replace a rollout's status."""
        self._write(f"status/{number_of(status.rollout_id):010}/", status)

    def _entry(self, rollout: int, number: int) -> Key:
        return Key(f"{self._root}{_ROLLOUTS}{rollout:010}.{number:010}.json")

    def _versions(self, folder: str) -> list[ObjectInfo]:
        return list(self._store.list(self._root + folder))

    def _version(self, folder: str) -> int:
        return max((_numbers(info)[0] for info in self._versions(folder)), default=0)

    def _newest(self, folder: str, kind: type[M]) -> tuple[int, M | None]:
        for _ in range(_TRIES):
            found = self._versions(folder)
            if not found:
                return 0, None
            try:
                return _numbers(found[-1])[0], self._read(found[-1].key, kind)
            except ObjectNotFound:  # newer ones have replaced it
                continue
        raise self._contended(folder)

    def _read(self, key: Key, kind: type[M]) -> M:
        info = self._store.head(key)
        if info is not None and info.size > _MOST_BYTES:
            raise Unreadable(f"{key.path} has {info.size:,} bytes; the limit is {_MOST_BYTES:,}")
        try:
            return wire.stored(self._store.get(key), kind)
        except ValidationError as error:
            raise Unreadable(
                f"{key.path} cannot be read ({wire.faults(error)}): upgrade tinymlaas if a newer "
                "version wrote it, else delete it"
            ) from None

    def _put(self, key: Key, document: Model) -> bool:
        return self._store.put_if_absent(key, document.model_dump_json().encode())

    def _write(self, folder: str, document: Model) -> int:
        for _ in range(_TRIES):
            number = self._version(folder)
            if self._supersede(folder, number, document):
                return number + 1
        raise self._contended(folder)

    def _supersede(self, folder: str, number: int, document: Model) -> bool:
        """Write the version after `number`, and keep version `number`.

        A listing is not a snapshot: one that misses the new version must still find the old one.
        """
        if not self._put(Key(f"{self._root}{folder}{number + 1:010}.json"), document):
            return False
        for info in self._versions(folder)[:-2]:
            self._store.delete(info.key)
        return True

    def _contended(self, folder: str) -> StoreUnavailable:
        return StoreUnavailable(f"too many concurrent writes to {self._root}{folder}: try again")


def _numbers(info: ObjectInfo) -> list[int]:
    return [int(part) for part in info.key.path.rpartition("/")[2].split(".")[:-1]]
