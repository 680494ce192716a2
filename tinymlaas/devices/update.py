"""Updates one device or rolls it back, using LwM2M's object 9 (software management).

Each attempt starts from what the device reports, so that a reset of either side costs at most a
transfer. Nothing here gives up on a silent device: the rollout times it out and cancels the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from aiocoap import Code

from tinymlaas.devices import facts
from tinymlaas.devices.lwm2m import NoAnswer, Refused, Server
from tinymlaas.devices.packages import Package
from tinymlaas.devices.registry import Device
from tinymlaas.devices.resources import number

_PACKAGE, _INSTALL, _UNINSTALL, _ACTIVATE = "9/0/2", "9/0/4", "9/0/6", "9/0/10"
_RETURN = f"{facts.MODULE}/0/20"
_STATE, _RESULT, _INSTALLED = 7, 9, 4
_FAULTS = {  # by Update Result
    50: "it has no room for the image",
    51: "it has too little RAM for the module's arena",
    53: "the image is damaged, or not signed by a key that it trusts",
    54: "the image is for another core or address",
    57: "it has already run a newer module",
    58: "it cannot write its flash",
}
_SELF_TEST_FAILED = 58  # the same result, after activation
_MOST_TRANSFERS = 5
_FIRST_ANSWER_SECONDS = 10.0
_LOOK_SECONDS = 2.0  # doubles while a device tests a module; it reports as soon as it knows
_LONGEST_LOOK_SECONDS = 60.0


class Failed(Exception):
    """The update has failed; the text is the reason."""


@dataclass
class Update:
    """Work on one device for the module with `version`; `progress` is called when it advances."""

    server: Server
    device: Device
    version: int
    progress: Callable[[], None]

    async def reach(self) -> bool:
        """Return whether the device answers soon. It gets twice as long after each miss."""
        try:
            async with asyncio.timeout(_FIRST_ANSWER_SECONDS * 2 ** min(self.device.missed, 4)):
                await facts.read(self.server, self.device, facts.MODULE)
        except (NoAnswer, TimeoutError):
            self.device.missed += 1
            self.server.registry.unanswered(self.device)
            return False
        self.progress()
        return True

    async def refresh(self) -> None:
        """Read what the device runs, however long that takes."""
        while True:
            try:
                return await facts.read(self.server, self.device, facts.MODULE)
            except NoAnswer:
                await self.server.back_off(self.device)

    async def install(
        self, package_for: Callable[[int], Awaitable[Package]], sent: Callable[[Package], None]
    ) -> None:
        """Return when the device runs the module. Raises Failed.

        `package_for` returns the package for a device's current version (for 0, the whole image).
        """
        base, transfers, problem = self.device.facts.version, 0, ""
        while not self._runs():
            if transfers == _MOST_TRANSFERS:
                raise Failed(f"the update was interrupted {transfers} times: {problem}")
            package = await package_for(base)
            try:
                await self._deliver(package, sent)
                if await self._verdict(self._runs) == _SELF_TEST_FAILED:
                    raise Failed("the module failed its self-test")
                transfers, problem = transfers + 1, "it lost the image"
                continue
            except NoAnswer:
                await self.server.back_off(self.device)
            except Refused as refusal:
                if refusal.code == Code.SERVICE_UNAVAILABLE:  # a test or an inference has the slot
                    await self.device.report(_LOOK_SECONDS)
                else:
                    transfers, problem = transfers + 1, str(refusal)
                    fault = _FAULTS.get((await self._software())[1])
                    if fault and not package.is_delta:
                        raise Failed(fault) from None
                    base = 0 if fault else base  # it may run other bytes than the delta assumes
            await self.refresh()

    async def take_back(self, former: int) -> None:
        """Return when the device runs its `former` module, or none as before. Raises Failed."""
        while self._runs():
            try:
                await self.server.execute(self.device, _RETURN if former else _UNINSTALL)
                if await self._verdict(lambda: not self._runs()) is not None:
                    raise Failed("its previous module failed its self-test")
                return
            except NoAnswer:
                await self.server.back_off(self.device)
            except Refused as refusal:
                await self.device.report(_LOOK_SECONDS)
                await self.refresh()
                if refusal.code != Code.SERVICE_UNAVAILABLE and self._runs():
                    raise Failed(
                        "its previous module was overwritten: roll out the previous model again"
                    ) from None
            await self.refresh()

    def _runs(self) -> bool:
        return self.device.facts.version == self.version

    async def _deliver(self, package: Package, sent: Callable[[Package], None]) -> None:
        server, device = self.server, self.device
        await server.write(device, _PACKAGE, package.data, package.content_format, self.progress)
        sent(package)
        await server.execute(device, _INSTALL)
        await server.execute(device, _ACTIVATE)

    async def _verdict(self, reached: Callable[[], bool]) -> int | None:
        """Wait for a self-test; return None once `reached` is true, else the Update Result."""
        seconds = _LOOK_SECONDS
        while True:
            await self.device.report(seconds)
            await self.refresh()
            if reached():
                return None
            state, result = await self._software()
            if state != _INSTALLED:
                return result
            seconds = min(2 * seconds, _LONGEST_LOOK_SECONDS)

    async def _software(self) -> tuple[int, int]:
        while True:
            try:
                found = await self.server.read(self.device, "9/0", (_STATE, _RESULT))
                return number(found.get(_STATE)), number(found.get(_RESULT))
            except NoAnswer:
                await self.server.back_off(self.device)
