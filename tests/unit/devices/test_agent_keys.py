"""The agent's C code reports its keys, and takes signed lists that replace them."""

from __future__ import annotations

import ctypes
import itertools
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device, PowerCut, compile_bench
from tests.support.devices.key_lists import (
    NEW_ROOT,
    PORT,
    ROOT,
    SECOND,
    THIRD,
    expected,
    listing,
    report,
    send,
)
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.module.image import Image
from tinymlaas.module.signing import device_signature, dsse, key_list
from tinymlaas.module.signing.keys import LocalSigner

LPC55 = {**PORT, "write_bytes": 512, "erase_bytes": 512, "ecc": 1}
REVOKED = 10
Maker = Callable[..., Device]


@pytest.fixture
def device(device_with: Maker, net: Image) -> Device:
    made = device_with(**PORT)
    made.adopt(images.signed(net, SIGNER, 1))
    return made


@pytest.mark.parametrize("size", [0, 4, 6])
def test_key_list_replaces_the_keys_and_keeps_the_running_module(
    device: Device, net: Image, size: int
) -> None:
    assert report(device) == expected(0, SIGNER)
    assert send(device, listing(1, THIRD, SECOND), size) == Code.CHANGED
    assert send(device, listing(2, SECOND), size) == Code.CHANGED
    device.start()
    assert (report(device), device.infer()) == (expected(2, SECOND), 1)
    for retired in (SIGNER, THIRD):
        assert device.push(images.signed(net, retired, 2)) == Code.BAD_REQUEST
    device.adopt(images.signed(net, SECOND, 2))
    assert device.ask(Code.POST, "26241/0/20").code == Code.CHANGED
    assert device.settle() == 1  # the way back is still open


def test_replayed_forged_and_empty_key_lists_change_nothing(device: Device, net: Image) -> None:
    first, second = listing(5, SIGNER, THIRD), listing(6, SECOND)
    assert (send(device, first), send(device, second)) == (Code.CHANGED, Code.CHANGED)
    good, flash = listing(7, THIRD), device.flash.read_bytes()

    def with_count(count: int) -> bytes:
        body = good[128:132] + struct.pack("<I", count) + good[136:]
        return 2 * device_signature.sign(ROOT, dsse.pae(key_list.PAYLOAD_TYPE, body)) + body

    nobodys = key_list.KeyList(7, NEW_ROOT.public_key, (THIRD.public_key,))
    refused = [
        first,
        second,
        listing(7, THIRD, root=SECOND),  # a key for images cannot change the keys
        listing(7, THIRD, by=SECOND),
        key_list.sign_key_list(nobodys, ROOT),  # the new root has not signed
        with_count(0),
        with_count(5),
        good[:-1],
        good + b"\0",
        *(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in range(0, 512, 29)),
    ]
    for data in refused:
        assert send(device, data) == Code.BAD_REQUEST
    assert (report(device), device.flash.read_bytes()) == (expected(6, SECOND), flash)
    assert device.push(images.signed(net, ROOT, 2)) == Code.BAD_REQUEST  # nor the root run code
    assert send(device, with_count(1)) == Code.CHANGED


def test_root_key_can_be_handed_over_to_a_new_root(device: Device) -> None:
    later = listing(2, THIRD, root=NEW_ROOT)
    assert send(device, later) == Code.BAD_REQUEST
    assert send(device, listing(1, SECOND, root=NEW_ROOT, by=ROOT)) == Code.CHANGED
    device.start()
    assert send(device, listing(9, SIGNER)) == Code.BAD_REQUEST
    assert send(device, later) == Code.CHANGED
    assert (report(device), device.infer()) == (expected(2, THIRD, root=NEW_ROOT), 1)


def test_revoking_a_stolen_key_undoes_what_it_has_done(device: Device, net: Image) -> None:
    highest = 2**32 - 1
    send(device, listing(1, SECOND, THIRD))
    device.adopt(images.signed(net, THIRD, highest))
    assert send(device, listing(2, SECOND, revoked=(THIRD,), newest=50)) == Code.CHANGED
    for _ in range(2):
        assert (device.infer(), device.standing()) == (1, (1, 0, REVOKED, highest))
        device.start()
    assert device.ask(Code.POST, "26241/0/20").code == Code.METHOD_NOT_ALLOWED
    assert device.push(images.signed(net, SECOND, 50)) == Code.BAD_REQUEST
    device.adopt(images.signed(net, SECOND, 51))

    # A key that was only retired so far is revoked, and the module behind it goes too.
    send(device, listing(3, NEW_ROOT))
    assert device.infer() == 51
    send(device, listing(4, NEW_ROOT, revoked=(SECOND, SIGNER)))
    assert (device.infer(), device.standing()) == (0, (0, 0, REVOKED, 51))


def test_key_list_does_not_readmit_older_modules(device: Device, net: Image) -> None:
    device.adopt(images.signed(net, SIGNER, 500))
    send(device, listing(1, SIGNER, newest=100))
    assert device.read("26241/0/11") == "500"


def test_a_package_that_the_former_keys_admitted_is_dropped(device: Device, net: Image) -> None:
    assert device.push(images.signed(net, SIGNER, 2)) == Code.CHANGED
    assert device.ask(Code.POST, "9/0/4").code == Code.CHANGED
    send(device, listing(1, SECOND))
    for _ in range(2):
        assert device.ask(Code.POST, "9/0/10").code == Code.METHOD_NOT_ALLOWED
        device.start()
    device.install(images.signed(net, SECOND, 2))
    assert send(device, listing(2, THIRD)) == Code.SERVICE_UNAVAILABLE  # until its self-test


@pytest.mark.parametrize("port", [PORT, LPC55], ids=["plain", "ecc"])
@pytest.mark.parametrize("fault", [b"c", b"w", b"W"], ids=["power cut", "failing", "lying"])
def test_write_fault_leaves_either_the_old_or_the_new_key_list(
    device_with: Maker, net: Image, port: dict[str, object], fault: bytes
) -> None:
    device = device_with(**port)
    device.adopt(images.signed(net, SIGNER, 1))
    send(device, listing(1, SECOND))
    device.adopt(images.signed(net, SECOND, 200))
    before, new = device.flash.read_bytes(), listing(2, THIRD, revoked=(SECOND,))
    states = [(expected(1, SECOND), 200, "200"), (expected(2, THIRD), 1, "100")]
    for operation in itertools.count():
        device.stop()
        device.flash.write_bytes(before)
        device.start()
        device.set(fault, operation)
        try:
            taken = send(device, new) == Code.CHANGED
            assert report(device) == states[taken][0]
            untouched = taken and (fault == b"c" or device.set(fault, -1))
        except PowerCut:
            taken = untouched = False
        device.start()
        state = report(device), device.infer(), device.read("26241/0/11")
        assert state in states[taken:]
        send(device, new)
        assert (report(device), device.infer()) == states[1][:2]
        if untouched:
            break
    assert operation >= 2  # the list and its record were both hit


@pytest.mark.parametrize("port", [PORT, LPC55], ids=["plain", "ecc"])
def test_key_list_survives_power_cuts_while_the_journal_moves(
    device_with: Maker, port: dict[str, object]
) -> None:
    device, cuts = device_with(**port), 0
    send(device, listing(1, SECOND))
    for operation in itertools.islice(itertools.cycle((0, 1, 2, 3, 40)), 15):
        device.cut_power_after(operation)
        with pytest.raises(PowerCut):  # noqa: PT012 - one of the records meets the cut
            while True:
                device.ask(Code.POST, "9/0/6")
        device.start()
        cuts += report(device) == expected(1, SECOND)
    assert cuts == 15


def test_new_firmware_overrides_a_stolen_root_key(device: Device) -> None:
    def with_firmware(root: LocalSigner, version: int) -> bytes:
        device.port |= {"root": root.public_key.point.hex(), "keys_version": version}
        device.start()
        return report(device)

    send(device, listing(7, SECOND, root=THIRD, by=ROOT))
    assert with_firmware(ROOT, 8) == expected(7, SECOND, root=THIRD)
    assert with_firmware(THIRD, 8) == expected(7, SECOND, root=THIRD)
    assert with_firmware(NEW_ROOT, 8) == expected(8, SIGNER, root=NEW_ROOT)
    assert send(device, listing(8, SECOND, root=NEW_ROOT)) == Code.BAD_REQUEST


def test_ports_without_key_list_support_report_it(device_with: Maker) -> None:
    released, small = device_with(), device_with(**{**PORT, "page_bytes": 512})
    assert report(released) == b""
    assert report(small) == bytes(12) + bytes.fromhex(SIGNER.public_key.key_id)
    for device in (released, small):
        assert send(device, listing(1, SECOND)) == Code.BAD_REQUEST


def test_port_with_a_root_but_its_own_verify_takes_no_key_list(device_with: Maker) -> None:
    device = device_with(**PORT, keeps_verify=1)
    assert (send(device, listing(1, SECOND)), report(device)) == (Code.BAD_REQUEST, b"")


def test_failing_to_store_a_key_list_triggers_no_report(device_with: Maker) -> None:
    """The server answers each report with the list, so the two would never stop."""
    device = device_with(**PORT)
    device.register()
    device.set(b"j", 1)
    assert send(device, listing(1, SECOND)) == Code.INTERNAL_SERVER_ERROR
    device.set(b"j", 0)
    device.after(1)
    assert not device.sent
    assert send(device, listing(1, SECOND)) == Code.CHANGED
    device.after(1)
    assert [each.opt.uri_path for each in device.messages()] == [("rd", "a7")]


_OWN_TRANSPORT = """
#include "firmware_crypto.h"
#include "keys.h"
#include "updater.h"

static _Alignas(16) uint8_t flash[4][1024];
static struct tinymlaas_agent agent;

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    return memset((void *)at, 0xff, bytes);
}

static bool program(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    return memcpy((void *)at, data, bytes);
}

static const struct tinymlaas_port port = {
    .slots = {flash[0], flash[1]}, .slot_bytes = 1024, .journal = flash[2], .page_bytes = 1024,
    .write_bytes = 8, .erase = erase, .write = program, .hash = tinymlaas_hash, .core = "host",
    .keys = TINYMLAAS_KEYS, .verify_with = tinymlaas_verify,
};

int trust(const uint8_t *list, uint32_t bytes, uint8_t *report)
{
    tinymlaas_updater_start(&agent, &port);
    int result = tinymlaas_updater_trust(&agent, list, bytes);
    tinymlaas_updater_keys(&agent, report);
    return result;
}
"""


def test_custom_transport_firmware_takes_key_lists_with_exported_keys(tmp_path: Path) -> None:
    folder = tmp_path / "agent"
    export_agent_sources(folder, None, [SIGNER.public_key], root=ROOT.public_key, keys_version=5)
    (folder / "own.c").write_text(_OWN_TRANSPORT)
    sources = ("own.c", "updater.c", "slots.c", "module.c", "p256.c", "sha256.c")
    command = ["gcc", "-shared", "-fPIC", "-DTINYMLAAS_WITHOUT_LWM2M", *sources, "-o", "own.so"]
    subprocess.run(command, cwd=folder, check=True)
    trust, said = ctypes.CDLL(str(folder / "own.so")).trust, ctypes.create_string_buffer(76)
    for data, result, keys in (
        (listing(5, SECOND), 57, expected(5, SIGNER)),
        (listing(6, SECOND, by=THIRD), 53, expected(5, SIGNER)),
        (listing(6, SECOND), 0, expected(6, SECOND)),
        (b"no list", 54, expected(6, SECOND)),
    ):
        assert (trust(data, len(data), said), said.raw[:20]) == (result, keys)


@pytest.mark.slow
def test_key_list_works_with_a_small_write_buffer(tmp_path: Path) -> None:
    program = compile_bench(tmp_path, "-O0", "-DTINYMLAAS_WRITE_BYTES=256")
    device = Device(program, tmp_path / "flash", SIGNER.public_key, {**PORT, "write_bytes": 256})
    try:
        assert send(device, listing(1, SECOND, THIRD), 2) == Code.CHANGED
        for _ in range(5):
            device.ask(Code.POST, "9/0/6")
        device.start()
        assert report(device) == expected(1, SECOND, THIRD)
    finally:
        device.stop()
