"""Runs one rollout, and decides which of several rollouts may update a device.

Devices are updated in groups: first the canary, then ever larger shares. `membership` tracks the
devices, `judgement` decides whether the module is bad, and `gates` lets the next group start. None
of them does I/O or has a clock: the caller passes the time.

The *order* is a rollout's plan with its images. ``members.at[step]`` names the devices at each
step. Of the devices, `having` run the module, `needing` are online and can install it, `away` are
offline, and `overtaken` have been taken over by a newer update.

A group is watched for a time, its *soak*, before the next one starts. A *hold* is what the rollout
waits for. The `controls` still run the former module, for comparison.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from tinymlaas.contract.fleets.devices import DeviceStatus
from tinymlaas.contract.fleets.field import Evidence
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import (
    KEY_REVOKED,
    Command,
    DeviceCounts,
    Hold,
    RolloutDetail,
    RolloutStatus,
    Step,
)
from tinymlaas.contract.fleets.rollout_status import RolloutState as State
from tinymlaas.devices.gates import Gatekeeper
from tinymlaas.devices.judgement import RolloutEvaluator
from tinymlaas.devices.membership import Membership
from tinymlaas.devices.roster import example_names
from tinymlaas.storage.fleet_store import parse_number


class Rollout:
    """The rollout of one module or firmware.

    `observe` is called with the step at which a device's update or rollback has ended. The caller
    keeps in `seen` when the `polled_devices` devices were last heard from.
    """

    def __init__(
        self,
        order: RolloutOrder,
        before: RolloutStatus | None = None,
        observe: Callable[[Step], None] = lambda _: None,
    ) -> None:
        """Start a rollout, or resume it from its stored status `before`."""
        before = before or RolloutStatus(rollout_id="", model="", version=0)
        self.order = order
        self.commands = before.commands  # how many of the owner's commands have been applied
        self._changed = True
        self._members = Membership(order, before, observe)
        self._judgement = RolloutEvaluator(self._members, before)
        self._gatekeeper = Gatekeeper(self._members, self._judgement, before)
        self._parts = self._members, self._judgement, self._gatekeeper
        self.progress = self._members.progress
        self.seen = self._members.seen

    @property
    def changed(self) -> bool:
        """Whether the rollout's status has changed since the last call of `take_changes`."""
        return self._changed or any(part.changed for part in self._parts)

    @property
    def state(self) -> State:
        """The rollout's current state, such as running, paused or done."""
        return self._gatekeeper.state

    @property
    def going_back(self) -> str:
        """The reason why the rollout is being rolled back, or an empty string if it is not."""
        return self._members.going_back

    @property
    def later_firmware_rollouts(self) -> Sequence[RolloutOrder]:
        """The firmware rollouts that were started later, and take precedence over this one.

        Unlike module versions, firmware versions cannot be compared to find the newer one.
        """
        return self._members.later

    @later_firmware_rollouts.setter
    def later_firmware_rollouts(self, orders: Sequence[RolloutOrder]) -> None:
        self._members.later = orders

    @property
    def updating(self) -> set[str]:
        """The devices that the server is updating or rolling back."""
        return self._members.updating

    @property
    def busy(self) -> set[str]:
        """The devices that are being updated or rolled back, or run the new module on trial."""
        return self._members.busy

    @property
    def polled_devices(self) -> set[str]:
        """The devices whose reports the rollout is waiting for, and which the server polls."""
        members = self._members
        gatekeeper = self._gatekeeper
        hold = gatekeeper.hold
        names = members.roster.on_trial | members.roster.unconfirmed
        soaking = hold in (Hold.SOAK, Hold.DEVICES, Hold.APPROVAL) and gatekeeper.gates.soak_ends
        approving = hold is Hold.APPROVAL and not self.order.firmware
        if soaking or approving or gatekeeper.awaits_evidence or gatekeeper.awaits_answers:
            names |= members.at[Step.DONE]
        if approving or self.state is State.RUNNING:
            names |= members.controls
        return names - members.away

    @property
    def is_idle(self) -> bool:
        """Whether the rollout has nothing to do until a command arrives or a device changes."""
        waits = self.state is State.RUNNING or self._gatekeeper.hold is Hold.APPROVAL
        if self._gatekeeper.gates.judged_until and self.state is State.DONE:
            waits = self._members.is_comparing
        return not (
            waits or self.changed or self.busy or (self.going_back and self._members.rollback_ids())
        )

    @property
    def ignored_if_idle(self) -> set[str]:
        """The devices whose reports need not wake this rollout while it is idle."""
        if self.going_back:
            return self._members.having.keys() - (self._members.away & self._members.at[Step.DONE])
        done = self._members.at[Step.DONE] if self.order.firmware else set()
        return self._members.at[Step.FAILED] | done | self._members.needing.keys()

    def device_counts(self) -> DeviceCounts:
        """Return how many devices are at each step."""
        return self._members.roster.counts_by_step()

    def status(self, names: Iterable[str] | None = None) -> RolloutStatus:
        """Return the rollout's status, from which another server can resume it.

        With `names`, only those devices' progress is included.
        """
        roster = self._members.roster
        done = self._members.at[Step.DONE]
        target_count = min(self._gatekeeper.cumulative_group_sizes()[-1], len(self.progress))
        # A rollout is replaced once newer updates have taken over all its devices.
        replaced = bool(self._members.overtaken) and self.progress.keys() <= self._members.overtaken
        replaced = replaced and not (self.going_back or self.busy)
        all_left = replaced and self._gatekeeper.gates.finished and not self.progress
        revoked = self._members.revoked & done
        detail = RolloutDetail(
            running=len(
                self._members.having.keys() | done if self.order.firmware else self._members.having
            ),
            unreachable=len(
                self._members.away
                & self._members.at[Step.DONE if self.going_back else Step.WAITING]
            ),
            on_trial=len(roster.on_trial),
            excluded=len(roster.excluded),
            damaged=self._members.damaged,
            hold=self._gatekeeper.hold,
            why=self._gatekeeper.held[1] if self._gatekeeper.held else "",
            overdue=self._gatekeeper.overdue,
            incomplete=not all_left
            and (not self._gatekeeper.enough_updated(target_count) or not done),
            firmware=bool(self.order.firmware),
            replaced=replaced,
            evidence=self._evidence(),
            revoked=len(revoked),
        )
        included_names = self.progress if names is None else self.progress.keys() & names
        reasons = roster.counts_by_reason()
        examples = roster.example_devices_by_reason()
        # Not stored in `DeviceProgress.reason`, which on a done device means a failed rollback.
        if revoked:
            reasons[KEY_REVOKED], examples[KEY_REVOKED] = len(revoked), example_names(revoked)
        return RolloutStatus(
            rollout_id=self.order.rollout_id,
            model=self.order.model,
            version=self.order.version,
            state=self.state,
            going_back=self.going_back,
            devices=self.device_counts(),
            reasons=reasons,
            detail=detail,
            commands=self.commands,
            progress={name: self.progress[name] for name in included_names},
            field=self._judgement.field,
            examples=examples,
            gates=self._gatekeeper.gates,
            watch=None if self.order.firmware else self._judgement.watch,
        )

    def _evidence(self) -> Evidence | None:
        evidence = self._judgement.evidence
        waiting = self._gatekeeper.awaits_evidence
        return evidence and evidence.model_copy(update={"waiting": waiting})

    def take_changes(self) -> set[str]:
        """Return the devices that have changed or left since the last call."""
        roster = self._members.roster
        names = roster.unsaved
        roster.unsaved = set()
        self._changed = False
        for part in self._parts:
            part.changed = False
        return names

    def restore_unsaved_changes(self, names: set[str]) -> None:
        """Undo `take_changes`, because the changes were not stored."""
        self._members.roster.unsaved |= names
        self._changed = True

    def apply_command(self, command: Command, now: float) -> None:
        """Apply the owner's pause, resume, stop or rollback command. A rollback is final."""
        self.commands += 1
        self._changed = True
        self._gatekeeper.apply_command(command, now)

    def on_device_status(self, device: DeviceStatus, now: float) -> None:
        """Update the rollout with a device's status; call this whenever the status changes."""
        self._members.on_device_status(device, now)

    def on_update_progress(self, name: str, now: float, *, activated: bool = False) -> None:
        """Note that a device's update has made progress, or is about to be `activated`."""
        self._members.on_update_progress(name, now, activated=activated)

    def note_stall(self, name: str, reason: str) -> None:
        """Note why a device's update makes no progress, until it does again."""
        self._members.amend_active_update(name, reason=reason)

    def record_push_position(self, name: str, position: tuple[int, int]) -> None:
        """Note how far a package has been pushed, so that another server can go on from there."""
        self._members.amend_active_update(name, pushed=position)

    def on_update_ended(
        self, name: str, now: float, fault: str = "", *, is_device_fault: bool = False
    ) -> None:
        """Record that a device's update or rollback has ended; `fault` is the reason if it failed.

        A failure counts against the module, unless it is the device's own (`is_device_fault`).
        """
        self._members.on_update_ended(name, now, fault, is_device_fault=is_device_fault)

    def postpone_update(self, name: str, now: float, reason: str = "") -> None:
        """Put off the update of a silent or blocked device, without blaming the module."""
        self._members.postpone_update(name, now, reason)

    def may_continue_update(self, name: str, *, activation: bool = False) -> bool:
        """Return whether a device's update may go on. After a stop, only results are awaited."""
        progress = self.progress.get(name)
        if progress is None or self.going_back:
            return False
        return not self._gatekeeper.has_stopped() or (progress.activated and not activation)

    def claims_device(self, name: str) -> bool:
        """Return whether this rollout is updating a device, or is going to."""
        ready = name in self._members.needing and name in self._members.at[Step.WAITING]
        going_on = self.state in (State.RUNNING, State.DONE) and self._is_below_final_group_size()
        return name in self._members.at[Step.UPDATING] or (ready and going_on)

    def _is_below_final_group_size(self) -> bool:
        return len(self._members.at[Step.DONE]) < self._gatekeeper.cumulative_group_sizes()[-1]

    def advance(self, now: float, free: Callable[[str], bool]) -> list[str]:
        """Return the devices whose update or rollback starts now, among those that are `free`."""
        self._members.postpone_timed_out_updates(now)
        self._gatekeeper.halt_if_module_is_bad(now)
        if self.going_back:
            return self._gatekeeper.continue_rollback(now, free)
        if self.state in (State.RUNNING, State.DONE):
            self._members.expire_retry_delays(now)
            return self._gatekeeper.advance_rollout(now, free)
        for name in [name for name in self.updating if not self.may_continue_update(name)]:
            self.postpone_update(name, now)
        return []


def precedence_key(order: RolloutOrder) -> tuple[int, int]:
    """Return the key by which rollouts take precedence: modules by version, then firmwares."""
    return -order.version, -parse_number(order.rollout_id)


def advance_all(rollouts: Iterable[Rollout], now: float, awake: Callable[[str], bool]) -> None:
    """Advance all rollouts. Only one at a time updates a device, and the newest goes first."""
    ordered = sorted(rollouts, key=lambda rollout: precedence_key(rollout.order))
    busy = {name for rollout in ordered for name in rollout.busy}
    newer: list[Rollout] = []

    def idle(name: str) -> bool:
        return name not in busy and awake(name)

    def unclaimed(name: str) -> bool:
        return idle(name) and not any(rollout.claims_device(name) for rollout in newer)

    for rollout in ordered:
        # A module's rollout that waits must not keep a firmware from its devices.
        claimable = not (rollout.going_back or rollout.order.firmware)
        busy.update(rollout.advance(now, unclaimed if claimable else idle))
        if rollout.state is State.RUNNING:
            newer.append(rollout)
