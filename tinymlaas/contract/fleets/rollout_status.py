"""Defines a rollout's state, and the commands that change it. Times are seconds since 1970.

A rollout updates devices one group after another. The *soak* is the time for which a group is
watched before the next begins. To go *back* is to roll the update back.
"""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar, Literal

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentence
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.fleets.field import Counters, Evidence, FieldReport, Signal, Watch

KEY_REVOKED = "it no longer runs the module, because the key that signed it was revoked"
"""In a rollout's `reasons`, this counts devices whose step is still ``done``."""


class Command(StrEnum):
    """What the owner can tell a rollout to do."""

    PAUSE = "pause"
    RESUME = "resume"
    STOP = "stop"
    BACK = "back"


class RolloutCommand(Model):
    """A pause, resume, stop or rollback command for a rollout, as it is stored."""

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
    """How far one device has come in a rollout.

    Attributes:
        reason: Why the device has failed or is stuck.
        former: The version that it ran when its turn came; None until then.
        answered: Whether its update has really begun.
        activated: Whether it may already run what it was sent.
        excluded: The failure was the device's fault and not the module's, so it is tried again.
        tries: The number of updates that came to nothing.
        before, after: Its counters under the former version and under the new one.
        lost: The device had the module once, and needs it again.
        pushed: The bytes of a long transfer that have arrived, and CoAP's block size exponent.
        mark: Its counters when the present group's comparison began. A waiting device with a mark
            is in the control group.
    """

    step: Step = Step.WAITING
    since: float = 0.0
    reason: str = ""
    former: int | None = None
    answered: bool = False
    activated: bool = omittable(False)
    on_trial: bool = omittable(False)
    excluded: bool = omittable(False)
    tries: int = omittable(0)
    former_firmware: str = omittable("")
    before: Counters | None = omittable(None)
    after: Counters | None = omittable(None)
    lost: bool = omittable(False)
    pushed: tuple[int, int] | None = omittable(None)
    mark: Counters | None = omittable(None)


class DeviceCounts(Model):
    """The number of devices at each step of a rollout; trials and rollbacks are `updating`."""

    waiting: int = 0
    updating: int = 0
    done: int = 0
    failed: int = 0
    back: int = 0


class Hold(StrEnum):
    """What a rollout waits for. One that has `HALTED` itself needs its owner's decision."""

    SOAK = "soak"
    APPROVAL = "approval"
    DEVICES = "devices"
    HALTED = "halted"


class RolloutDetail(CodedModel):
    """Further details of a rollout's state; its counts overlap with the counts by step.

    Attributes:
        running: How many devices last reported the rollout's version.
        unreachable: How many devices are offline, and still need the update or its rollback.
        damaged: How many slots had to be written again.
        revoked: How many devices dropped the module because its signing key was revoked.
        hold, why: What the rollout waits for, and the reason in words.
        overdue: Whether it has waited for devices longer than the plan's timeout.
        incomplete: Whether fewer devices have the update than the plan's `done_at` requires.
        replaced: Whether all devices run a newer module, or are meant for a later firmware.
        evidence: The comparison of the new module with the former one. While the rollout waits for
            more of it, `hold` is ``devices``.
    """

    running: int = 0
    unreachable: int = 0
    on_trial: int = 0
    excluded: int = 0
    damaged: int = 0
    hold: Hold | None = None
    why: Sentence = ""
    overdue: bool = False
    incomplete: bool = False
    firmware: bool = False
    replaced: bool = omittable(False)
    evidence: Evidence | None = omittable(None)
    revoked: int = omittable(0)


class Gates(Model):
    """The state of the checks between a rollout's groups: soak time, approval and halts.

    Attributes:
        cleared: How many groups have passed their checks.
        held: When the present wait began.
        accepted: Failures before this time no longer count, because the owner has resumed.
        waived: The signals that no longer halt the rollout, for the same reason.
        tripped: The signal that has halted the rollout. ``resume`` adds it to `waived`.
        answers_due: Until when the group waits for its devices to compare both modules.
        judged_until: Until when the module is still judged after the rollout has `finished`.
        accepts_difference: The owner has resumed although the answers differed. They then hold no
            further gate, but still halt the rollout if the difference is proven.
    """

    cleared: int = 0
    held: float = 0.0
    soak_ends: float = 0.0
    approved: bool = False
    accepted: float = -1.0
    tripped: Signal | None = None
    waived: tuple[Signal, ...] = ()
    finished: bool = False
    answers_due: float = omittable(0.0)
    judged_until: float = omittable(0.0)
    accepts_difference: bool = omittable(False)


class RolloutSummary(Model):
    """A rollout's state. `going_back` is the reason for its rollback, if there is one.

    `reasons` counts devices by the reason why they failed or cannot go on.
    """

    rollout_id: str
    # The name of what is rolled out.
    model: str
    # The version of its images.
    version: int
    # How far it has come.
    state: RolloutState = RolloutState.RUNNING
    # The reason for its rollback; empty if there is none.
    going_back: str = ""
    # The number of devices at each step.
    devices: DeviceCounts = DeviceCounts()
    # The number of devices for each reason why they failed or cannot go on.
    reasons: dict[str, int] = {}
    # What it waits for, and its evidence.
    detail: RolloutDetail | None = omittable(None)

    @property
    def revoked(self) -> int:
        """The number of updated devices that dropped the module because its key was revoked."""
        device_count = self.detail.revoked if self.detail else 0
        # Old records have only the reason.
        return device_count or self.reasons.get(KEY_REVOKED, 0)

    @property
    def has_gone_back(self) -> bool:
        """Whether the rollout is fully rolled back, with no offline device still to follow."""
        return self.state is RolloutState.BACK and not (self.detail and self.detail.unreachable)

    @property
    def rollback_label(self) -> str:
        """How far a rollback has come, as the words that stand before its reason."""
        if self.has_gone_back:
            return "rolled back"
        is_stuck = self.state is RolloutState.STOPPED and self.has_ended
        return "withdrawn" if is_stuck else "going back"

    @property
    def has_ended(self) -> bool:
        """Whether the rollout is idle until it gets a command or a device comes back online."""
        detail = self.detail or RolloutDetail()
        if self.devices.updating:
            return False
        if self.state is RolloutState.STOPPED and self.going_back:
            return bool(detail.hold)  # it still waits for sleeping devices, unless one has failed
        if self.state in (RolloutState.RUNNING, RolloutState.PAUSED):
            return detail.overdue or detail.hold is Hold.HALTED
        return True


class RolloutStatus(RolloutSummary):
    """The state of a rollout and of each device. `commands` counts the commands carried out.

    `field` has the counters of its devices by version, the newest first. `examples` names a few
    devices for each reason. In a page that is not the last, `next` is the name after which the
    next page of `progress` begins.
    """

    commands: int = 0
    progress: dict[str, DeviceProgress] = {}
    field: tuple[FieldReport, ...] = omittable(())
    examples: dict[str, tuple[str, ...]] = omittable({})
    gates: Gates | None = omittable(None)
    watch: Watch | None = omittable(None)
    next: str | None = omittable(None)

    def summary(self) -> RolloutSummary:
        """Return the rollout's status without the state of each device."""
        return RolloutSummary(**{name: getattr(self, name) for name in RolloutSummary.model_fields})


class RolloutList(Model):
    """A list of a tenant's rollouts to devices, the newest first."""

    rollouts: tuple[RolloutSummary, ...] = ()


class RolloutChanged(Event):
    """A rollout's state or its counts have changed. It may be lost; the store has the state."""

    TYPE: ClassVar[str] = "tinymlaas.rollout.state.v1"
    type: Literal["tinymlaas.rollout.state.v1"] = "tinymlaas.rollout.state.v1"
    data: RolloutSummary
