"""A report that a gateway hands in counts only if its device has written it, and only once."""

from __future__ import annotations

import asyncio
import ctypes
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.devices import images
from tests.support.devices.key_lists import listing
from tests.support.devices.updater_device import KEY, OK, ROOT, SIGNER, SLOT_BYTES, UpdaterDevice
from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, served
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.errors import Rejection, VerificationError
from tinymlaas.contract.fleets.device_report import Action, LastReport, ReportAnswer, decode_report
from tinymlaas.contract.fleets.devices import DeviceList
from tinymlaas.devices.registry import Registry
from tinymlaas.devices.relay import ReportInbox
from tinymlaas.module.image import Image
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import FleetStore


class Gateway:
    """A fleet with the device ``pump``, and the part of a server that takes its reports."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.store = folder, FleetStore(DirectoryStore(folder), "local")
        self.fleet = Fleet(self.store)
        self.fleet.add(["pump"], key=KEY.hex())
        self.restart()

    def restart(self) -> None:
        self.registry = Registry(lambda _: None)
        self.registry.apply_enrolment(self.store.read_enrolment())
        self.registry.restore(self.store.read_devices().devices, None)
        self.inbox = ReportInbox(self.store, self.registry)

    def serve(self) -> None:
        """Take the stored reports, list the devices, and delete the reports."""
        self.registry.apply_enrolment(self.store.read_enrolment())
        asyncio.run(self.inbox.take_reports(()))
        devices = tuple(map(self.registry.status, self.registry.devices))
        self.store.write_devices(DeviceList(devices=devices))
        self.registry.changed.clear()
        asyncio.run(self.inbox.take_reports(()))

    def files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.folder.rglob("*") if path.is_file()}


@pytest.fixture
def gateway(tmp_path: Path) -> Gateway:
    return Gateway(tmp_path)


def test_report_lists_a_device_with_its_facts_and_counters(
    gateway: Gateway, updater: ctypes.CDLL, net: Image
) -> None:
    device = UpdaterDevice(updater)
    device.install(images.signed(net, SIGNER, 5))
    device.run(3)
    assert gateway.fleet.report(device.write_report()) == ReportAnswer(device="pump")
    gateway.serve()
    (found,) = gateway.store.read_devices().devices
    facts = found.facts
    assert (found.online, found.counters.inferences, gateway.store.report_keys()) == (True, 3, [])
    assert (facts.core, facts.fpu, facts.maker, facts.arena_bytes) == (
        "host",
        "double",
        "tests",
        512,
    )
    assert (facts.module, facts.version, facts.on_trial) == ("net", 5, True)
    assert facts.module_interface == "uint8[4]->uint8[1]"
    assert facts.trusted_keys.keys == (SIGNER.public_key.fingerprint[:16],)
    gateway.registry.expire_registrations(found.seen + 601)
    assert not gateway.registry.status("pump").online


def test_forged_report_changes_nothing(gateway: Gateway, updater: ctypes.CDLL) -> None:
    device, before = UpdaterDevice(updater), gateway.files()
    real = device.write_report()
    flipped = (real[:at] + bytes([real[at] ^ 1]) + real[at + 1 :] for at in range(len(real)))
    stranger = UpdaterDevice(updater, "valve")
    others = device.write_report(bytes(16)), stranger.write_report(), stranger.write_report(b"")
    for forged in (*flipped, *others, real[:-1], real[:50], real + b"\0", b""):
        with pytest.raises(VerificationError):
            gateway.fleet.report(forged)
    assert gateway.files() == before
    # Nor does the server take one that was put into the store.
    gateway.store.add_report("pump", LastReport.of(decode_report(real), KEY.hex()), others[0])
    gateway.serve()
    assert (gateway.registry.devices, gateway.store.report_keys()) == ({}, [])


@pytest.mark.parametrize("served_between", [False, True])
def test_replayed_report_changes_nothing(
    gateway: Gateway, updater: ctypes.CDLL, served_between: bool
) -> None:
    device, reports = UpdaterDevice(updater), []
    for _ in range(3):  # its count begins again at each start
        device.restart()
        for _ in range(2):
            reports.append(device.write_report())
            gateway.fleet.report(reports[-1])
    if served_between:
        gateway.serve()
        gateway.restart()
        assert gateway.registry.accept_report(decode_report(reports[-1])) is None
    before = gateway.files()
    for old in reports[:-1]:
        with pytest.raises(Rejection, match="has sent a later report"):
            gateway.fleet.report(old)
    assert gateway.fleet.report(reports[-1]).action is Action.NONE
    assert (gateway.files(), len(gateway.store.report_keys())) == (before, 1 - served_between)


def test_device_with_erased_flash_reports_again_with_a_new_key(
    gateway: Gateway, updater: ctypes.CDLL
) -> None:
    first, erased, key = UpdaterDevice(updater), UpdaterDevice(updater), bytes(range(64))
    first.write_report()
    gateway.fleet.report(first.write_report())
    gateway.serve()
    with pytest.raises(Rejection, match="give it a new key"):
        gateway.fleet.report(erased.write_report())
    gateway.fleet.add(["pump"], key=key.hex())
    gateway.fleet.report(UpdaterDevice(updater).write_report(key))
    gateway.serve()
    assert gateway.registry.status("pump").online


def test_report_does_not_make_a_firmwares_fallback_permanent(
    updater: ctypes.CDLL, net: Image
) -> None:
    device, versions = UpdaterDevice(updater), []
    for version, arena in ((1, 48), (2, 400)):
        device.install(images.signed(net, SIGNER, version, arena_bytes=arena))
        device.run(10)
    for arena in (100, 512):  # a firmware that is then reverted
        device.restart_with_arena(arena)
        versions.append(device.report().state.version)
    assert versions == [1, 2]


@pytest.mark.parametrize(("retains", "records"), [(False, 5), (True, 1)])
def test_reports_after_resets_write_no_flash_if_their_count_is_retained(
    updater: ctypes.CDLL, retains: bool, records: int
) -> None:
    device, numbers = UpdaterDevice(updater, retains=retains), []
    for _ in range(5):
        device.restart()
        numbers.append(LastReport.of(device.report(), KEY.hex()).number)
    assert (sorted(set(numbers)), numbers[-1][0]) == (numbers, records)


def test_devices_that_report_often_do_not_starve_the_others(
    gateway: Gateway, updater: ctypes.CDLL, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tinymlaas.devices.relay._REPORTS_A_TURN", 2)
    names = [f"valve-{number}" for number in range(5)]
    keys = {name: bytes([number]) * 16 for number, name in enumerate(names)}
    devices = {name: UpdaterDevice(updater, name) for name in names}
    for name in names:
        gateway.fleet.add([name], key=keys[name].hex())
    gateway.restart()
    for _ in range(3):
        for name, device in devices.items():
            gateway.fleet.report(device.write_report(keys[name]))
        asyncio.run(gateway.inbox.take_reports(()))
    assert sorted(gateway.registry.devices) == names


def test_report_that_does_not_fit_its_buffer_is_not_written(updater: ctypes.CDLL) -> None:
    assert UpdaterDevice(updater).write_report(size=419) == b""


def test_http_call_answers_with_keys_image_and_way_back(
    gateway: Gateway, updater: ctypes.CDLL, net: Image
) -> None:
    http, device = Http(served(SimpleNamespace(fleet=gateway.fleet)), ACME), UpdaterDevice(updater)

    def report(data: bytes = b"", status: int = 200) -> dict:
        body = {"report": (data or device.write_report()).hex()}
        return http("POST", "/v1/device-reports", status, json=body).json()

    def order(action: Action, **fields: object) -> None:
        given = ReportAnswer(device="pump", action=action, version=2, **fields)
        gateway.serve()
        gateway.registry.set_order(gateway.registry.devices["pump"], given)
        gateway.serve()

    device.install(images.signed(net, SIGNER, 1))
    old, file = device.write_report(), images.signed(net, SIGNER, 2)
    assert report()["action"] == "none"
    assert (report(old, 409)["error"], report(old[:-1], 400)["error"]) == ("conflict", "malformed")
    gateway.fleet.add_key_list(listing(1, SIGNER, root=ROOT))
    order(Action.FETCH, image=gateway.store.put_image(file), bytes=len(file))
    keys = bytes.fromhex(report()["key_list"])
    assert device.call("trust", keys, len(keys)) == OK
    image = http("GET", f"/v1/device-images/{report()['image']}", 200).content
    device.write(0, image[:700])
    assert (report()["action"], report()["offset"]) == ("fetch", 700)
    device.install(image)
    assert report()["action"] == "none"
    order(Action.BACK)
    assert (report()["action"], device.call("return"), report()["action"]) == ("back", OK, "none")
    http("GET", f"/v1/device-images/{'0' * 64}", 404)


def test_overlap_in_a_devices_flash_is_listed(gateway: Gateway, updater: ctypes.CDLL) -> None:
    device = UpdaterDevice(updater)
    device.flip_bit(0, 2 * SLOT_BYTES + 100)  # in the journal, which has no record yet
    gateway.fleet.report(device.write_report())
    gateway.serve()
    assert gateway.fleet.device("pump").facts.flash_overlap
