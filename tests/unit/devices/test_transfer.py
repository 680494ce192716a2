"""A server goes on with the push that its predecessor had begun."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest

from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.devices.packages import Package
from tinymlaas.devices.registry import Device
from tinymlaas.devices.transfer import DOWNLOADING, PackageResources, Transfer


@pytest.mark.parametrize(("length", "start"), [(5000, (4096, 6)), (4096, None), (300, None)])
def test_transfer_does_not_resume_beyond_the_end_of_the_package(length: int, start: object) -> None:
    """The former server may have pushed an image, where this one chooses a delta."""
    server, reset, device = AsyncMock(), AsyncMock(), Device(DeviceFacts(name="d"))
    target = PackageResources("9/0/2", "9/0/3", 0, AsyncMock(return_value=DOWNLOADING), reset)
    transfer = Transfer(server, device, lambda: None, inherited=True, pushed=(4096, 6))
    asyncio.run(transfer.send(Package(bytes(length)), target, pull=False))
    assert (server.write.await_args.args[-1], reset.called) == (start, start is None)
