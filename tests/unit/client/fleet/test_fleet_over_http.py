"""Pages, streams, keys, firmware and deletion, through the HTTP API and its client."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from tests.support.devices.firmware_files import mcuboot_image, uf2
from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, served
from tinymlaas import HttpClient, RolloutPlan
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.client_errors import UnknownRollout
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.fleets.devices import (
    DeviceFacts,
    DeviceList,
    DeviceStatus,
    Enrolled,
    ImportedKeys,
)
from tinymlaas.contract.fleets.rollout_status import DeviceProgress, RolloutStatus
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore

NAMES = [f'"d/{number}' for number in range(700)]


@pytest.fixture
def store() -> FleetStore:
    made = FleetStore(MemoryStore(), "acme")
    facts = (DeviceFacts(name=n, model=("pump", "Füller")[i % 2]) for i, n in enumerate(NAMES))
    made.write_devices(DeviceList(devices=[DeviceStatus(facts=each, seen=1) for each in facts]))
    return made


@pytest.fixture
def url(store: FleetStore) -> str:
    return served(SimpleNamespace(fleet=Fleet(store)))


def test_a_whole_list_is_streamed_and_equals_its_pages(store: FleetStore, url: str) -> None:
    answer, fleet = Http(url, ACME)("GET", "/v1/devices", 200), HttpClient(url, ACME).fleet
    assert answer.headers["Transfer-Encoding"] == "chunked"
    assert answer.json() == store.read_devices().model_dump(mode="json")
    pages = [fleet.devices(["model=füller"], limit=100)]
    while pages[-1].next:
        pages.append(fleet.devices(["model=füller"], limit=100, after=pages[-1].next))
    assert [each.facts.name for page in pages for each in page.devices] == NAMES[1::2]


def test_keys_are_imported_and_not_shown_again(store: FleetStore, url: str) -> None:
    fleet = HttpClient(url, ACME).fleet
    keys = {name: Enrolled(key=f"{number:032x}") for number, name in enumerate(NAMES)}
    assert fleet.import_keys(keys) == ImportedKeys(added=700)
    assert store.read_enrolment().devices == keys
    assert fleet.add(NAMES[:1]).devices[NAMES[0]].key == ""


def test_psk_identities_are_stored_and_duplicates_refused(store: FleetStore, url: str) -> None:
    fleet = HttpClient(url, ACME).fleet
    assert fleet.add(["a"], identity="id 1").devices["a"].identity == "id 1"
    fleet.import_keys({"b": Enrolled(key="22" * 16, identity="id 2")})
    with pytest.raises(Rejection, match="same PSK identity"):
        fleet.add(["c"], identity="id 2")
    fleet.add(["a"])
    fleet.add(["d"], identity="e")
    with pytest.raises(Rejection, match="d and e would have the same PSK identity"):
        fleet.add(["e"])
    with pytest.raises(Rejection, match="d and e would have the same PSK identity"):
        fleet.import_keys({"e": Enrolled(key="33" * 16)})
    identities = {name: each.identity for name, each in store.read_enrolment().devices.items()}
    assert identities == {"a": "id 1", "b": "id 2", "d": "e"}


def test_import_changes_an_identity_only_with_replace(url: str) -> None:
    fleet = HttpClient(url, ACME).fleet
    old, new, none = ({"a": Enrolled(key="22" * 16, identity=each)} for each in ("old", "new", ""))
    assert fleet.import_keys(old) == ImportedKeys(added=1)
    assert fleet.import_keys(old) == fleet.import_keys(none) == ImportedKeys(unchanged=1)
    with pytest.raises(Rejection, match=r"a has another PSK identity .* give --replace"):
        fleet.import_keys(new)
    assert fleet.import_keys(new, replace=True) == ImportedKeys(replaced=1)


def test_uf2_firmware_is_unpacked_unless_sent_as_is(store: FleetStore, url: str) -> None:
    fleet, file = HttpClient(url, ACME).fleet, mcuboot_image(1, 2, 3)
    plan = RolloutPlan(to=("model=pump",))
    sent = [fleet.start_firmware(uf2(file), plan, as_is=as_is).firmware for as_is in (False, True)]
    assert [store.read_image(each.digest) for each in sent] == [file, uf2(file)]
    assert sum("UF2" in remark for remark in fleet.remarks) == 1


def test_firmware_rollout_is_started_read_in_pages_and_deleted(store: FleetStore, url: str) -> None:
    fleet, file = HttpClient(url, ACME).fleet, mcuboot_image(1, 2, 3)
    with pytest.raises(Rejection, match=r"of 2 kinds \(Füller; pump\)"):
        fleet.start_firmware(file)
    assert "either module images or a firmware" in Http(url, ACME).reason(
        "POST", "/v1/rollouts", 400, json={}
    )
    first, second = (
        fleet.start_firmware(file, RolloutPlan(to=("model=pump",)), name="app.bin", version=version)
        for version in (None, "v7")
    )
    assert (first.model, second.firmware.version, second.devices) == ("app.bin 1.2.3", "v7", 350)
    assert [each.rollout_id for each in fleet.rollouts(after="app-2").rollouts] == ["app-1"]

    progress = dict.fromkeys(NAMES, DeviceProgress(reason="x" * 50))
    status = RolloutStatus(rollout_id="app-2", model="", version=0, state="done", progress=progress)
    store.write_status(status)
    assert fleet.status("app-2") == status
    page = fleet.status("app-2", after=NAMES[4], limit=2)
    assert (list(page.progress), page.next) == (NAMES[5:7], NAMES[6])

    assert fleet.delete("app-2") == second
    assert store.read_image(first.firmware.digest) == file
    with pytest.raises(UnknownRollout):
        fleet.status("app-2")
    assert store.next_rollout_number() == 3
