"""Updates one device's firmware, using LwM2M's object 5 (LwM2M 1.1 core, E.6).

As with a module, each attempt starts from what the device reports, and the rollout times it out.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field

from aiocoap import Code

from tinymlaas.devices import facts
from tinymlaas.devices.lwm2m import TEXT, CoapError, NoAnswer
from tinymlaas.devices.packages import OPAQUE, Package
from tinymlaas.devices.resources import to_int
from tinymlaas.devices.transfer import PackageResources, TransferInterrupted
from tinymlaas.devices.update import MAX_REFUSALS, DeviceSideFailure, Failed, Update

_OBJECT = "5/0"
_PACKAGE = "5/0/0"
_URI = "5/0/1"
_UPDATE = "5/0/2"
# Resource ids of object 5.
_STATE = 3
_RESULT = 5
_DELIVERY = 9
_PULL_ONLY = 0
# Values of the resource State, and then of Update Result.
_IDLE, _DOWNLOADING, _DOWNLOADED, _UPDATING = range(4)
_INITIAL = 0
_SUCCEEDED = 1
_UPDATE_FAILED = 8
_DEFERRED = 11
_FAILURE_REASONS = {  # by Update Result
    2: "it has no room for the firmware",
    3: "it ran out of RAM during the download",
    4: "it lost the connection during the download",
    5: "the firmware is damaged, or not signed by a key that it trusts",
    6: "it does not take this kind of firmware",
    7: "it does not take the firmware's URI",
    9: "it does not take the firmware's protocol",
    10: "it has cancelled the update",
}
_FIRST_POLL_SECONDS = 1.0
_MAX_POLL_SECONDS = 60.0
_STUCK_SECONDS = 8.0  # once polls are this far apart, a device in Downloading is told to update
_RESTART_SECONDS = 15.0  # the wait for the new version after a device has reported success
_UNFINISHED_INDEX = 1  # the firmware's entry in the agent's list of unfinished packages
_STALL_REASONS = {  # by State
    _IDLE: "it reports a success, but not yet another firmware version",
    _DOWNLOADING: "it was sent the whole firmware, but stays in the state Downloading",
    _DOWNLOADED: "it has the firmware, but defers the update",
    _UPDATING: "it has begun to update, but has not reported a result",
}
_KEPT_FORMER = "the firmware failed to start, and the device has kept its former one"


@dataclass
class FirmwareUpdate(Update):
    """Installs a firmware on one device through LwM2M object 5."""

    _reverts: int = field(default=0, init=False)  # updates that left no trace

    async def replace(
        self, package: Package, former: str, sent: Callable[[Package], None], *, activated: bool
    ) -> None:
        """Install `package` in place of the `former` firmware version. Raises Failed.

        Return once the device reports another version, or reports success. If the update was
        `activated` before, the device is first asked for its outcome.
        """
        problem = ""
        attempts = 0
        # Asking for the outcome of an earlier activation takes one more attempt.
        max_attempts = MAX_REFUSALS + activated
        # `gains` counts the attempts that resumed further on than any before. These are free.
        while attempts - self.transfer.gains < max_attempts:
            attempts += 1
            try:
                if not activated:
                    await self._transfer_package(package, sent)
                if await self._apply_and_await_result(former, is_just_sent=not activated):
                    return
                problem = "it lost the firmware"
            except NoAnswer:
                problem = "it did not answer"
            except (CoapError, TransferInterrupted) as refusal:
                problem = str(refusal)
            problem = _FAILURE_REASONS.get((await self._read_state())[1], problem)
            activated = False
            self._log_failed_transfer(problem)
        raise Failed(_KEPT_FORMER) if self._reverts >= MAX_REFUSALS else DeviceSideFailure(problem)

    async def _ping_device(self) -> None:
        await self.server.read(self.device, _OBJECT, (_STATE,))

    async def _transfer_package(self, package: Package, sent: Callable[[Package], None]) -> None:
        """Push `package` to the device, or let it pull that from a URI; then call `sent`."""
        method = (await self._read(_OBJECT, (_DELIVERY,))).get(_DELIVERY)
        pull = self._uses_pull() or (method is not None and to_int(method) == _PULL_ONLY)

        async def fetching() -> int | None:
            """Return the State while the download may still go on, and else None."""
            state, result = await self._read_state()
            return state if state <= _DOWNLOADING and result not in _FAILURE_REASONS else None

        target = PackageResources(
            _PACKAGE, _URI, _UNFINISHED_INDEX, fetching, self._reset_until_idle
        )
        await self._send(package, target, pull=pull)
        sent(package)

    async def _reset_until_idle(self) -> None:
        # A package is taken only in the state Idle. A reset also clears the last update's result,
        # which would otherwise be taken for this one's.
        while await self._read_state() != (_IDLE, _INITIAL):
            try:
                await self._reset()
                break
            except NoAnswer:
                await self.server.back_off(self.device)

    async def _reset(self) -> None:
        try:
            await self.server.put(self.device, _URI, b"", TEXT)
        except CoapError:  # a device that only takes pushed packages may have no URI
            with contextlib.suppress(CoapError):  # if it matters, the package is refused too
                await self.server.put(self.device, _PACKAGE, b"\0", OPAQUE)

    async def _apply_and_await_result(self, former: str, *, is_just_sent: bool) -> bool:
        """Start the firmware update once the device has checked it; return whether it succeeded.

        `is_just_sent` is True if the complete package has just been sent.
        """
        # A device that restarts before the request may report an earlier update's result again.
        poll_seconds = _FIRST_POLL_SECONDS
        # `started`: the device has accepted Update. `is_requested`: Update was sent, in this call
        # or before it, so the reported result may be this update's.
        started = False
        is_requested = not is_just_sent
        restart_seconds_left = _RESTART_SECONDS
        while True:
            state, result = await self._read_state()
            self._waits = _STALL_REASONS.get(state, f"it reports the unknown state {state}")
            if result == _UPDATE_FAILED and is_requested:
                raise Failed(_KEPT_FORMER)
            if state == _IDLE or result in _FAILURE_REASONS:
                await self._read_firmware()
                # Some devices forget the result when they restart.
                changed = result in (_INITIAL, _SUCCEEDED) and self.device.facts.firmware != former
                self._reverts += is_requested and result == _INITIAL and not changed
                succeeded = is_requested and result == _SUCCEEDED
                if changed or not succeeded or restart_seconds_left <= 0:
                    return changed or succeeded
                # Other devices report success before they restart, so wait for the new version.
                poll_seconds = min(poll_seconds, restart_seconds_left)
                restart_seconds_left -= poll_seconds
            elif state == _DOWNLOADED and result != _DEFERRED and not started:
                started = await self._execute_update()
                is_requested = True
            elif state == _DOWNLOADING and not is_just_sent:
                return False
            elif state == _DOWNLOADING and poll_seconds == _STUCK_SECONDS:
                # Wakaama's example stays in this state. One that still checks the package refuses.
                with contextlib.suppress(CoapError):
                    started = await self._execute_update()
                    is_requested = True
            await self.device.wait_for_registration(poll_seconds)
            poll_seconds = min(2 * poll_seconds, _MAX_POLL_SECONDS)

    async def _execute_update(self) -> bool:
        """Tell the device to update; return False if it is busy or does not answer."""
        self.activating()
        try:
            await self.server.execute(self.device, _UPDATE)
        except NoAnswer:  # it may have restarted before it answered
            return False
        except CoapError as refusal:
            if refusal.code != Code.SERVICE_UNAVAILABLE:
                raise
            return False
        return True

    async def _read_firmware(self) -> None:
        while True:
            try:
                return await facts.read_object(self.server, self.device, facts.DEVICE)
            except NoAnswer:
                await self.server.back_off(self.device)

    async def _read_state(self) -> tuple[int, int]:
        resource_values = await self._read(_OBJECT, (_STATE, _RESULT))
        return to_int(resource_values.get(_STATE)), to_int(resource_values.get(_RESULT))
