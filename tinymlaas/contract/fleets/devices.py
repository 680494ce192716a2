"""Defines a tenant's devices. Times are seconds since 1970.

An *arena* is the RAM that a module works in, and a *slot* is a place in flash for a module. A
module *on trial* is new and not yet confirmed.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.device import FloatAbi, Fpu, Mve
from tinymlaas.contract.fleets.device_conditions import read_condition
from tinymlaas.contract.fleets.device_keys import DeviceKeys
from tinymlaas.contract.fleets.device_report import LastReport, ReportAnswer
from tinymlaas.contract.fleets.field import AnswerComparison, Counters
from tinymlaas.contract.patterns import IDENTITY

MAX_DEVICES = 100_000
HEARTBEAT_SECONDS = 30.0
"""A device server writes its list of devices at least this often, or dates it ahead."""
KEPT_SECONDS = 90 * 86_400
"""A device that is offline for this long is forgotten, unless it has a key or labels."""
# The time of three missed heartbeats of a device server.
ABSENT_SECONDS = 3 * HEARTBEAT_SECONDS
BOARD_LABEL = "board"
"""The label that names the board of a device which does not report one."""
LINKED_VERSION = 1
"""The version that a device with a `code_id` reports while it runs its firmware's own weights."""


class Fault(StrEnum):
    """Why a device has abandoned a module, in the order of the device agent's error codes."""

    NONE = "none"
    SELF_TEST = "self-test"
    CRASHED = "crashed"
    ERRORS = "errors"
    REJECTED = "rejected"
    INTERFACE = "interface"
    STACK = "stack"
    FLASH = "flash"
    DAMAGED = "damaged"
    RESETS = "resets"


MODULE_FAULTS = {
    Fault.SELF_TEST: "the module failed its self-test",
    Fault.CRASHED: "the module crashed on trial",
    Fault.ERRORS: "the module returned errors on trial",
    Fault.REJECTED: "the firmware rejected the module on trial",
    Fault.RESETS: "the device kept resetting while the module was on trial",
}
"""The faults that count against a module, with their reasons."""

FLASH_OVERLAP = (
    "firmware or foreign data lies in its agent's journal or slots: move one of them, or erase "
    "the journal if that data is not needed"
)
"""Explains `DeviceFacts.flash_overlap`."""


class DeviceFacts(Model):
    """What a device reports about itself; empty or 0 where it reports nothing.

    Attributes:
        arena_bytes, slot_bytes: The RAM and the flash that the device has for a module.
        module, version: The module that runs.
        newest: The highest version that has ever run. The device accepts only higher ones.
        built_for: The inputs and outputs that the firmware expects.
        module_interface: The inputs and outputs of the running module.
        module_scales: The scales of the running module, if a rollout has installed it.
        scaled_tensors: Bit n is set if the firmware reads the scale of tensor n at run time. Inputs
            come first, and bit 30 also stands for all later tensors.
        code_id: Identifies the firmware's updatable module. Such a device takes only weights.
        linked_id: Identifies the weights that are linked into that module, if the agent says so.
        fault_version, module_fault: The version that the device last gave up, and why.
        revoked_version: A version that was dropped because its signing key was revoked.
        other_code_version: A version that was refused or dropped as not made for `code_id`.
        superseded_version: A version that was dropped because a new firmware has a new model.
        flash_overlap: Firmware or foreign data lies in the agent's flash, so it takes no image.
    """

    # The name under which the device has registered.
    name: str
    # Its manufacturer.
    maker: str = ""
    # The product's model number; not a machine learning model.
    model: str = ""
    serial: str = ""
    # The version of its firmware.
    firmware: str = ""
    # The battery's level in percent.
    battery: int | None = None
    board: str = ""
    # Its processor's kind.
    core: str = ""
    # The floating-point unit.
    fpu: Fpu = Fpu.NONE
    # The vector extension (Helium).
    mve: Mve = Mve.NONE
    # Whether the core has Arm's DSP extension.
    dsp: bool = False
    # How its firmware passes floats to functions.
    float_abi: FloatAbi = FloatAbi.SOFT
    arena_bytes: int = 0
    # The number of places in flash for a module.
    slots: int = 0
    slot_bytes: int = 0
    # Its operating system.
    system: str = ""
    # Its peripherals, as it names them.
    peripherals: str = ""
    module: str = ""
    version: int = 0
    newest: int = 0
    built_for: str = omittable("")
    module_interface: str = omittable("")
    # The stack that it has for a module.
    stack_bytes: int = omittable(0)
    # Whether the running module is new, and not yet confirmed.
    on_trial: bool = omittable(False)
    module_fault: Fault = omittable(Fault.NONE)
    fault_version: int = omittable(0)
    # The keys whose images it accepts.
    trusted_keys: DeviceKeys | None = omittable(None)
    revoked_version: int = omittable(0)
    module_scales: str = omittable("")
    scaled_tensors: int = omittable(0)
    code_id: str = omittable("")
    other_code_version: int = omittable(0)
    superseded_version: int = omittable(0)
    flash_overlap: bool = omittable(False)
    linked_id: str = omittable("")

    @property
    def runs_linked_weights(self) -> bool:
        """Whether the device runs the weights that its firmware was built with."""
        return bool(self.code_id) and self.version == LINKED_VERSION

    @property
    def hardware(self) -> str:
        """The device's maker, model and board, which decide what firmware it can run."""
        return " ".join(filter(None, (self.maker, self.model, self.board)))

    def fault_with(self, version: int) -> Fault:
        """Return why the device abandoned the module with this version, or `Fault.NONE`."""
        return self.module_fault if self.fault_version == version else Fault.NONE

    def explain_fault(self, version: int) -> str:
        """Return the fault that the device holds against this version; empty if there is none."""
        fault = self.fault_with(version)
        reason = MODULE_FAULTS.get(fault, "")
        if fault is Fault.REJECTED and self.code_id and self.scaled_tensors:
            return f"{reason}, as TFLM's interface does if weights exceed the linked ones' range"
        return reason

    def accepts(self, version: int) -> bool:
        """Return whether the device accepts a module version: a newer one, or one it has lost."""
        lost = self.fault_with(version) is Fault.DAMAGED or self.other_code_version == version
        return (lost and self.version < version) or self.newest < version


class Registration(Model):
    """A device's LwM2M registration at ``/rd/<location>``; `secure` if it came over DTLS.

    `root` is the alternate path below which it has its objects, if any. A `relayed` device has no
    LwM2M: a gateway hands in its reports, and its lifetime counts from the last.
    """

    # The last part of the registration's path, `/rd/<location>`.
    location: str
    # The device's host and port.
    address: tuple[str, int]
    # The seconds after which the registration ends, unless it is renewed.
    lifetime: int
    # The ids of the LwM2M objects that the device has.
    objects: tuple[int, ...] = ()
    # Whether the device sleeps, and listens only after it has sent.
    queue_mode: bool = False
    # Whether the registration came over DTLS.
    secure: bool = False
    # The alternate path below which the objects lie.
    root: str = omittable("")
    # Whether a gateway hands in the device's reports, in place of LwM2M.
    relayed: bool = omittable(False)


class DeviceStatus(Model):
    """What the device server knows about one device.

    Attributes:
        online: Whether the device is registered and answers.
        seen: When the device was last heard from, or 0 if never.
        counters: The totals for the running module, including the last `reading`.
        comparisons: How the running module's answers differ from the former module's. After a reset
            there are two entries: the sum up to the reset, and the results since then.
        order: For a device behind a gateway, the answer to its next report.
        joined_after: The number of the latest rollout when the device was enrolled or first seen.
    """

    facts: DeviceFacts
    labels: dict[str, str] = {}
    online: bool = False
    seen: float = 0.0
    registration: Registration | None = None
    counters: Counters | None = omittable(None)
    reading: Counters | None = omittable(None)
    comparisons: tuple[AnswerComparison, ...] = omittable(())
    last_report: LastReport | None = omittable(None)
    order: ReportAnswer | None = omittable(None)
    joined_after: int = omittable(0)

    def meets(self, conditions: Iterable[str]) -> bool:
        """Return whether the device matches all filters ``NAME=PATTERN,…`` on facts or labels.

        Patterns are shell wildcards that ignore case; one pattern of each filter must match.
        """
        for condition in map(read_condition, conditions):
            name = condition.name
            value = vars(self.facts).get(name, self.labels.get(name))
            if value is None:
                return False
            text = str(value).lower()
            values = [part.strip() for part in text.split(",")] if name == "peripherals" else [text]
            if not any(map(condition.matches, values)):
                return False
        return True


class DeviceList(Model):
    """A list of devices, as the device server `server` knew them at the time `written`.

    `server` is empty once the server has stopped. In a page that is not the last, `next` is the
    name after which the next page begins.
    """

    written: float = 0.0
    server: str = ""
    devices: tuple[DeviceStatus, ...] = ()
    next: str | None = omittable(None)


class Enrolled(Model):
    """What the owner has set for a device: its pre-shared key in hexadecimal, and labels.

    `identity` is the key's PSK identity, if that is not the device's name.
    """

    key: Annotated[str, Field(pattern=r"^(([0-9a-f]{2}){16,64})?$", repr=False)] = ""
    labels: dict[str, str] = {}
    identity: Annotated[str, Field(pattern=rf"^({IDENTITY})?$")] = omittable("")


class Enrolment(Model):
    """The DTLS keys and labels of devices, by name, and the times when devices were `removed`.

    `joined_after` has the number of the latest rollout when a device was enrolled, unless it is 0.
    """

    devices: dict[str, Enrolled] = {}
    removed: dict[str, float] = omittable({})
    joined_after: dict[str, int] = omittable({})


class ImportedKeys(Model):
    """The result of importing device keys: how many were added, replaced or unchanged."""

    added: int = 0
    replaced: int = 0
    unchanged: int = 0
