"""Over a transport of the firmware's own, the pieces of an image may repeat or be padded.

MQTT's QoS 1 delivers at least once (MQTT 3.1.1, 4.3.2), and some downloaders pad the last block.
"""

from __future__ import annotations

import ctypes
import random

import pytest

from tests.support.devices.key_lists import listing
from tests.support.devices.updater_device import (
    NOT_NEWER,
    NOT_SIGNED,
    OK,
    OUT_OF_TURN,
    ROOT,
    SIGNER,
    UpdaterDevice,
)
from tests.unit.devices.interrupted_packages import large
from tinymlaas.module.image import Image


@pytest.mark.parametrize("size", [20, 100, 240, 512, 1000, 16384])
@pytest.mark.parametrize("padding", [0, 1, 2])
def test_repeated_and_padded_pieces_give_the_whole_image(
    updater: ctypes.CDLL, net: Image, size: int, padding: int
) -> None:
    device, file, chance = UpdaterDevice(updater), large(net, 1), random.Random(size)
    file += b"\x1a" * (-len(file) % size + size * (padding - 1) if padding else 0)
    offsets = range(0, len(file), size)
    for index, at in enumerate(offsets):
        for again in (at, 0, chance.choice(offsets[: index + 1])):
            assert device.write(again, file[again : again + size], last=again == offsets[-1]) == OK
    assert device.call("activate", False) == OK
    device.infer(bytes(4))
    assert device.report().state.version == 1


def test_first_piece_of_another_image_begins_that_image(updater: ctypes.CDLL, net: Image) -> None:
    device, second = UpdaterDevice(updater), large(net, 2)
    assert device.write(0, large(net, 1)[:3000]) == device.write(0, second[:500]) == OK
    assert (device.report().received, device.report().received_version) == (500, 2)
    assert device.write(500, second[500:-1], last=True) == NOT_SIGNED


def test_first_piece_that_comes_again_after_a_reset_keeps_what_was_written(
    updater: ctypes.CDLL, net: Image
) -> None:
    device, file = UpdaterDevice(updater), large(net, 7)
    device.write(0, file[:5000])
    device.restart()
    assert device.write(0, file[:500]) == OK
    assert (device.report().received, device.report().received_version) == (4096, 7)
    assert device.write(5000, file[5000:5100]) == OUT_OF_TURN
    assert (device.write(4000, file[4000:], last=True), device.call("activate", False)) == (OK, OK)


def test_reset_within_the_next_header_leaves_the_earlier_image_open_and_names_it(
    updater: ctypes.CDLL, net: Image
) -> None:
    device, second = UpdaterDevice(updater), large(net, 2)
    assert device.write(0, large(net, 1)[:5000]) == device.write(0, second[:108]) == OK
    device.restart()
    assert (device.report().received, device.report().received_version) == (4096, 1)
    assert (device.write(0, second, last=True), device.call("activate", False)) == (OK, OK)
    device.infer(bytes(4))
    assert device.report().state.version == 2


def test_late_copies_of_earlier_messages_leave_the_open_image_alone(
    updater: ctypes.CDLL, net: Image
) -> None:
    device, keys, first = UpdaterDevice(updater), listing(1, SIGNER, root=ROOT), large(net, 1)
    assert device.call("trust", keys + bytes(100), len(keys) + 100) == OK
    device.install(first)
    device.run(10)
    device.write(0, large(net, 2)[:3000])
    assert device.write(0, first[:100]) == device.call("trust", keys, len(keys)) == NOT_NEWER
    assert device.report().received == 3000
