"""Reads and changes a tenant's device records, at a cost independent of the size of the fleet.

The store has two tables with a row for each device. The device server writes `listed`, with what
devices have reported. Clients write `enrolled`, with the keys and labels that the owner has set. A
table's `tags` are stored counts of its rows, such as of those that are online.

`to` is a list of conditions that select devices, as in the option ``--to``. A fleet is *served*
while a device server is running for it; otherwise no device counts as online.
"""

from __future__ import annotations

import contextlib
import heapq
import hmac
import itertools
import re
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tinymlaas.client.fleet import fleet_identities
from tinymlaas.contract.client_errors import UnknownDevice
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets import device_conditions
from tinymlaas.contract.fleets.devices import (
    ABSENT_SECONDS,
    BOARD_LABEL,
    MAX_DEVICES,
    DeviceFacts,
    DeviceList,
    DeviceStatus,
    Enrolled,
    Enrolment,
    ImportedKeys,
)
from tinymlaas.contract.patterns import DEVICE, LABEL_NAME
from tinymlaas.storage.fleet_store import (
    ENROLLED,
    LABEL,
    ONLINE,
    RUNS,
    DeviceEntry,
    FleetStore,
)
from tinymlaas.storage.paged_document import sort_key
from tinymlaas.targets.reported import facts_from_profile

MAX_VALUE = 120
MAX_LABELS = 32
MAX_TOTAL_LABEL_CHARS = 16 << 20  # that one call sets, of all its devices together
SEED_BYTES = 32
_KEY_BYTES = 16
_MAX_SCANNED_PER_PAGE = 2000  # devices for one page, however few of them match
_NO_SERVER = "no device server is running: start 'python -m tinymlaas.devices'"
_NOT_ENROLLED = Enrolled()


@dataclass(frozen=True)
class Census:
    """Device counts of a fleet: at least `total`, and `running` by module and version."""

    total: int
    online: int
    running: dict[tuple[str, int], int]


class Devices:
    """The methods of `Fleet` that list, enrol, label and remove devices; may raise StoreError."""

    def __init__(self, store: FleetStore, remarks: list[str] | None = None) -> None:
        """Use the fleet's `store`, without reading it yet; user notes go into `remarks`."""
        self._store = store
        self.remarks = [] if remarks is None else remarks

    def devices(
        self, to: Sequence[str] = (), *, after: str | None = None, limit: int | None = None
    ) -> DeviceList:
        """List, by name, the devices that meet all conditions `to`, such as ``board=nucleo-*``.

        With a `limit`, one page is returned, starting after the name `after`. A page may be short
        or empty and still have a `next`.

        Raises:
            UsageError: a condition is malformed, or names neither a fact nor a label.
        """
        head, all_devices = self._iterate_matching_devices(to, after)
        matching: list[DeviceStatus] = []
        last = None
        for scanned, device in enumerate(all_devices):
            if (
                limit is not None
                and scanned
                and (len(matching) >= limit or scanned >= _MAX_SCANNED_PER_PAGE)
            ):
                return head.model_copy(update={"devices": tuple(matching), "next": last})
            last = device.facts.name
            if device.meets(to):
                matching.append(device)
        return head.model_copy(update={"devices": tuple(matching)})

    def each_device(
        self, to: Sequence[str] = (), *, after: str | None = None
    ) -> tuple[DeviceList, Iterator[DeviceStatus]]:
        """List devices like `devices`, but as the list's header and a lazy iterator."""
        head, all_devices = self._iterate_matching_devices(to, after)
        return head, (device for device in all_devices if device.meets(to))

    def device(self, name: str) -> DeviceStatus:
        """Return the status of the device with this name, or raise UnknownDevice."""
        return self._read_devices_by_name([name])[0]

    def census(self) -> Census:
        """Count the fleet's devices from stored totals, without reading each device's record."""
        device_list = self._store.listed.current()
        enrolled = self._store.enrolled.current()
        tags = device_list.tags if device_list else {}
        running = {}
        for tag, count in tags.items():
            if tag.startswith(RUNS):
                version, _, module = tag.removeprefix(RUNS).partition(" ")
                running[module, int(version)] = count
        total = max(
            device_list.count if device_list else 0,
            enrolled.tags.get(ENROLLED, 0) if enrolled else 0,
        )
        served = self._is_served(device_list.head if device_list else DeviceList())
        # Without a running server, `served` is False and the count of online devices becomes 0.
        return Census(total, tags.get(ONLINE, 0) * served, running)

    def add(
        self,
        names: Sequence[str],
        labels: Mapping[str, str] | None = None,
        key: str | None = None,
        *,
        new_keys_only: bool = False,
        identity: str | None = None,
        seed: bytes | None = None,
    ) -> Enrolment:
        """Give each device a key for DTLS, unless it has one; return their keys and labels.

        `key`, in hexadecimal, replaces that of a single device. A device with a key cannot register
        without it. With `new_keys_only`, a key that a device had already is returned empty.
        `identity` is the PSK identity of a single device, if that is not its name. New keys are
        derived from `seed`, a random secret, so a call that is repeated with it returns them again.

        Raises:
            UsageError: a name, a label or the key is malformed.
        """
        if key is not None:
            key = re.sub(r"^0x|[\s:]", "", key.lower())
            if not re.fullmatch(r"([0-9a-f]{2}){16,64}", key):
                raise UsageError(
                    "a device's DTLS key has 16 to 64 bytes, written as hexadecimal digits. Give "
                    "a key of that form"
                )
            if len(names) != 1:
                raise UsageError("each device needs its own key: give only one name with a key")
        labelled = _same_labels_for(names, labels or {})
        seed = seed or secrets.token_bytes(SEED_BYTES)
        new_keys = {name: key or _derive_device_key(seed, name) for name in names}
        if identity is not None and len(names) != 1:
            raise UsageError(
                "each device needs its own identity: give only one name with a PSK identity"
            )
        enrolled_devices = self._enrol(
            labelled,
            lambda name, old: key or old.key or new_keys[name],
            {} if identity is None else dict.fromkeys(names, identity),
        )
        already_keyed = [
            name for name, device in enrolled_devices.items() if device.key != new_keys[name]
        ]
        if new_keys_only:
            enrolled_devices |= {
                name: enrolled_devices[name].model_copy(update={"key": ""})
                for name in already_keyed
            }
        elif already_keyed:
            which = (
                already_keyed[0]
                if len(already_keyed) == 1
                else f"{len(already_keyed):,} of the devices"
            )
            self.remarks.append(f"{which} had a key already, which is unchanged: --key replaces it")
        return Enrolment(devices=enrolled_devices)

    def import_keys(
        self, devices: Mapping[str, Enrolled], *, replace: bool = False
    ) -> ImportedKeys:
        """Import the DTLS keys and labels that devices got at the factory, either all or none.

        Raises:
            UsageError: one is malformed, or has another key or identity and `replace` is not set.
        """
        outcomes: dict[str, str] = {}
        owners: dict[str, str] = {}
        for name, device in devices.items():
            if not device.key:
                raise UsageError(
                    f"device {name[:120]!a} has no key to import. Give it a key, or leave the "
                    "device out"
                )
            if owners.setdefault(device.key, name) != name:
                both = f"{owners[device.key][:120]!a} and {name[:120]!a}"
                raise UsageError(f"{both} have the same key: each device needs its own")

        def key_of(name: str, old: Enrolled) -> str:
            new = devices[name]
            identity_changes = new.identity not in ("", old.identity or name)
            changed_credential = (
                "key" if old.key != new.key else "PSK identity" if identity_changes else ""
            )
            if old.key and changed_credential and not replace:
                raise UsageError(
                    f"{name} has another {changed_credential} on record than the one that you "
                    "import. Check the device's name, or give --replace to replace such keys"
                )
            outcomes.setdefault(
                name, "added" if not old.key else "replaced" if changed_credential else "unchanged"
            )
            return new.key

        identities = {
            name: imported_device.identity
            for name, imported_device in devices.items()
            if imported_device.identity
        }
        self._enrol(
            {name: imported_device.labels for name, imported_device in devices.items()},
            key_of,
            identities,
        )
        return ImportedKeys(**Counter(outcomes.values()))

    def label(self, names: Sequence[str], labels: Mapping[str, str]) -> None:
        """Set labels on devices, registered or not. An empty value removes a label.

        Raises:
            UsageError: a name or label is malformed.
        """
        self._enrol(_same_labels_for(names, labels), lambda _, old: old.key, None)

    def remove(self, names: Sequence[str]) -> None:
        """Delete devices with their keys and labels, which ends their sessions.

        Raises UnknownDevice if one does not exist.
        """
        self._read_devices_by_name(sorted(names))
        gone = dict.fromkeys(names, DeviceEntry(removed=time.time()))
        with fleet_identities.track_device_removal(self._store, names):
            self._store.update_enrolment(names, lambda *_: gone)

    def _is_served(self, header: DeviceList) -> bool:
        """Return whether a device server has recently written the list; if not, add a remark."""
        served = bool(header.server) and time.time() - header.written < ABSENT_SECONDS
        if not served and _NO_SERVER not in self.remarks:
            self.remarks.append(_NO_SERVER)
        return served

    def _read_devices_by_name(self, names: Sequence[str]) -> list[DeviceStatus]:
        """Return the status of each named device, in order. Raises UnknownDevice."""
        store = self._store
        device_list = store.listed.current()
        entries = store.enrolled.get(store.enrolled.current(), names)
        rows = store.listed.get(device_list, names)
        served = self._is_served(_device_list_header(device_list))
        statuses = []
        for name in names:
            if (device := _device_status(name, rows.get(name), entries.get(name), served)) is None:
                raise UnknownDevice(
                    f"there is no device {name[:120]!a}: see 'tinymlaas devices list'"
                )
            statuses.append(device)
        return statuses

    def _iterate_matching_devices(
        self, to: Sequence[str], after: str | None
    ) -> tuple[DeviceList, Iterator[DeviceStatus]]:
        """Return the list's header, and all devices after the name `after`, from both tables.

        The conditions `to` are only validated here. The caller filters by them, so that it can
        count the devices that it has scanned.
        """
        store = self._store
        device_list = store.listed.current()
        enrolled = store.enrolled.current()
        _check_conditions(to, enrolled.tags if enrolled else ())
        served = self._is_served(_device_list_header(device_list))
        sides: list[Iterator[tuple[str, Any]]] = [
            store.listed.rows(device_list, after),
            store.enrolled.rows(enrolled, after),
        ]

        def every() -> Iterator[DeviceStatus]:
            # Both tables are sorted by name, so a merge brings a device's two rows together.
            merged = heapq.merge(*sides, key=lambda item: sort_key(item[0]))
            for name, items in itertools.groupby(merged, key=lambda item: item[0]):
                rows = {type(row): row for _, row in items}
                if device := _device_status(
                    name, rows.get(DeviceStatus), rows.get(DeviceEntry), served
                ):
                    yield device

        return _device_list_header(device_list), every()

    def _enrol(
        self,
        labels: Mapping[str, Mapping[str, str]],
        key_of: Callable[[str, Enrolled], str],
        identities: Mapping[str, str] | None,
    ) -> dict[str, Enrolled]:
        """Store each device's `labels`, and the DTLS key that `key_of` returns for its entry.

        `identities` is None if no device gets a key.
        """
        for name in labels:
            _check_name(name)
        # Many devices may share one mapping, which is then checked and copied once.
        distinct = {id(label_set): label_set for label_set in labels.values()}
        checked = {key: _validate_labels(label_set) for key, label_set in distinct.items()}
        valid_labels = {name: checked[id(label_set)] for name, label_set in labels.items()}
        latest_rollout = self._store.read_inbox().latest_rollout

        def change(old: dict[str, DeviceEntry], tags: Mapping[str, int]) -> dict[str, DeviceEntry]:
            new = {}
            count = tags.get(ENROLLED, 0)
            for name, new_labels in valid_labels.items():
                entry = old.get(name) or DeviceEntry()
                before = entry.enrolled or _NOT_ENROLLED
                merged_labels = {
                    label: value for label, value in (before.labels | new_labels).items() if value
                }
                if len(merged_labels) > MAX_LABELS:
                    raise UsageError(
                        f"{name} would have more than {MAX_LABELS} labels. Give it fewer"
                    )
                if (count := count + (entry.enrolled is None)) > MAX_DEVICES:
                    raise UsageError(
                        f"a tenant has at most {MAX_DEVICES:,} devices. Give fewer, or remove "
                        "unused ones with 'tinymlaas devices remove'"
                    )
                key = key_of(name, before)
                identity = (identities or {}).get(name, before.identity)
                if identity == name:
                    identity = ""
                enrolled = before.model_copy(
                    update={"key": key, "labels": merged_labels, "identity": identity}
                )
                new[name] = DeviceEntry(
                    enrolled=enrolled,
                    removed=entry.removed,
                    joined_after=entry.joined_after if entry.enrolled else latest_rollout,
                )
            return new

        with contextlib.ExitStack() as identity_tracking:
            if identities is not None:
                new_identities = {name: identities.get(name) for name in valid_labels}
                identity_tracking.enter_context(
                    fleet_identities.track_identity_change(self._store, new_identities)
                )
            stored_entries = self._store.update_enrolment(valid_labels, change)
        return {name: stored_entries[name].enrolled or _NOT_ENROLLED for name in valid_labels}


def _derive_device_key(seed: bytes, name: str) -> str:
    return hmac.digest(seed, name.encode(errors="replace"), "sha256")[:_KEY_BYTES].hex()


def _device_list_header(device_list: Any) -> DeviceList:
    head: DeviceList = device_list.head if device_list else DeviceList()
    # An idle server writes a future time, so that it counts as running while it stays silent.
    return head.model_copy(update={"written": min(head.written, time.time())})


def _device_status(
    name: str, status: DeviceStatus | None, entry: DeviceEntry | None, served: bool
) -> DeviceStatus | None:
    """Merge the device server's record of a device with the labels that its owner has enrolled."""
    enrolled = entry.enrolled if entry else None
    labels = enrolled.labels if enrolled else {}
    # A record from before the device was removed no longer counts.
    if status is None or (entry and status.seen < entry.removed):
        return DeviceStatus(facts=DeviceFacts(name=name), labels=labels) if enrolled else None
    if status.labels == labels and (served or not status.online):
        return status
    return status.model_copy(update={"labels": labels, "online": served and status.online})


def _check_conditions(conditions: Sequence[str], tags: Iterable[str]) -> None:
    if isinstance(conditions, str):
        raise UsageError("give conditions as a list, such as ['board=nucleo-*']")
    device_conditions.check_size(conditions)
    labels = sorted(tag.removeprefix(LABEL) for tag in tags if tag.startswith(LABEL))
    condition_names = [*DeviceFacts.model_fields, *labels]
    for condition in conditions:
        name, equals, _ = condition.lower().partition("=")
        if not equals or name not in condition_names:
            raise UsageError(
                f"{condition[:80]!a} is not a condition: write NAME=PATTERN, with a label that "
                f"'tinymlaas devices label' has set or a fact ({', '.join(condition_names[:40])})"
            )


def _same_labels_for(
    names: Sequence[str], labels: Mapping[str, str]
) -> dict[str, Mapping[str, str]]:
    if isinstance(names, str):
        raise UsageError("give the names of devices as a list")
    if len(names) > MAX_DEVICES:
        raise UsageError(
            f"a tenant has at most {MAX_DEVICES:,} devices. Give fewer, or remove unused ones with "
            "'tinymlaas devices remove'"
        )
    # Each device gets a copy, so a short request could ask for gigabytes. As JSON, a label has six
    # characters besides its name and value.
    size = sum(len(label) + len(value) + 6 for label, value in labels.items())
    if len(names) * size > MAX_TOTAL_LABEL_CHARS:
        raise UsageError(
            f"these labels take more than {MAX_TOTAL_LABEL_CHARS >> 20} MiB for {len(names):,} "
            "devices: label fewer devices at a time"
        )
    return dict.fromkeys(names, labels)


def _check_name(name: str) -> None:
    if not re.fullmatch(DEVICE, name):
        raise UsageError(
            f"{name[:130]!a} is not a device name: 1 to 120 ASCII characters, without blanks. "
            "Choose another name"
        )


def _validate_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Validate device labels, and return them with their names in lower case."""
    lowered_labels = {label.lower(): value for label, value in labels.items()}
    for label, value in lowered_labels.items():
        if len(value) > MAX_VALUE or not value.isprintable():
            raise UsageError(
                f"label {label[:80]} takes up to {MAX_VALUE} printable characters. Give it another "
                "value"
            )
        if label == BOARD_LABEL:
            if value and not facts_from_profile(value.lower()):
                raise UsageError(f"there is no board {value[:80]!a}: see 'tinymlaas boards'")
        elif label in DeviceFacts.model_fields:
            raise UsageError(f"devices report '{label}' themselves: choose another label")
        if not re.fullmatch(LABEL_NAME, label):
            raise UsageError(
                f"{label[:80]!a} is not a label: a letter, then up to 62 of a-z0-9_.-. Choose "
                "another name"
            )
    return lowered_labels
