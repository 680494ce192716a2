"""Keeps the DTLS PSK identities of a fleet's devices unique, using an index of custom identities.

A device's identity is its name, unless it was given a *custom* one. The table `store.enrolled` has
the devices, and the index `store.identities` maps each custom identity to the names of its holders.
A table's `current()` is its latest snapshot, whose ``tags[IDENTIFIED]`` counts the devices with a
custom identity.

The index only says which devices to check; the enrolment records are authoritative. An index entry
is written before the enrolment, so a killed writer leaves a spare entry, never a missing one.
"""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.patterns import IDENTITY
from tinymlaas.storage.fleet_store import IDENTIFIED, DeviceEntry, FleetStore, IdentityHolders

_Pairs = set[tuple[str, str]]  # a device's name, and an identity


@contextlib.contextmanager
def track_identity_change(store: FleetStore, new: Mapping[str, str | None]) -> Iterator[None]:
    """Update the PSK identity index around a change that gives devices keys and identities.

    `new` maps device names to identities. None keeps a device's current identity, and an empty
    string makes its name its identity.

    Raises:
        UsageError: an identity is malformed, or two devices would have the same.
    """
    enrolment = store.enrolled.current()
    custom_count = enrolment.tags.get(IDENTIFIED, 0) if enrolment else 0
    if not (custom_count or any(new.values())):  # all identities are names, so unique
        yield
        return
    for name, identity in new.items():
        if identity and not re.fullmatch(IDENTITY, identity):
            raise UsageError(
                f"the identity of {name} must be 1 to 128 ASCII characters. Give it another "
                "identity"
            )
    index = store.identities.current()
    # An earlier release may have enrolled identities without adding them to the index.
    if custom_count > (index.tags.get(IDENTIFIED, 0) if index else 0):
        _update_identity_index(store, _pairs(store.enrolled.rows(enrolment)), keep=True)
    former_identities = dict(_read_enrolled(store, new))
    # The identity that each device will have. A device without one of its own uses its name.
    final_identities = {
        n: former_identities.get(n, n) if new_identity is None else new_identity or n
        for n, new_identity in new.items()
    }
    _refuse_duplicate_identities(store, final_identities)
    _update_identity_index(store, {*final_identities.items()}, keep=True)
    touched_pairs = {*former_identities.items(), *final_identities.items()}
    try:
        yield
    except UsageError:
        _prune_identity_index(store, touched_pairs)
        raise
    _prune_identity_index(store, touched_pairs)


@contextlib.contextmanager
def track_device_removal(store: FleetStore, names: Iterable[str]) -> Iterator[None]:
    """Update the PSK identity index around the removal of these devices."""
    before = _read_enrolled(store, names)
    yield
    _prune_identity_index(store, before)


def _refuse_duplicate_identities(store: FleetStore, new_identities: Mapping[str, str]) -> None:
    """Raise UsageError if one of `new_identities`, by device name, is another device's too."""
    index_rows = store.identities.get(store.identities.current(), new_identities.values())
    # These are device names. An identity may belong to a device of that name, or to one that the
    # index lists for it.
    possible_owners = {
        *new_identities.values(),
        *(name for row in index_rows.values() for name in row.names),
    }
    owners: dict[str, str] = {}
    for name, identity in (
        *sorted(_read_enrolled(store, possible_owners - new_identities.keys())),
        *new_identities.items(),
    ):
        other = owners.setdefault(identity, name)
        if other != name and name in new_identities:
            raise UsageError(
                f"{other} and {name} would have the same PSK identity, {identity!a}: "
                "give one of them another"
            )


def _prune_identity_index(store: FleetStore, pairs: _Pairs) -> None:
    """Of these (device, PSK identity) pairs, keep in the index only those that are enrolled."""
    custom_pairs = {(name, identity) for name, identity in pairs if name != identity}
    names = {name for name, _ in custom_pairs}
    enrolled_pairs = _read_enrolled(store, names)
    if custom_pairs - enrolled_pairs:
        _update_identity_index(store, custom_pairs - enrolled_pairs, keep=False)
        # Another writer may just have enrolled one of the removed pairs.
        enrolled_pairs = _read_enrolled(store, names)
    # This also restores a pair that another writer removed before we had enrolled it.
    _update_identity_index(store, custom_pairs & enrolled_pairs, keep=True)


def _update_identity_index(store: FleetStore, pairs: _Pairs, *, keep: bool) -> None:
    """Add (device, PSK identity) pairs to the index if `keep` is set, or else remove them."""
    names_by_identity: dict[str, set[str]] = defaultdict(set)
    for name, identity in pairs:
        if name != identity:
            names_by_identity[identity].add(name)

    def edited(rows: dict[str, IdentityHolders], _: object) -> dict[str, IdentityHolders | None]:
        new_rows: dict[str, IdentityHolders | None] = {}
        for identity, names in names_by_identity.items():
            old = set(rows[identity].names if identity in rows else ())
            left = old | names if keep else old - names
            new_rows[identity] = IdentityHolders(names=tuple(sorted(left))) if left else None
        return new_rows

    if names_by_identity:
        store.identities.update_rows(names_by_identity, edited)


def _read_enrolled(store: FleetStore, names: Iterable[str]) -> _Pairs:
    """Return the (device, PSK identity) pairs that are now enrolled for these device names."""
    device_names = list(names)
    return (
        _pairs(store.enrolled.get(store.enrolled.current(), device_names).items())
        if device_names
        else set()
    )


def _pairs(entries: Iterable[tuple[str, DeviceEntry]]) -> _Pairs:
    """Return the name and PSK identity of each enrolled device that has a key."""
    return {(n, e.enrolled.identity or n) for n, e in entries if e.enrolled and e.enrolled.key}
