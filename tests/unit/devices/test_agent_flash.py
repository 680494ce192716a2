"""The agent on flash as chips have it: large units, ECC, errors, damage, a factory's image."""

from __future__ import annotations

import contextlib
import itertools
import shutil
from collections.abc import Callable

import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device, PowerCut
from tinymlaas.devices import delta
from tinymlaas.module.image import Image

Maker = Callable[..., Device]
LPC55 = {"write_bytes": 512, "erase_bytes": 512, "page_bytes": 512, "ecc": 1}
PAGED = {"write_bytes": 16, "erase_bytes": 2048}


def damage(device: Device, data: bytes, place: int = 1000) -> None:
    with device.flash.open("r+b") as flash:
        flash.seek(flash.read().index(data) + place)
        flash.write(bytes([data[place] ^ 1]))


def update(device: Device, data: bytes) -> None:
    """Do as a server does, whatever the device answers."""
    device.push(data)
    for path in ("9/0/4", "9/0/10"):
        device.ask(Code.POST, path)
    device.settle()
    device.run()


@pytest.mark.parametrize("port", [LPC55, PAGED, {"write_bytes": 256, "erase_bytes": 128}])
def test_agent_writes_blocks_and_deltas_of_any_size_to_flash(
    device_with: Maker, net: Image, port: dict
) -> None:
    device = device_with(**port)
    files = [images.signed(net, SIGNER, version) for version in range(4)]
    packages = [(files[1], 0, 42), (files[2], 6, 42), (delta.encode(*files[2:], 2), 1, 65042)]
    for version, package in enumerate(packages, 1):
        assert device.push(*package) == Code.CHANGED
        assert device.set(b"e", 0) == port["erase_bytes"]
        device.ask(Code.POST, "9/0/4")
        device.ask(Code.POST, "9/0/10")
        device.settle()
        device.start()
        assert device.infer() == version


def test_agent_survives_power_cuts_on_flash_whose_torn_pages_fault(
    device_with: Maker, net: Image
) -> None:
    device, new = device_with(**LPC55), images.signed(net, SIGNER, 2)
    device.adopt(images.signed(net, SIGNER, 1))
    before = shutil.copy(device.flash, device.flash.with_name("before"))
    for cuts in itertools.count():
        device.stop()
        shutil.copy(before, device.flash)
        device.start()
        device.cut_power_after(cuts)
        with contextlib.suppress(PowerCut):
            update(device, new)
            break
        device.start()
        assert device.infer() in (1, 2), cuts
        if device.settle() == 1:
            update(device, new)
        assert device.run() == 2, cuts
    assert cuts > 20


@pytest.mark.parametrize("how", [b"w", b"W"])
def test_reported_module_survives_a_reset_after_any_failed_write(
    device_with: Maker, net: Image, how: bytes
) -> None:
    device, ends = device_with(**PAGED), set()
    device.adopt(images.signed(net, SIGNER, 1))
    for operation in itertools.count():
        former, version = device.infer(), operation + 2
        device.set(how, operation)
        update(device, images.signed(net, SIGNER, version))
        if device.set(how, -1):
            break
        runs, _, fault, _ = device.standing()
        assert (runs, fault) in ((version, 0), (former, 7)), operation
        ends.add(fault)
        device.start()
        assert device.infer() == runs, operation
    assert ends == {0, 7}  # a record that fails is written to the other page


@pytest.mark.parametrize("step", range(4))
def test_a_journal_that_wears_out_fails_the_update(device: Device, net: Image, step: int) -> None:
    device.adopt(images.signed(net, SIGNER, 1))
    steps = [
        lambda: device.push(images.signed(net, SIGNER, 2)),
        lambda: device.ask(Code.POST, "9/0/4"),
        lambda: device.ask(Code.POST, "9/0/10"),
        device.settle,
    ]
    for index, each in enumerate(steps):
        device.set(b"j", index >= step)
        each()
    assert (device.read("9/0/9"), device.standing()) == ("58", (1, 0, 7, 2))
    device.port["worn"] = 1
    device.start()
    assert (device.infer(), device.settle()) == (1, 1)


@pytest.mark.parametrize("place", [10, 90, 1000])  # signature, version, content
@pytest.mark.parametrize("running", [False, True])
def test_damaged_slot_falls_back_is_reported_and_is_reinstalled(
    device_with: Maker, net: Image, place: int, running: bool
) -> None:
    device = device_with(check_seconds=60)
    first, second = (images.signed(net, SIGNER, version) for version in (1, 2))
    device.adopt(first)
    device.adopt(second)
    damage(device, second, place)
    device.after(60) if running else device.start()
    assert (device.infer(), device.standing()) == (1, (1, 0, 8, 2))
    device.ask(Code.PUT, "9/0/2", second[:1024], block1=(0, True, 6))
    device.start()
    assert device.push(first) == Code.BAD_REQUEST
    assert device.standing() == (1, 0, 8, 2)
    device.install(delta.encode(first, second, 1), delta.CONTENT_FORMAT)
    device.settle()
    assert (device.run(), device.standing()) == (2, (2, 0, 0, 0))
    assert device.push(second) == Code.BAD_REQUEST


def test_flash_damage_does_not_restore_a_withdrawn_module(device: Device, net: Image) -> None:
    first, second = (images.signed(net, SIGNER, version) for version in (1, 2))
    device.adopt(first)
    device.adopt(second)
    device.ask(Code.POST, "26241/0/20")
    assert device.settle() == 1
    damage(device, first)
    device.start()
    assert (device.infer(), device.standing()) == (0, (0, 0, 8, 1))
    assert device.push(second) == Code.BAD_REQUEST
    device.adopt(first)
    assert device.standing() == (1, 0, 0, 0)


def test_refused_package_keeps_the_previous_module(device: Device, net: Image) -> None:
    for version in (1, 2):
        device.adopt(images.signed(net, SIGNER, version))
    assert device.push(images.signed(net, type(SIGNER).generate(), 3)) == Code.BAD_REQUEST
    assert device.ask(Code.POST, "26241/0/20").code == Code.CHANGED
    assert device.settle() == 1


@pytest.mark.parametrize("trusted", [True, False])
def test_a_factorys_image_runs_if_it_is_signed(device: Device, net: Image, trusted: bool) -> None:
    with device.flash.open("r+b") as flash:
        device.stop()
        flash.write(images.signed(net, SIGNER if trusted else type(SIGNER).generate(), 5))
    device.start()
    for _ in range(5):  # a production line switches it on, and it does not infer
        device.start()
    assert (device.settle(), device.standing()) == (5 * trusted, (5 * trusted, 2 * trusted, 0, 0))
    assert (device.run(), device.standing()) == (5 * trusted, (5 * trusted, 0, 0, 0))
    assert (device.push(images.signed(net, SIGNER, 4)) == Code.BAD_REQUEST) == trusted
    device.start()  # what was delivered but never installed is not the factory's
    assert device.infer() == 5 * trusted
