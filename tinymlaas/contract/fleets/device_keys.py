"""Defines what devices report of the keys that they trust.

A key is named by its id: the first 16 digits of its fingerprint.
"""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model


class DeviceKeys(Model):
    """The signing `keys` that a device trusts for images, from the key list with this `version`.

    `root` is the key that may sign a new list for it; it is empty if only a new firmware can change
    the device's keys.
    """

    version: int = 0
    root: str = ""
    keys: tuple[str, ...] = ()


class KeyGroup(Model):
    """A group of devices that trust the same signing `keys`; null if they do not report them.

    They are `waiting` if a newer key list is stored for them. `examples` names a few of the
    devices.
    """

    keys: DeviceKeys | None = None
    devices: int = 0
    waiting: bool = False
    examples: tuple[str, ...] = ()


class FleetKeys(Model):
    """A fleet's devices by the keys that they trust, and its key `lists`, the oldest first.

    Each list is a signed file, in hexadecimal.
    """

    groups: tuple[KeyGroup, ...] = ()
    lists: tuple[str, ...] = ()


class NewKeyList(Model):
    """A signed list of the keys that devices are to trust, as a hexadecimal string."""

    # The 512 bytes that `signing.key_list` writes.
    list: Annotated[str, Field(pattern=r"^[0-9a-fA-F]{1024}$")]
