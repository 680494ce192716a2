"""A firmware's .bin file may cover the journal: the agent recovers, and a rollout warns."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device
from tests.support.web.api.served_api import ACME, served
from tests.unit.devices.journal_layout import JOURNAL, PAGE_BYTES, SLOT_BYTES, start_with
from tinymlaas import HttpClient
from tinymlaas.client.fleet.covered_journal import warn_of_covered_journal
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus
from tinymlaas.devices.flash_layout import find_firmware_room, layout_for_board
from tinymlaas.module.image import Image
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog

ON_TRIAL = 2
FAILED_SELFTEST = 1
CRASHED = 2
OVERLAP = 13
VECTORS = bytes.fromhex("00000220 01000108") * 50
CODE = random.Random(0).randbytes(60_000)


@pytest.mark.parametrize("newer_slot", [0, SLOT_BYTES])
def test_image_that_an_earlier_agent_left_is_rolled_back_for_good(
    device_with, net: Image, newer_slot: int
) -> None:
    device = device_with(crashed=1)
    newer = images.signed(net, SIGNER, 30)
    start_with(device, {newer_slot: newer, SLOT_BYTES - newer_slot: images.signed(net, SIGNER, 20)})
    assert device.standing() == (30, ON_TRIAL, 0, 0)
    for _ in range(3):  # the first start was a crash too
        device.crash_in_module(bytes([1, 2, 3, 0]))
    assert device.standing() == (20, ON_TRIAL, CRASHED, 30)
    start_with(device, {JOURNAL: bytes(2 * PAGE_BYTES)})
    assert device.run() == 20
    assert device.push(newer) == Code.BAD_REQUEST


def test_images_that_are_found_do_not_answer_before_their_self_test(
    device: Device, net: Image
) -> None:
    wrong = net.content[:-1] + bytes([net.content[-1] ^ 1])
    older, newer = (images.signed(net, SIGNER, each, content=wrong) for each in (2, 3))
    start_with(device, {0: older, SLOT_BYTES: newer})
    device.start()
    for version in (3, 2):
        assert device.infer() == 0
        device.after(1)
        assert device.standing()[2:] == (FAILED_SELFTEST, version)


def test_factory_image_survives_a_firmware_with_another_key(device: Device, net: Image) -> None:
    own_key = device.key
    device.key = LocalSigner.generate().public_key
    start_with(device, {0: images.signed(net, SIGNER, 2)})
    assert device.infer() == 0
    device.after(1)
    device.key = own_key
    device.start()
    assert device.run() == 2


@pytest.mark.parametrize("offset", [0, 100, PAGE_BYTES, 2 * PAGE_BYTES - 8])
def test_foreign_bytes_that_appear_after_the_start_are_kept_and_reported(
    device: Device, net: Image, offset: int
) -> None:
    assert device.standing() == (0, 0, 0, 0)
    with device.flash.open("r+b") as flash:
        flash.seek(JOURNAL + offset)
        flash.write(b"settings")
    before = device.flash.read_bytes()
    assert device.push(images.signed(net, SIGNER, 2)) != Code.CHANGED
    assert device.standing() == (0, 0, OVERLAP, 2)
    assert device.flash.read_bytes() == before


def test_cut_records_of_an_earlier_agent_are_no_overlap(device: Device, net: Image) -> None:
    cut = bytes.fromhex("01000000 00000000 ff000101 000000ff").ljust(32, b"\xff")
    start_with(device, {JOURNAL: 3 * cut})
    device.adopt(images.signed(net, SIGNER, 2))
    assert device.standing() == (2, 0, 0, 0)


@pytest.mark.parametrize(
    ("board", "kib"), [("nucleo-f446re", 64), ("stm32f4-discovery", 256), ("nucleo-f746zg", 128)]
)
def test_bin_safe_journal_lies_behind_the_firmware(board: str, kib: int) -> None:
    layout = layout_for_board(catalog.get(board), bin_safe=True)
    assert layout.journal == 0x0800_0000 + kib * 1024
    assert find_firmware_room(layout, 0x0800_0000) == [range(0x0800_0000, layout.journal)]
    assert layout.slots == layout_for_board(catalog.get(board)).slots


@pytest.mark.parametrize(
    ("board", "firmware", "warns"),
    [
        pytest.param("nucleo-f446re", VECTORS.ljust(1 << 16, b"\0") + CODE, True, id="zeros"),
        pytest.param("nucleo-f746zg", VECTORS.ljust(1 << 17, b"\xff") + CODE, True, id="ones"),
        pytest.param("nucleo-f446re", CODE, True, id="encrypted"),
        pytest.param("nucleo-f446re", CODE[: 1 << 15], False, id="short"),
        pytest.param("nucleo-f446re", VECTORS + CODE, False, id="no gap"),
        pytest.param("nucleo-l4r5zi", CODE, False, id="other chip"),
        pytest.param("our pump", CODE, False, id="unknown board"),
    ],
)
def test_warning_needs_a_file_that_spans_the_journal(
    board: str, firmware: bytes, warns: bool
) -> None:
    assert bool(warn_of_covered_journal(firmware, [board])) == warns


@pytest.mark.parametrize("over_http", [False, True])
def test_rollout_warns_of_a_covered_journal(over_http: bool) -> None:
    store = FleetStore(MemoryStore(), "acme")
    facts = DeviceFacts(name="a", model="large pump", board="nucleo-f446re")
    store.write_devices(DeviceList(devices=[DeviceStatus(facts=facts, seen=1)]))
    fleet = Fleet(store)
    if over_http:
        fleet = HttpClient(served(SimpleNamespace(fleet=fleet)), ACME).fleet
    fleet.start_firmware(CODE, version="2")
    assert sum("covers the agent's journal" in each for each in fleet.remarks) == 1
