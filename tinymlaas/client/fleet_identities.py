"""Keeps the PSK identities of a fleet apart, by an index of those that are not a device's name.

The index is written before the enrolment. So it may name a device that does not have the identity,
but misses none that has; the enrolment has the last word.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.patterns import IDENTITY
from tinymlaas.storage.fleet_store import IDENTIFIED, Entry, FleetStore, Holders


def claim(store: FleetStore, new: Mapping[str, str | None]) -> None:
    """Note the identities that devices are about to get; None keeps a device's present one.

    Raises:
        UsageError: one is malformed, or two devices would have the same.
    """
    version = store.enrolled.current()
    identified = version is not None and bool(version.tags.get(IDENTIFIED))
    if not (identified or any(new.values())):
        return  # names cannot clash
    for name, identity in new.items():
        if identity and not re.fullmatch(IDENTITY, identity):
            raise UsageError(f"the identity of {name} must be 1 to 128 ASCII characters")
    if identified and store.identities.current() is None:  # an earlier version has set them
        _note(store, _identities(store.enrolled.rows(version)), {})
    present = _identities(store.enrolled.get(version, new).items())
    wanted = {
        name: present.get(name, name) if each is None else each or name
        for name, each in new.items()
    }
    noted = store.identities.get(store.identities.current(), wanted.values())
    others = {*wanted.values(), *(name for row in noted.values() for name in row.names)}
    present |= _identities(store.enrolled.get(version, others - new.keys()).items())
    owners: dict[str, str] = {}
    for name, identity in (present | wanted).items():
        other = owners.setdefault(identity, name)
        if other != name and (name in new or other in new):
            raise UsageError(
                f"{other} and {name} would have the same PSK identity: give one of them "
                "another with --identity"
            )
    # Who has an identity now keeps its place: the enrolment may yet be refused.
    _note(store, wanted, {identity: name for name, identity in present.items()})


def release(store: FleetStore, removed: Mapping[str, Entry]) -> None:
    """Take devices out of the index, which had these entries until they were removed."""
    own = [each for name, each in _identities(removed.items()).items() if each != name]

    def without(rows: dict[str, Holders], _: object) -> dict[str, Holders | None]:
        left = {each: set(row.names) - removed.keys() for each, row in rows.items()}
        return {each: _holders(names) if names else None for each, names in left.items()}

    if own:
        store.identities.change(own, without)


def _identities(entries: Iterable[tuple[str, Entry]]) -> dict[str, str]:
    """Return the identity of each device that has a key."""
    return {n: e.enrolled.identity or n for n, e in entries if e.enrolled and e.enrolled.key}


def _note(store: FleetStore, identities: Mapping[str, str], holders: Mapping[str, str]) -> None:
    rows = {
        identity: _holders({name, holders.get(identity, name)})
        for name, identity in identities.items()
        if identity != name
    }
    if rows:
        store.identities.change(rows, lambda *_: rows)


def _holders(names: Iterable[str]) -> Holders:
    return Holders(names=tuple(sorted(names)))
