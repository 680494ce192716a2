"""Defines a tenant's devices, and rollouts of modules to them. Times are seconds since 1970."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import Annotated, ClassVar, Literal

from pydantic import Field

from tinymlaas.contract.base import Model, added
from tinymlaas.contract.device import FloatAbi, Fpu, Mve
from tinymlaas.contract.messages import Event
from tinymlaas.contract.patterns import GROUP, ROLLOUT

MOST_DEVICES = 100_000
HEARTBEAT_SECONDS = 30.0
"""A device server writes its list of devices at least this often."""
KEPT_SECONDS = 90 * 86_400
"""A device that is offline for this long is forgotten, unless it has a key or labels."""
ABSENT_SECONDS = 3 * HEARTBEAT_SECONDS


class DeviceFacts(Model):
    """What a device reports about itself; empty or 0 where it reports nothing.

    `arena_bytes` and `slot_bytes` are its RAM and flash for a module. `module` and `version` say
    what it runs. `newest` is the highest version that it has ever run: it accepts only higher ones.
    """

    name: str
    maker: str = ""
    model: str = ""
    serial: str = ""
    firmware: str = ""
    battery: int | None = None
    board: str = ""
    core: str = ""
    fpu: Fpu = Fpu.NONE
    mve: Mve = Mve.NONE
    dsp: bool = False
    float_abi: FloatAbi = FloatAbi.SOFT
    arena_bytes: int = 0
    slots: int = 0
    slot_bytes: int = 0
    system: str = ""
    peripherals: str = ""
    module: str = ""
    version: int = 0
    newest: int = 0


class Registration(Model):
    """A device's LwM2M registration at ``/rd/<location>``; `secure` if it came over DTLS."""

    location: str
    address: tuple[str, int]
    lifetime: int
    objects: tuple[int, ...] = ()
    queue_mode: bool = False
    secure: bool = False


class DeviceStatus(Model):
    """A device. It is `online` while it is registered and answers; `seen` is 0 if never seen."""

    facts: DeviceFacts
    labels: dict[str, str] = {}
    online: bool = False
    seen: float = 0.0
    registration: Registration | None = None

    def meets(self, conditions: Iterable[str]) -> bool:
        """Return whether it meets all conditions ``NAME=PATTERN,…`` on facts or labels.

        Patterns are a shell's, in any letter case; one of a condition's patterns must match.
        """
        for condition in conditions:
            name, _, patterns = condition.lower().partition("=")
            value = vars(self.facts).get(name, self.labels.get(name))
            if value is None:
                return False
            text = str(value).lower()
            values = [part.strip() for part in text.split(",")] if name == "peripherals" else [text]
            wanted = (patterns, *map(str.strip, patterns.split(",")))
            if not any(fnmatchcase(each, pattern) for each in values for pattern in wanted):
                return False
        return True


class DeviceList(Model):
    """All devices, as `server` knew them at the time `written`. `server` is empty once it stops."""

    written: float = 0.0
    server: str = ""
    devices: tuple[DeviceStatus, ...] = ()


class Enrolled(Model):
    """What the owner has set for a device: its pre-shared key in hexadecimal, and labels."""

    key: Annotated[str, Field(pattern=r"^(([0-9a-f]{2}){16,64})?$", repr=False)] = ""
    labels: dict[str, str] = {}


class Enrolment(Model):
    """Keys and labels, by the names of their devices, and when devices were `removed`."""

    devices: dict[str, Enrolled] = {}
    removed: dict[str, float] = added({})


class RolloutImage(Model):
    """The image for one class of devices; `digest` is that of its signed file."""

    core: str
    fpu: Fpu
    mve: Mve
    dsp: bool
    bytes: int
    arena_bytes: int
    digest: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]

    @property
    def extensions(self) -> tuple[int, int, int]:
        """The core extensions that it needs, numbered as in the image's header."""
        return _extensions(self)


def _extensions(of: RolloutImage | DeviceFacts) -> tuple[int, int, int]:
    return tuple(Mve).index(of.mve), tuple(Fpu).index(of.fpu), int(of.dsp)


class RolloutPlan(Model):
    """Which devices a rollout is for, and how it proceeds.

    `to` are conditions (`DeviceStatus.meets`). Each of `groups` is the total number of devices
    updated by the end of that group, as ``5`` or ``20%``. The rollout is rolled back when more than
    the share `stop_at` of the started devices have failed. A device fails if it is silent for
    `timeout` seconds during its update. At most `at_once` devices are updated at a time.
    """

    to: tuple[str, ...] = ()
    groups: Annotated[
        tuple[Annotated[str, Field(pattern=rf"^({GROUP})$")], ...], Field(min_length=1)
    ] = ("1", "20%", "100%")
    stop_at: Annotated[float, Field(ge=0, le=1)] = 0.02
    timeout: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 900.0
    at_once: Annotated[int, Field(ge=1, le=2000)] = 250


class RolloutOrder(RolloutPlan):
    """A plan with its images, which all have the same `version`."""

    rollout_id: Annotated[str, Field(pattern=rf"^{ROLLOUT}$")]
    model: str
    version: int
    images: Annotated[tuple[RolloutImage, ...], Field(min_length=1)]

    def image_for(self, facts: DeviceFacts) -> RolloutImage | None:
        """Return the image that makes the most of a device's core, or None if it can run none."""
        has = _extensions(facts)
        usable = (
            image
            for image in self.images
            if image.core == facts.core
            and all(needed <= there for needed, there in zip(image.extensions, has, strict=True))
        )
        return max(usable, key=lambda image: image.extensions, default=None)

    def obstacle(self, facts: DeviceFacts) -> str:
        """Return why a device cannot take the module; empty if it can."""
        if facts.newest >= self.version:
            return (
                f"it has already run version {facts.newest}, and refuses lower ones: start a new "
                "rollout"
            )
        image = self.image_for(facts)
        if image is None:
            return f"the rollout has no image for its core ({facts.core}, FPU {facts.fpu})"
        if image.bytes > facts.slot_bytes:
            return f"the image has {image.bytes:,} bytes, but its slots hold {facts.slot_bytes:,}"
        if image.arena_bytes > facts.arena_bytes:
            return f"the arena needs {image.arena_bytes:,} bytes, but it has {facts.arena_bytes:,}"
        return ""


class Command(StrEnum):
    """What the owner can tell a rollout to do."""

    PAUSE = "pause"
    RESUME = "resume"
    STOP = "stop"
    BACK = "back"


class RolloutCommand(Model):
    """A command as it is stored."""

    command: Command


class RolloutState(StrEnum):
    """A rollout's state. It is `BACK` once no device that is online runs its module any more."""

    RUNNING = "running"
    PAUSED = "paused"
    DONE = "done"
    STOPPED = "stopped"
    BACK = "back"


class Step(StrEnum):
    """A device's state in a rollout."""

    WAITING = "waiting"
    UPDATING = "updating"
    DONE = "done"
    FAILED = "failed"
    RETURNING = "returning"
    BACK = "back"


class DeviceProgress(Model):
    """A device's step, since when, and the `reason` why it failed or cannot go on.

    `former` is the version that it ran when its turn came; None until then. `answered` is set once
    its update has really begun.
    """

    step: Step = Step.WAITING
    since: float = 0.0
    reason: str = ""
    former: int | None = None
    answered: bool = False


class DeviceCounts(Model):
    """Devices by their step. Those that are rolling back count as `updating`."""

    waiting: int = 0
    updating: int = 0
    done: int = 0
    failed: int = 0
    back: int = 0


class RolloutSummary(Model):
    """A rollout's state. `going_back` is the reason for its rollback, if there is one.

    `reasons` counts devices by the reason why they failed or cannot go on.
    """

    rollout_id: str
    model: str
    version: int
    state: RolloutState = RolloutState.RUNNING
    going_back: str = ""
    devices: DeviceCounts = DeviceCounts()
    reasons: dict[str, int] = {}


class RolloutStatus(RolloutSummary):
    """The state of a rollout and of each device. `commands` counts the commands carried out."""

    commands: int = 0
    progress: dict[str, DeviceProgress] = {}

    def summary(self) -> RolloutSummary:
        """Return it without the state of each device."""
        return RolloutSummary(**{name: getattr(self, name) for name in RolloutSummary.model_fields})


class RolloutList(Model):
    """Rollouts, the newest first."""

    rollouts: tuple[RolloutSummary, ...] = ()


class RolloutChanged(Event):
    """A rollout's state or its counts have changed. It may be lost; the store has the state."""

    TYPE: ClassVar[str] = "tinymlaas.rollout.state.v1"
    type: Literal["tinymlaas.rollout.state.v1"] = "tinymlaas.rollout.state.v1"
    data: RolloutSummary
