"""Starts a device whose flash has given contents."""

from __future__ import annotations

from tests.support.devices.bench import Device

SLOT_BYTES = 1 << 16
JOURNAL = 2 * SLOT_BYTES
PAGE_BYTES = 256


def start_with(device: Device, contents: dict[int, bytes]) -> None:
    device.stop()
    with device.flash.open("r+b") as flash:
        for address, content in contents.items():
            flash.seek(address)
            flash.write(content)
    device.start()
