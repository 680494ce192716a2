"""Updates one device or rolls it back, using LwM2M's object 9 (software management).

Each attempt starts from what the device reports, so that either side may be reset at any moment.
Nothing here gives up on a silent device: the rollout times it out and cancels the task.

A device runs a new module's *self-test* first, and then keeps it *on trial* until it confirms it.
A *delta* is a package that is smaller than the image: its differences from the running one, or
the image compressed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

from aiocoap import Code

from tinymlaas.contract.fleets.devices import FLASH_OVERLAP, LINKED_VERSION, MODULE_FAULTS, Fault
from tinymlaas.devices import facts
from tinymlaas.devices.lwm2m import CoapError, NoAnswer, Server
from tinymlaas.devices.packages import Package
from tinymlaas.devices.registry import Device
from tinymlaas.devices.resources import Value, to_int
from tinymlaas.devices.transfer import PackageResources, Transfer, TransferInterrupted
from tinymlaas.system.observability.logs import get_logger

# Resource ids of object 9.
_PACKAGE = 2
_URI = 3
_INSTALL = 4
_UNINSTALL = 6
_ACTIVATE = 10
_RETURN = f"{facts.MODULE}/0/20"  # our own object's resource that returns to the former module
_FOR_UPDATE = b"1"  # the argument of Uninstall that keeps the software running
# Values of object 9's resource Update Result. Those from 50 on are errors.
_FIRST_ERROR = 50
_CONNECTION_LOST = 52
_UNTRUSTED = 53
_UNSUITABLE = 54
OLDER_VERSION = 57
_UNFINISHED_INDEX = 0  # the module's entry in the agent's list of unfinished packages
_FAILURE_REASONS = {  # by Update Result
    50: "it has no room for the image",
    51: "it has too little RAM for the module's arena",
    52: "it lost the connection during the download",
    _UNTRUSTED: "the image is damaged, or not signed by a key that it trusts",
    _UNSUITABLE: "the image is for another core or address",
    56: "it cannot fetch the image from this server's address",
    OLDER_VERSION: "it has already run a newer module",
    58: "it cannot write its flash",
}
_SELF_TEST_FAILED = 58  # the same result, after activation
_TRANSIENT_RESULTS = (_UNTRUSTED, 58)  # a bit may flip on the way, and a write may fail once
_DELIVERY_LABEL = "delivery"  # a device whose label has the value "pull" downloads its packages
_MISFITS = {
    Fault.INTERFACE: "the module has other inputs, outputs or scales than its firmware expects",
    Fault.STACK: "the module needs more stack than it has",
}
_OTHER_CODE = (
    "it takes only weights for the code in its firmware: start with --for and that firmware's "
    "module, or update its firmware"
)
_OTHER_SCALES = (  # the code fixes inputs and outputs, and only the device knows the linked scales
    "the weights have other scales than its firmware expects: give --change-scales if it follows "
    "them"
)
_CHANGE_INTERFACE = b"1"  # the argument of Install
_MAX_TRANSFER_ATTEMPTS = 5
MAX_REFUSALS = 3
_FIRST_ANSWER_SECONDS = 10.0
_POLL_SECONDS = 2.0  # doubles while a device tests a module; it reports as soon as it knows
_MAX_POLL_SECONDS = 60.0
_log = get_logger(__name__)


class Failed(Exception):
    """The update has failed; the text is the reason."""


class DeviceSideFailure(Failed):
    """The update has failed for a reason that says nothing against the module."""


class UntrustedImage(DeviceSideFailure):
    """The device refuses the image's signature; it may accept that of another key."""

    def __init__(self) -> None:
        super().__init__(_FAILURE_REASONS[_UNTRUSTED])


def count_refusal(result: int) -> int:
    """Return how much an Update Result counts towards `MAX_REFUSALS`; 0 if it is no refusal."""
    if result not in _FAILURE_REASONS or result == _CONNECTION_LOST:
        return 0
    return 1 if result in _TRANSIENT_RESULTS else MAX_REFUSALS


@dataclass
class Update:
    """Installs a module on one device, or rolls it back.

    `progress` and `activating` may raise an exception to end the update there.

    Attributes:
        server: The LwM2M server that talks to the device.
        device: The device to update.
        version: The version of the module.
        progress: Is called whenever the update advances.
        activating: Is called before the device is told to run the module.
        change_interface: Whether the module may have other inputs or outputs than the former one.
        transfer: Sends the package.
    """

    server: Server
    device: Device
    version: int
    progress: Callable[[], None]
    activating: Callable[[], None]
    change_interface: bool = False
    transfer: Transfer = field(init=False)
    _waits: str = field(default="it is slow to answer", init=False)

    def __post_init__(self) -> None:
        self.transfer = Transfer(self.server, self.device, self.progress)

    def stall_reason(self) -> str:
        """Return what the update is waiting for, as the reason why it makes no progress."""
        device = self.device
        if device.peer is None:
            return "it is not connected, so its update waits until it registers again"
        if not device.awake:
            return "it sleeps, so its update waits until it wakes up"
        return "it has stopped answering during its update" if device.silent else self._waits

    async def check_reachable(self) -> bool:
        """Return whether the device answers within a timeout, which grows after each miss."""
        try:
            async with asyncio.timeout(_FIRST_ANSWER_SECONDS * 2 ** min(self.device.missed, 4)):
                await self._ping_device()
        except (NoAnswer, TimeoutError):
            self.device.missed += 1
            self.server.registry.mark_offline(self.device)
            return False
        self.progress()
        return True

    async def read_running_version(self) -> None:
        """Read which module or firmware the device runs, retrying until it answers."""
        while True:
            try:
                return await self._ping_device()
            except NoAnswer:
                await self.server.back_off(self.device)

    async def install(
        self,
        package_for: Callable[[int | None], Awaitable[Package]],
        sent: Callable[[Package], None],
        *,
        activated: bool = False,
    ) -> None:
        """Return when the device runs the module, perhaps on trial. Raises Failed.

        `package_for` returns the package for a device's current version (for None, the image).
        If the module was `activated` before, the device is first asked what has become of that.
        """
        # The activation may never have arrived, so a device that reports no failure is not awaited.
        if (
            activated
            and not self._runs_new()
            and (await self._read_state())[1] == _SELF_TEST_FAILED
        ):
            await self._await_self_test()
        if self.device.facts.on_trial and not self._runs_new():
            await self._revert_module_on_trial()
        # The version against which a delta is made, or None to send the whole image.
        base = (
            self.device.facts.version
            if self.device.takes_deltas and not self._uses_pull()
            else None
        )
        transfers = 0
        refusals = 0
        problem = ""
        result = 0
        while not self._runs_new():
            self._check_faults()
            # An attempt that resumed further on than any before it does not count.
            if transfers - self.transfer.gains == _MAX_TRANSFER_ATTEMPTS:
                raise DeviceSideFailure(f"the update was interrupted {transfers} times: {problem}")
            package = await package_for(base)
            try:
                package = await self._choose_delta_or_image(package, package_for)
                await self._deliver_package(package, sent)
                problem = await self._await_self_test()
                transfers += 1
                continue
            except NoAnswer:
                await self.server.back_off(self.device)
            except (CoapError, TransferInterrupted) as refusal:
                code = refusal.code if isinstance(refusal, CoapError) else None
                if code == Code.SERVICE_UNAVAILABLE:  # a test or an inference has the slot
                    self._waits = "it is busy: a self-test or an inference holds its free slot"
                    await self.device.wait_for_registration(_POLL_SECONDS)
                else:
                    result = (await self._read_state())[1]
                    transfers, problem = transfers + 1, _FAILURE_REASONS.get(result, str(refusal))
                    self._log_failed_transfer(problem)
                    refused = count_refusal(result)
                    refusals += 0 if package.is_delta else refused
                    # Fall back to the whole image unless the transfer merely broke off. The device
                    # may not know deltas, or may run other bytes than the delta assumes.
                    broken_off = (
                        result == _CONNECTION_LOST or code == Code.REQUEST_ENTITY_INCOMPLETE
                    )
                    if refused or not broken_off:
                        base = None
            await self.read_running_version()
            if refusals >= MAX_REFUSALS:
                self._check_faults()
                raise self._refusal_error(result)

    def _refusal_error(self, result: int) -> DeviceSideFailure:
        """Return the error for the Update Result `result`, as precise as the facts allow."""
        reported = self.device.facts
        fault = reported.fault_with(self.version)
        if reported.flash_overlap:
            return DeviceSideFailure(FLASH_OVERLAP)
        if reported.other_code_version == self.version and result == _UNSUITABLE:
            return DeviceSideFailure(_OTHER_CODE)
        if reported.code_id and fault is Fault.INTERFACE:
            return DeviceSideFailure(_OTHER_SCALES)
        misfit = _MISFITS.get(fault)
        if misfit is None and result == _UNTRUSTED:
            return UntrustedImage()
        return DeviceSideFailure(misfit or _FAILURE_REASONS[result])

    async def roll_back(self, former: int) -> None:
        """Roll the device back to its `former` module version, or to none if 0. Raises Failed."""
        if former and self._runs_new() and not self.device.has(facts.MODULE):
            raise Failed("it keeps no previous module: roll out the previous model again")
        while self._runs_new():
            try:
                is_stored = former and not self._is_linked(former)
                path = _RETURN if is_stored else self._path(_UNINSTALL)
                await self.server.execute(self.device, path)
                if await self._await_self_test_result(lambda: not self._runs_new()) is not None:
                    raise Failed("its previous module failed its self-test")
                return
            except NoAnswer:
                await self.server.back_off(self.device)
            except CoapError as refusal:
                await self.device.wait_for_registration(_POLL_SECONDS)
                await self.read_running_version()
                if refusal.code != Code.SERVICE_UNAVAILABLE and self._runs_new():
                    raise Failed(
                        "its previous module was overwritten: roll out the previous model again"
                    ) from None
            await self.read_running_version()

    def _is_linked(self, version: int) -> bool:
        """Return whether it stands for the firmware's own weights, which are never lost."""
        return bool(self.device.facts.code_id) and version == LINKED_VERSION

    async def _ping_device(self) -> None:
        await facts.read_object(self.server, self.device, facts.MODULE)

    async def _choose_delta_or_image(
        self, package: Package, package_for: Callable[[int | None], Awaitable[Package]]
    ) -> Package:
        """Return the full image instead of the delta `package` if less of it remains to be sent.

        The device may hold part of the image, whereas a delta cannot be resumed after a reset.
        """
        if (
            package.is_delta
            and (partial_package := await self.transfer.read_partial(_UNFINISHED_INDEX)).count
        ):
            both = (package, await package_for(None))
            return min(
                both,
                key=lambda candidate: len(candidate.data) - partial_package.bytes_of(candidate),
            )
        return package

    def _log_failed_transfer(self, reason: str) -> None:
        _log.warning("a transfer has failed", device=self.device.facts.name, reason=reason)

    def _check_faults(self) -> None:
        if reason := self.device.facts.explain_fault(self.version):
            raise Failed(reason)

    async def _await_self_test(self) -> str:
        """Return what has kept the device from running the module, if it does not."""
        result = await self._await_self_test_result(self._runs_new)
        if result == _SELF_TEST_FAILED:
            await self.read_running_version()
            self._check_faults()
            # Agents that name no fault give this result for a failed self-test alone.
            if self.device.facts.module_fault is Fault.NONE:
                raise Failed(MODULE_FAULTS[Fault.SELF_TEST])
        return _FAILURE_REASONS.get(result or 0, "it lost the image")

    async def _revert_module_on_trial(self) -> None:
        """Return to the last confirmed module, which the new one would otherwise overwrite."""
        with contextlib.suppress(NoAnswer, CoapError):
            unconfirmed = self.device.facts.version
            await self.server.execute(self.device, _RETURN)
            await self._await_self_test_result(lambda: self.device.facts.version != unconfirmed)

    def _runs_new(self) -> bool:
        return self.device.facts.version == self.version

    async def _deliver_package(self, package: Package, sent: Callable[[Package], None]) -> None:
        """Take the device through the states of object 9, each of which may take its time."""
        server = self.server
        device = self.device

        async def reset() -> None:
            if (await self._read_state())[0] != facts.INITIAL:
                try:
                    await server.execute(device, self._path(_UNINSTALL), _FOR_UPDATE)
                except CoapError as refusal:  # it may take a package all the same
                    if refusal.code == Code.SERVICE_UNAVAILABLE:
                        raise

        async def fetching() -> int | None:
            state, result = await self._read_state()
            return state if state <= facts.DOWNLOAD_STARTED and result < _FIRST_ERROR else None

        target = PackageResources(
            self._path(_PACKAGE), self._path(_URI), _UNFINISHED_INDEX, fetching, reset
        )
        await self._send(package, target, pull=self._uses_pull())
        sent(package)
        self._waits = "it has the package, but has not finished checking and installing it"
        await self._await_state(facts.DELIVERED, (facts.DOWNLOAD_STARTED, facts.DOWNLOADED))
        change = self.change_interface and device.has(facts.MODULE)
        self.progress()  # the last chance to stop a device that activates what it installs
        await server.execute(device, self._path(_INSTALL), _CHANGE_INTERFACE if change else b"")
        active = await self._await_state(facts.INSTALLED, (facts.DELIVERED,))
        self.activating()
        device.activated = self.version
        try:
            await server.execute(device, self._path(_ACTIVATE))
        except CoapError:
            if not active or device.has(facts.MODULE):  # some activate what they install
                raise

    async def _await_state(self, target_state: int, before: Iterable[int]) -> bool:
        """Wait for a state of object 9; return whether the module is active.

        Raises:
            TransferInterrupted: the device has lost the image.
        """
        seconds = _POLL_SECONDS / 4
        while True:
            resource_values = await self._read(
                self._object_path(), (facts.STATE, facts.RESULT, facts.ACTIVE)
            )
            state = to_int(resource_values.get(facts.STATE))
            if state == target_state:
                return bool(to_int(resource_values.get(facts.ACTIVE)))
            if state not in before or to_int(resource_values.get(facts.RESULT)) >= _FIRST_ERROR:
                raise TransferInterrupted("it lost the image")
            await self.device.wait_for_registration(seconds)
            seconds = min(2 * seconds, _MAX_POLL_SECONDS)

    def _object_path(self) -> str:
        return f"{facts.software_object_id(self.device)}/0"

    def _path(self, resource: int) -> str:
        return f"{self._object_path()}/{resource}"

    def _uses_pull(self) -> bool:
        return self.server.registry.label(self.device, _DELIVERY_LABEL) == "pull"

    async def _send(self, package: Package, target: PackageResources, *, pull: bool) -> None:
        self._waits = (
            "it does not fetch the package: can it reach the server's --address?"
            if pull
            else "it does not take the next block of the package"
        )
        await self.transfer.send(package, target, pull=pull)

    async def _await_self_test_result(self, reached: Callable[[], bool]) -> int | None:
        """Wait for a self-test; return None once `reached` is true, else the Update Result."""
        self._waits = "it has not tested the module yet, which it does at its next inference"
        seconds = _POLL_SECONDS
        has_agent = self.device.has(facts.MODULE)
        while True:
            await self.device.wait_for_registration(seconds)
            await self.read_running_version()
            if reached():
                return None
            state, result = await self._read_state()
            if state != facts.INSTALLED or (result >= _FIRST_ERROR and not has_agent):
                return result
            seconds = min(2 * seconds, _MAX_POLL_SECONDS)

    async def _read_state(self) -> tuple[int, int]:
        """Return the State and the Update Result of object 9."""
        resource_values = await self._read(self._object_path(), (facts.STATE, facts.RESULT))
        return to_int(resource_values.get(facts.STATE)), to_int(resource_values.get(facts.RESULT))

    async def _read(self, path: str, resource_ids: Iterable[int]) -> dict[int, Value]:
        while True:
            try:
                return await self.server.read(self.device, path, resource_ids)
            except NoAnswer:
                await self.server.back_off(self.device)
