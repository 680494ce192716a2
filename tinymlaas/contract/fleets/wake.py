"""Defines the message that wakes a device server."""

from __future__ import annotations

from typing import ClassVar, Literal

from tinymlaas.contract.base import Model
from tinymlaas.contract.envelope import Event


class Wake(Model):
    """Names the tenant whose fleet has changed."""

    tenant: str


class WakeSent(Event):
    """The store has something new for a device server: an order, a command, keys or a report."""

    TYPE: ClassVar[str] = "tinymlaas.fleet.wake.v1"
    type: Literal["tinymlaas.fleet.wake.v1"] = "tinymlaas.fleet.wake.v1"
    data: Wake
