"""A device takes only new and whole images, and key lists, from the keys that are in force."""

from __future__ import annotations

import ctypes

import pytest

from tests.support.devices.images import signed
from tests.support.devices.key_lists import listing
from tests.support.devices.updater_device import (
    FLASH,
    NOT_NEWER,
    NOT_SIGNED,
    OK,
    ROOT,
    SIGNER,
    SLOT_BYTES,
    UpdaterDevice,
)
from tinymlaas.module.image import Image
from tinymlaas.module.signing.key_list import KeyList, sign_key_list
from tinymlaas.module.signing.keys import LocalSigner

OTHER = LocalSigner.generate()
TOO_LITTLE_RAM = 51


@pytest.fixture
def device(updater: ctypes.CDLL, net: Image) -> UpdaterDevice:
    """A device that runs version 5, and has version 2 in its other slot."""
    made = UpdaterDevice(updater)
    for version in (2, 5):
        made.install(signed(net, SIGNER, version))
        made.run(12)
    assert made.report().state.version == 5
    return made


def send_image(device: UpdaterDevice, file: bytes) -> int:
    return device.write(0, file, last=True)


def send_keys(device: UpdaterDevice, key_list: bytes) -> int:
    return device.call("trust", key_list, len(key_list))


def test_rollback_does_not_admit_old_versions_again(device: UpdaterDevice, net: Image) -> None:
    assert device.call("return") == OK
    device.run(1)
    for _ in range(2):
        assert device.report().state.version == 2
        for version in (3, 5):
            assert send_image(device, signed(net, SIGNER, version)) == NOT_NEWER
        device.restart()
    assert send_image(device, signed(net, SIGNER, 6)) == OK


def test_retired_key_keeps_its_modules_but_signs_no_new_one(
    device: UpdaterDevice, net: Image
) -> None:
    assert send_keys(device, listing(1, OTHER, root=ROOT)) == OK
    device.restart()
    assert device.report().state.version == 5
    assert send_image(device, signed(net, SIGNER, 6)) == NOT_SIGNED
    assert send_image(device, signed(net, OTHER, 6)) == OK


def test_modules_of_a_revoked_key_stop_running(device: UpdaterDevice) -> None:
    assert send_keys(device, listing(1, OTHER, revoked=(SIGNER,), root=ROOT)) == OK
    assert device.report().state.version == 0
    device.restart()
    assert device.report().state.version == 0


def test_key_list_needs_a_higher_version(device: UpdaterDevice) -> None:
    assert send_keys(device, listing(2, OTHER, root=ROOT)) == OK
    for version in (1, 2):
        assert send_keys(device, listing(version, SIGNER, root=ROOT)) == NOT_NEWER


def test_new_root_needs_the_signatures_of_both_roots(device: UpdaterDevice) -> None:
    handover = KeyList(1, OTHER.public_key, (SIGNER.public_key,))
    for signer in (ROOT, OTHER):
        assert send_keys(device, sign_key_list(handover, signer)) == NOT_SIGNED
    assert send_keys(device, sign_key_list(handover, OTHER, ROOT)) == OK


@pytest.mark.parametrize("offset", [0, 1000, -1])
def test_changed_image_is_refused(device: UpdaterDevice, net: Image, offset: int) -> None:
    file = bytearray(signed(net, SIGNER, 6))
    file[offset] ^= 1
    assert send_image(device, bytes(file)) == NOT_SIGNED


def test_image_must_fit_the_arena(device: UpdaterDevice, net: Image) -> None:
    assert send_image(device, signed(net, SIGNER, 6, arena_bytes=513)) == TOO_LITTLE_RAM
    assert send_image(device, signed(net, SIGNER, 6, arena_bytes=512)) == OK


def test_damaged_journal_record_does_not_bring_back_an_old_state(device: UpdaterDevice) -> None:
    device.flip_bit(FLASH, 2 * SLOT_BYTES + 3)  # the oldest record now has the highest number
    device.restart()
    assert device.report().state.version == 5
