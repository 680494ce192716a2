"""Fleets that are stored in pages: what a request reads, and what earlier versions see."""

from __future__ import annotations

import contextlib
import itertools
import json
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from pydantic import ValidationError

from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract import wire
from tinymlaas.contract.client_errors import UnknownDevice
from tinymlaas.contract.errors import StoreError, UsageError
from tinymlaas.contract.fleets.devices import (
    DeviceFacts,
    DeviceList,
    DeviceStatus,
    Enrolled,
    Enrolment,
)
from tinymlaas.storage import paged_document
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import DeviceEntry, FleetStore
from tinymlaas.storage.keys import Key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectInfo

FIRST = Key("fleets/acme/inbox/enrolment/0000000001.json")


class Counting(MemoryStore):
    moved = 0

    def get(self, key: Key) -> bytes:
        self.moved += len(data := super().get(key))
        return data

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        self.moved += len(data)
        return super().put_if_absent(key, data)


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paged_document, "_PAGE_BYTES", 300)
    monkeypatch.setattr(paged_document, "INLINE_ROWS", 4)


def listed(names: list[str]) -> DeviceList:
    return DeviceList(devices=[DeviceStatus(facts=DeviceFacts(name=n), seen=1) for n in names])


def test_request_transfers_one_page_not_the_whole_fleet() -> None:
    store, names = Counting(), [f"d{n}" for n in range(20_000)]
    FleetStore(store, "acme").write_devices(listed(names))
    fleet = Fleet(FleetStore(store, "acme"))
    fleet.add(names, {"site": "oslo"})
    assert sum(info.size for info in store.list()) > 2_500_000
    for request in (
        lambda: fleet.device("d12345").labels == {"site": "oslo"},
        lambda: fleet.devices(after="d9999", limit=2).next == "d10001",
        lambda: fleet.devices(["site=none"], limit=5).next == "d1999",
        lambda: fleet.label(["d7"], {"site": "bergen"}) is None,
        lambda: fleet.remove(["d8"]) is None,
        lambda: fleet.census().total == 20_000,
    ):
        store.moved = 0
        assert request()
        assert store.moved < 500_000


def identified(identities: dict[str, str]) -> dict[str, Enrolled]:
    return {
        name: Enrolled(key=name.encode().hex().zfill(32), identity=identity)
        for name, identity in identities.items()
    }


def indexed(store: FleetStore) -> dict[str, tuple[str, ...]]:
    return {each: row.names for each, row in store.identities.rows(store.identities.current())}


def test_cost_of_a_device_with_identity_barely_grows_with_fleet_size() -> None:
    moved = []
    for count in (2_000, 20_000):
        store = Counting()
        fleet = Fleet(FleetStore(store, "acme"))
        fleet.import_keys(identified({f"d{n}": f"serial {n}" for n in range(count)}))
        store.moved = 0
        fleet.add(["new"], identity="serial 20000")
        with pytest.raises(UsageError, match="d777 and other would have the same PSK identity"):
            fleet.add(["other"], identity="serial 777")
        moved.append(store.moved)
    assert moved[1] < 1.5 * moved[0]


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(3))
def test_an_identity_is_refused_if_and_only_if_another_device_has_it(seed: int) -> None:
    chance, objects = random.Random(seed), MemoryStore()
    store = FleetStore(objects, "acme")
    fleet, names = Fleet(store), [f"d{n}" for n in range(12)]
    has = {name: f"serial {n}" for n, name in enumerate(names[:6])}
    objects.put_if_absent(FIRST, Enrolment(devices=identified(has)).model_dump_json().encode())
    offered, refusals = [*names, *(f"serial {n}" for n in range(12))], 0
    for _ in range(300):
        asked = {name: chance.choice(offered) for name in chance.sample(names, 2)}
        after, (first, _) = has | asked, asked
        if first in has and chance.random() < 0.2:
            fleet.remove([first])
            del has[first]
        elif len(set(after.values())) < len(after):
            refusals += 1
            with pytest.raises(UsageError, match="the same PSK identity"):
                fleet.import_keys(identified(asked))
        elif first in has and chance.random() < 0.3:  # refused after its identities were noted
            other_key = {first: Enrolled(key="ff" * 16, identity=asked[first])}
            with pytest.raises(UsageError, match="has another"):
                fleet.import_keys(identified(asked) | other_key)
        else:
            fleet.import_keys(identified(asked), replace=True)
            has = after
        assert {n: each.identity or n for n, each in store.read_enrolment().devices.items()} == has
    assert 50 < refusals < 250
    assert indexed(store) == {each: (name,) for name, each in has.items() if each != name}


class Interrupted(MemoryStore):
    """Lets another writer do all its work before request number `at`."""

    at, other = -1, staticmethod(lambda: None)

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        self.at -= 1
        if self.at == -1:
            with contextlib.suppress(UsageError, UnknownDevice):
                self.other()
        return super().list(prefix)


WRITES: dict[str, Callable[[Fleet], object]] = {
    "add": lambda fleet: fleet.add(["a"], identity="X"),
    "move": lambda fleet: fleet.add(["a"], identity="Y"),
    "take": lambda fleet: fleet.add(["b"], identity="Y"),
    "refused": lambda fleet: fleet.import_keys({"b": Enrolled(key="ff" * 16, identity="Y")}),
    "remove": lambda fleet: fleet.remove(["a"]),
}


@pytest.mark.parametrize(("one", "other"), list(itertools.product(WRITES, repeat=2)))
def test_two_writers_leave_no_identity_out_of_the_index(one: str, other: str) -> None:
    for at in itertools.count():
        objects = Interrupted()
        fleet = Fleet(store := FleetStore(objects, "acme"))
        fleet.import_keys(identified({"a": "X", "b": "Z"}))
        objects.at, objects.other = at, partial(WRITES[other], fleet)
        with contextlib.suppress(UsageError, UnknownDevice):
            WRITES[one](fleet)
        if objects.at >= 0:
            assert at > 3
            return
        for name, each in store.read_enrolment().devices.items():
            assert name in indexed(store)[each.identity]


def test_an_identity_that_an_earlier_version_sets_later_is_found() -> None:
    fleet = Fleet(store := FleetStore(MemoryStore(), "acme"))
    fleet.add(["a"], identity="X")
    store.enrolled.update_rows(
        ["b"], lambda *_: {"b": DeviceEntry(enrolled=identified({"b": "Y"})["b"])}
    )
    with pytest.raises(UsageError, match="b and c would have the same PSK identity"):
        fleet.add(["c"], identity="Y")


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(3))
def test_paged_fleet_behaves_like_a_dictionary(seed: int) -> None:
    chance, store, expected = random.Random(seed), MemoryStore(), {}
    fleet = Fleet(FleetStore(store, "acme"))
    pool = [f"{a}{n}" for a in ("d", "d0", 'x"\\', "") for n in range(0, 200, 7)]
    for step in range(70):
        if expected and chance.random() < 0.3:
            fleet.remove(names := chance.sample(sorted(expected), min(len(expected), 9)))
            expected = {name: each for name, each in expected.items() if name not in names}
        else:
            fleet.label(names := chance.sample(pool, chance.choice([1, 20])), {"at": str(step)})
            expected |= dict.fromkeys(names, str(step))
        found, page = [], fleet.devices(limit=11)
        while page.next:
            found, page = [*found, *page.devices], fleet.devices(after=page.next, limit=11)
        assert [*found, *page.devices] == list(fleet.devices().devices)
        assert {d.facts.name: d.labels["at"] for d in (*found, *page.devices)} == expected
        assert fleet.census().total == len(expected)
    pages = FleetStore(store, "acme").enrolled.current().pages
    assert len(list(store.list("fleets/acme/pages/"))) == len(pages) > 5


@pytest.mark.usefixtures("small_pages")
def test_concurrent_writers_and_readers_lose_nothing(tmp_path: Path) -> None:
    fleet = Fleet(FleetStore(DirectoryStore(tmp_path), "acme"))
    first = fleet.add([f"d{n}" for n in range(0, 60, 2)]).devices

    def work(number: int) -> Enrolment:
        assert first.keys() <= {each.facts.name for each in fleet.devices().devices}
        return fleet.add([f"d{number}"])

    with ThreadPoolExecutor(5) as pool:
        added = {n: each for a in pool.map(work, range(1, 60, 2)) for n, each in a.devices.items()}
    assert FleetStore(DirectoryStore(tmp_path), "acme").read_enrolment().devices == first | added


@pytest.mark.usefixtures("small_pages")
def test_device_listing_continues_when_its_pages_are_replaced() -> None:
    fleet, names = Fleet(FleetStore(MemoryStore(), "acme")), [f"d{n}" for n in range(50)]
    fleet.add(names)
    found = []
    for device in fleet.each_device()[1]:
        found.append(device.facts.name)
        fleet.label(names, {"at": device.facts.name})
    assert found == names


@pytest.mark.usefixtures("small_pages")
def test_missing_page_is_an_error_not_an_empty_fleet() -> None:
    store = MemoryStore()
    fleet = Fleet(FleetStore(store, "acme"))
    fleet.add(names := [f"d{n}" for n in range(50)])
    store.delete(next(store.list("fleets/acme/pages/")).key)
    for request in (fleet.devices, lambda: fleet.add(names)):
        with pytest.raises(StoreError, match="is missing"):
            request()


@pytest.mark.parametrize("count", [250, 900])
def test_fleet_stored_by_an_older_version_is_read_correctly(count: int) -> None:
    devices = {f"d{n}": {"key": f"{n:032x}", "labels": {"site": "oslo"}} for n in range(count)}
    objects = MemoryStore()
    objects.put_if_absent(FIRST, json.dumps({"devices": devices, "removed": {"d1": 5.0}}).encode())
    store = FleetStore(objects, "acme")
    before = store.read_enrolment()
    assert Fleet(store).device("d77").labels == {"site": "oslo"}
    store.compact_enrolment(10.0)
    assert (store.read_enrolment(), len(before.devices)) == (before, count)
    Fleet(store).label(["d1"], {"site": ""})
    *_, newest = objects.list("fleets/acme/inbox/")
    if count <= 250:
        assert len(wire.parse_stored(objects.get(newest.key), Enrolment).devices) == count
    else:
        with pytest.raises(ValidationError):
            wire.parse_stored(objects.get(newest.key), Enrolment)
    with pytest.raises(UsageError, match="not a condition"):
        Fleet(store).devices(["sight=oslo"])
