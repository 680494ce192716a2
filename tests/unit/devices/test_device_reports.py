"""What the server makes of a device's reports, when the device changes between two requests."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable

import pytest
from aiocoap import Code

from tinymlaas.contract.fleets.devices import DeviceFacts, Registration
from tinymlaas.devices import facts
from tinymlaas.devices.firmware_update import FirmwareUpdate
from tinymlaas.devices.lwm2m import CoapError
from tinymlaas.devices.packages import Package
from tinymlaas.devices.registry import Device, Registry
from tinymlaas.devices.update import DeviceSideFailure, Failed


class Quick(Device):
    async def wait_for_registration(self, seconds: float | None = None) -> None:
        pass


def registered() -> Device:
    found = Registration(location="", address=("", 0), lifetime=9, objects=(3, 5, facts.MODULE))
    return Quick(DeviceFacts(name="d", firmware="old"), found, seen=time.time())


class Updater:
    """A server whose device has object 5 (5.xml in OMA's registry).

    After each package and each Update it is in the next of `then`: state, result and firmware.
    """

    def __init__(self, then: list[tuple[int, int, str]]) -> None:
        self.registry, self.then, self.now = Registry(lambda _: None), then, (0, 0, "old")

    async def read(
        self, _: Device, path: str, wanted: Iterable[int], opaque: object = ()
    ) -> dict[int, str]:
        return {3: self.now[2]} if path == "3/0" else {3: str(self.now[0]), 5: str(self.now[1])}

    async def read_opaque(self, *_: object) -> bytes:
        return bytes(16)

    async def put(self, *_: object) -> None:
        self.now = (0, 0, self.now[2])

    async def write(self, *_: object) -> None:
        self.now = self.then.pop(0)

    execute = write

    def replace(self) -> None:
        update = FirmwareUpdate(self, registered(), 0, lambda: None, lambda: None)
        asyncio.run(update.replace(Package(b"new"), "old", lambda _: None, activated=False))


DOWNLOADED, UPDATED, FORGOTTEN = (2, 0, "old"), (0, 1, "new"), (0, 0, "old")


@pytest.mark.parametrize("result", [0, 1, 8])
def test_a_restart_before_the_update_does_not_bring_back_an_earlier_result(result: int) -> None:
    device = Updater([(0, result, "old"), DOWNLOADED, UPDATED])
    device.replace()
    assert device.now == UPDATED


@pytest.mark.parametrize(
    ("then", "failure"),
    [
        ([DOWNLOADED, (0, 8, "old")], Failed),
        ([DOWNLOADED, FORGOTTEN] * 3, Failed),
        ([DOWNLOADED, FORGOTTEN, FORGOTTEN, FORGOTTEN], DeviceSideFailure),
        ([DOWNLOADED, (0, 5, "old")] * 3, DeviceSideFailure),
    ],
)
def test_firmware_update_that_never_starts_is_not_blamed_on_the_device(
    then: list, failure: type
) -> None:
    with pytest.raises(Failed) as raised:
        Updater(then).replace()
    assert (raised.type, then) == (failure, [])


def test_module_rolled_back_between_two_blocks_is_not_seen_as_confirmed() -> None:
    answers = [{9: version, 19: "0", 22: "3", 23: "2"} for version in "21"]

    class Torn:
        registry = Registry(lambda _: None)

        async def read(self, *_: object, opaque: object = ()) -> dict[int, str]:
            return answers.pop(0)

    device = registered()
    device.has_report = False
    asyncio.run(facts.read_object(Torn(), device, facts.MODULE))
    assert (device.facts.version, device.facts.fault_with(2)) == (1, "errors")


@pytest.mark.parametrize(("code", "asked"), [(Code.SERVICE_UNAVAILABLE, 4), (Code.NOT_FOUND, 1)])
def test_report_is_read_again_after_an_error_unless_the_device_has_none(
    code: Code, asked: int
) -> None:
    paths = []

    class FailingOnce:
        registry = Registry(lambda _: None)

        async def read(self, *_: object, opaque: object = ()) -> dict[int, str]:
            return {}

        async def read_opaque(self, _: Device, path: str) -> bytes:
            paths.append(path)
            if len(paths) == 1:
                raise CoapError(path, code)
            return bytes(104)

    device = registered()
    for _ in range(2):
        asyncio.run(facts.read_object(FailingOnce(), device, facts.MODULE))
    assert paths == ["26241/0/28"] * asked
