"""Defines what devices report of the keys that they trust.

A key is named by its id: the first 16 digits of its fingerprint.
"""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model


class DeviceKeys(Model):
    """The `keys` whose images a device takes, as of the key list with this `version`.

    `root` is the key that may send it another list; empty if only a new firmware changes its keys.
    """

    version: int = 0
    root: str = ""
    keys: tuple[str, ...] = ()


class KeyGroup(Model):
    """The devices that report the same `keys`; null for those that do not report theirs.

    They are `waiting` if a newer key list is stored for them. `examples` names a few.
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
    """A key list's signed file, in hexadecimal."""

    list: Annotated[str, Field(pattern=r"^[0-9a-fA-F]{1024}$")]
