"""Decides which devices are updated next, and when a rollout widens, waits, stops or rolls back.

Devices are updated in groups: first the canary, then ever larger shares. Only faults of the module
count against it. A device that is offline, or has trouble of its own, gives its place in the group
to another. One that falls silent after activating the module keeps its place, since the module may
be the cause. There is no I/O here, and no clock: the caller passes the time.
"""

from __future__ import annotations

import hashlib
import heapq
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from tinymlaas.contract.field import LIMITS, Signal
from tinymlaas.contract.fleet import (
    MODULE_FAULTS,
    Command,
    DeviceCounts,
    DeviceProgress,
    DeviceStatus,
    Fault,
    Gates,
    Hold,
    OnFailure,
    RolloutDetail,
    RolloutOrder,
    RolloutStatus,
    Step,
)
from tinymlaas.contract.fleet import RolloutState as State
from tinymlaas.devices import field
from tinymlaas.devices.roster import Roster
from tinymlaas.storage.fleet_store import number_of

_REFUSALS = 5  # if so many devices refuse it before any takes it, the trouble is hardly theirs
_WITNESSES = 10  # beside so many devices that run it, one silent device says nothing
_RETRY_SECONDS, _LONGEST_RETRY_SECONDS = 60.0, 86_400.0  # four times as long after each try
_FIELD_SECONDS, _FIELD_DEVICES_A_SECOND, _FIELD_VERSIONS = 2.0, 100, 4
_DAMAGED = "its slot was damaged, so it gets the module again"
_REFUSED = "none of its devices can take it"
_CERTAIN = (Signal.ERRORS, Signal.CRASHES)  # the others may be intended, or the world's doing

Held = tuple[Hold, str] | None


def group_size(group: str, total: int) -> int:
    """Return how many of `total` devices ``5`` or ``20%`` are: at least one."""
    if not group.endswith("%"):
        return int(group)
    return max(1, math.ceil(float(group[:-1]) * total / 100 - 1e-9))


def is_superseded(device: DeviceStatus, later: Iterable[RolloutOrder]) -> bool:
    """Return whether one of the `later` firmwares is meant for a device, or was."""
    return any(
        each.firmware
        and device.facts.hardware in each.firmware.hardware
        and device.meets(to for to in each.to if not to.lower().startswith("firmware="))
        for each in later
    )


class Rollout:
    """The rollout of one module or firmware. `changed` is set whenever its status changes.

    `observe` is called with the step at which a device's update or rollback has ended. Firmwares
    have no order of their own, so the rollout of one leaves devices to the `later` ones. The caller
    keeps in `seen` when the `watched` devices were last heard from.
    """

    def __init__(
        self,
        order: RolloutOrder,
        before: RolloutStatus | None = None,
        observe: Callable[[Step], None] = lambda _: None,
    ) -> None:
        """Start, or continue from the status `before`."""
        self.order, self.changed, self._observe = order, True, observe
        self.later: Sequence[RolloutOrder] = ()
        self.seen: dict[str, float] = {}
        before = before or RolloutStatus(rollout_id="", model="", version=0)
        self.state, self.going_back, self.commands = (
            before.state,
            before.going_back,
            before.commands,
        )
        detail = before.detail or RolloutDetail()
        self._held: Held = (detail.hold, detail.why) if detail.hold else None
        self._overdue, self._damaged = detail.overdue, detail.damaged
        self._gates = before.gates or Gates(finished=before.state is State.DONE)
        self._field, self._field_stale, self._field_due = before.field, False, -math.inf
        self._roster = Roster(before.progress)
        self.progress, self._at = self._roster.progress, self._roster.at
        self._needing: dict[str, DeviceStatus] = {}  # online, and able to take it
        self._having: dict[str, bool] = {}  # last seen with it; True while on trial
        self._away: set[str] = set()
        self._blocked: set[str] = set()
        self._overtaken: set[str] = set()  # a newer rollout has them
        self._firmwares: dict[str, str] = {}  # as its devices last reported them
        self._heard: dict[str, float] = {}  # not stored, so server downtime causes no timeouts
        self._resting = {name: self._retry_time(name) for name in self._roster.excluded}

    @property
    def under_way(self) -> set[str]:
        """The devices that the server is updating or rolling back."""
        return self._at[Step.UPDATING] - self._roster.on_trial | self._at[Step.RETURNING]

    @property
    def busy(self) -> set[str]:
        """The devices that are under way or on trial."""
        return self._at[Step.UPDATING] | self._at[Step.RETURNING]

    @property
    def watched(self) -> set[str]:
        """The devices whose reports it is waiting for."""
        soaking = self._hold in (Hold.SOAK, Hold.DEVICES, Hold.APPROVAL) and self._gates.soak_ends
        soaking = soaking or (self._hold is Hold.APPROVAL and not self.order.firmware)
        trying = self._roster.on_trial | self._roster.unconfirmed
        return (trying | self._at[Step.DONE] if soaking else trying) - self._away

    @property
    def is_idle(self) -> bool:
        """Whether only a command, or news of a device, can give it something to do."""
        waits = self.state is State.RUNNING or self._hold is Hold.APPROVAL
        return not (waits or self.changed or self.busy or (self.going_back and self._returnable()))

    @property
    def passed_over(self) -> set[str]:
        """The devices that it does nothing for while it is idle, whatever they run."""
        if self.going_back:
            return self._having.keys() - (self._away & self._at[Step.DONE])
        done = self._at[Step.DONE] if self.order.firmware else set()
        return self._at[Step.FAILED] | done | self._needing.keys()

    @property
    def _hold(self) -> Hold | None:
        return self._held[0] if self._held else None

    def counts(self) -> DeviceCounts:
        """Return how many devices are at each step."""
        return self._roster.counts()

    def status(self, names: Iterable[str] | None = None) -> RolloutStatus:
        """Return all that another server needs to continue; with `names`, only those devices."""
        roster, done = self._roster, self._at[Step.DONE]
        wanted = min(self._sizes()[-1], len(self.progress))
        replaced = bool(self._overtaken) and self.progress.keys() <= self._overtaken
        replaced = replaced and not (self.going_back or self.busy)
        all_left = replaced and self._gates.finished and not self.progress
        detail = RolloutDetail(
            running=len(self._having.keys() | done if self.order.firmware else self._having),
            unreachable=len(self._away & self._at[Step.DONE if self.going_back else Step.WAITING]),
            on_trial=len(roster.on_trial),
            excluded=len(roster.excluded),
            damaged=self._damaged,
            hold=self._hold,
            why=self._held[1] if self._held else "",
            overdue=self._overdue,
            incomplete=not all_left and (not self._is_enough(wanted) or not done),
            firmware=bool(self.order.firmware),
            replaced=replaced,
        )
        chosen = self.progress if names is None else self.progress.keys() & names
        return RolloutStatus(
            rollout_id=self.order.rollout_id,
            model=self.order.model,
            version=self.order.version,
            state=self.state,
            going_back=self.going_back,
            devices=self.counts(),
            reasons=roster.reasons(),
            detail=detail,
            commands=self.commands,
            progress={name: self.progress[name] for name in chosen},
            field=self._field,
            examples=roster.examples(),
            gates=self._gates,
        )

    def take_changes(self) -> set[str]:
        """Return the devices that have changed or left since the last call."""
        names, self._roster.unsaved, self.changed = self._roster.unsaved, set(), False
        return names

    def put_back(self, names: set[str]) -> None:
        """Undo `take_changes`, because the changes were not stored."""
        self._roster.unsaved |= names
        self.changed = True

    def see(self, device: DeviceStatus, now: float) -> None:
        """Note what a device is and runs; call it whenever that changes."""
        facts, name = device.facts, device.facts.name
        if not (facts.core or device.seen):  # it was removed
            self.postpone(name, now)
            if name in self._roster.unconfirmed or name in self._roster.excluded:
                self._set(name, Step.WAITING, now)
        before = name in self._having, name in self._away
        self._needing.pop(name, None)
        self._having.pop(name, None)
        self._blocked.discard(name)
        if name in self.progress:
            self.seen[name] = device.seen
            if self.order.firmware:
                self._firmwares[name] = facts.firmware
        known = self.progress.get(name)
        if known is None or known.former is None or not self._see_started(device, known, now):
            self._see_lacking(device, now)
        if device.online or name not in self.progress:
            self._away.discard(name)
        else:
            self._away.add(name)
        counted = name in self._at[Step.DONE if self.going_back else Step.WAITING]
        self.changed |= before[0] != (name in self._having)
        self.changed |= counted and before[1] != (name in self._away)
        if self._is_overtaken(device) != (name in self._overtaken):
            self._overtaken ^= {name}
            self.changed = True

    def _is_overtaken(self, device: DeviceStatus) -> bool:
        facts, order = device.facts, self.order
        newer = (
            is_superseded(device, self.later) if order.firmware else facts.version > order.version
        )
        return newer and (facts.name in self.progress or device.meets(order.to))

    def _see_started(self, device: DeviceStatus, known: DeviceProgress, now: float) -> bool:
        """Note a device that has had its turn; return whether that settles its step."""
        facts, name, order = device.facts, device.facts.name, self.order
        if order.is_run_by(facts):
            self._having[name] = facts.on_trial and not order.firmware
            self._count(name, "after", device)
            settled = known.step in (Step.DONE, Step.RETURNING)
            if not settled and (known.step is not Step.UPDATING or known.on_trial):
                self._succeed(name, now)  # its trial is over, or we had missed the result
            return True
        if order.firmware:
            if known.step is Step.DONE and known.former_firmware == facts.firmware != "":
                self._end(name, Step.FAILED, now, "it has gone back to its former firmware")
            return known.step is Step.DONE
        reason = MODULE_FAULTS.get(facts.fault_with(order.version))
        if reason and known.step in (Step.WAITING, Step.UPDATING):
            self._end(name, Step.FAILED, now, reason)
        elif name in self._roster.on_trial:
            self._set(name, Step.WAITING, now, activated=True)
        elif known.step is Step.UPDATING and not known.activated:
            self._count(name, "before", device)
        return False

    def _see_lacking(self, device: DeviceStatus, now: float) -> None:
        facts, name, order = device.facts, device.facts.name, self.order
        known = self.progress.get(name)
        step = known.step if known else None
        if self.going_back:
            if step is Step.DONE and facts.version < order.version:
                self._set(name, Step.BACK, now)
            return
        # A device that has passed the module by stays listed, with that reason.
        passed = step is Step.WAITING and bool(facts.core) and facts.version < order.version
        meant = order.is_for(device) or (passed and device.meets(order.to))
        if not meant or is_superseded(device, self.later):
            if known and known.lost and step is Step.WAITING and facts.version > order.version:
                self._set(name, Step.DONE, now, lost=False)  # like one that had kept it until now
            elif step is Step.WAITING or name in self._roster.excluded:
                self._roster.put(name, None)
                self._resting.pop(name, None)
                self.changed = True
            return
        if obstacle := order.obstacle_for(device):
            self._blocked.add(name)
        elif device.online:
            self._needing[name] = device
        damaged = facts.fault_with(order.version) is Fault.DAMAGED
        reason = obstacle or _DAMAGED * damaged
        # A device that was done has lost its module, for example by a factory reset.
        if known is None or (step is Step.DONE and device.online):
            self._damaged += damaged
            self._set(name, Step.WAITING, now, reason, lost=step is Step.DONE)
        elif step is Step.WAITING and known.reason != reason and (obstacle or not known.tries):
            self._set(name, Step.WAITING, now, reason, activated=known.activated and not obstacle)

    def _count(self, name: str, side: str, device: DeviceStatus) -> None:
        counters = device.counters
        current = counters and counters.version == device.facts.version and not self.order.firmware
        if current and counters != getattr(self.progress[name], side):
            self._roster.amend(name, **{side: counters})
            self._field_stale = True

    def obey(self, command: Command, now: float) -> None:
        """Carry out the owner's next command. A rollback cannot be undone."""
        self.commands += 1
        self.changed = True
        if command is Command.BACK and not self.order.firmware:
            self._go_back(self.going_back or "its owner asked for it", now)
            for name in [name for name in self._at[Step.DONE] if self.progress[name].reason]:
                self._set(name, Step.DONE, now)  # try again
        elif not self.going_back and command is Command.RESUME:
            self._resume(now)
        elif not self.going_back:
            kept = self._held if self._hold in (Hold.HALTED, Hold.APPROVAL) else None
            self._enter(State.PAUSED if command is Command.PAUSE else State.STOPPED, now, kept)

    def _resume(self, now: float) -> None:
        """Accept whatever holds the rollout, and try the excluded devices again."""
        gates = self._gates
        if self._hold is Hold.HALTED:
            waived = (*gates.waived, *filter(None, [gates.tripped]))
            self._note(accepted=now, waived=waived, tripped=None)
        elif self._hold is Hold.APPROVAL:
            self._note(approved=True)
        elif self._hold is Hold.DEVICES:
            if self._silence(now) and not self._doubt():
                self._note(approved=True)
            for name in list(self._roster.unconfirmed):
                self._roster.amend(name, activated=False)
        self._resting = dict.fromkeys(self._resting, now)
        self._enter(State.RUNNING, now)

    def heard(self, name: str, now: float, *, activated: bool = False) -> None:
        """Note that a device's update has made progress, or is about to be `activated`."""
        self._heard[name] = now
        known = self.progress[name]
        if not known.answered or (activated and not known.activated):
            self._roster.amend(name, answered=True, activated=activated or known.activated)
            self.changed = True

    def ended(self, name: str, now: float, fault: str = "", *, own: bool = False) -> None:
        """Note that an update or rollback has ended, with a `fault` if it did not succeed.

        The fault is the module's, unless it is the device's `own`.
        """
        if name in self._at[Step.RETURNING]:
            self._set(name, Step.DONE if fault else Step.BACK, now, fault)
            self._observe(Step.FAILED if fault else Step.BACK)
        elif name in self._at[Step.UPDATING] and not fault:
            self._succeed(name, now)
        elif name in self._at[Step.UPDATING]:
            tries = self.progress[name].tries + 1
            self._end(name, Step.FAILED, now, fault, excluded=own, tries=tries)
            if own:
                self._resting[name] = self._retry_time(name)

    def _succeed(self, name: str, now: float) -> None:
        known, firmware = self.progress[name], self.order.firmware
        reported = self._firmwares.get(name)
        if self._having.get(name) and not self.going_back:
            if not known.on_trial:
                self._set(name, Step.UPDATING, now, answered=True, activated=True, on_trial=True)
        elif firmware and firmware.stated and name not in self._having:
            what = f"firmware {reported}" if reported else "no firmware version"
            reason = f"after its update it reports {what}, not the expected {firmware.version}"
            self._end(name, Step.FAILED, now, reason, tries=known.tries + 1)
        elif reported == known.former_firmware:
            self._end(name, Step.DONE, now, former_firmware="", tries=0)  # both report the same
        else:
            self._end(name, Step.DONE, now, tries=0)

    def postpone(self, name: str, now: float, reason: str = "") -> None:
        """Note that a device has not answered, or cannot go on; that is no fault of the module."""
        if name in self._at[Step.RETURNING]:
            self._set(name, Step.DONE, now)
        elif name in self._at[Step.UPDATING]:
            known = self.progress[name]
            if name in self._having and not known.on_trial:
                return self._succeed(name, now)
            kept = {"activated": known.activated, "on_trial": known.on_trial}
            self._set(name, Step.WAITING, now, reason, tries=known.tries + bool(reason), **kept)
            if reason and known.tries and not known.on_trial:
                self._resting[name] = now + min(
                    known.tries * self.order.timeout, _RETRY_SECONDS * 60
                )
        return None

    def allows(self, name: str, *, activation: bool = False) -> bool:
        """Return whether a device's update may go on. After a stop, only results are awaited."""
        known = self.progress.get(name)
        if known is None or self.going_back:
            return False
        return not self._has_stopped() or (known.activated and not activation)

    def claims(self, name: str) -> bool:
        """Return whether this rollout is updating a device, or is going to."""
        ready = name in self._needing and name in self._at[Step.WAITING]
        going_on = self.state in (State.RUNNING, State.DONE) and self._has_room()
        return name in self._at[Step.UPDATING] or (ready and going_on)

    def _has_room(self) -> bool:
        return len(self._at[Step.DONE]) < self._sizes()[-1]

    def advance(self, now: float, free: Callable[[str], bool]) -> list[str]:
        """Return the devices whose update or rollback starts now, among those that are `free`."""
        self._postpone_the_silent(now)
        if not self._has_stopped():
            self._judge_failures(now)
        if self._field_stale and now >= self._field_due:
            self._judge_field(now)
        if self.going_back:
            return self._take_back(now, free)
        if self.state in (State.RUNNING, State.DONE):
            self._end_rests(now)
            return self._widen(now, free)
        for name in [name for name in self.under_way if not self.allows(name)]:
            self.postpone(name, now)
        return []

    def _has_stopped(self) -> bool:
        return self.state in (State.STOPPED, State.BACK) or self._hold is Hold.HALTED

    def _postpone_the_silent(self, now: float) -> None:
        timeout = self.order.timeout
        for name in self.busy:
            if now - self._heard.setdefault(name, now) <= timeout:
                continue
            known = self.progress[name]
            if known.on_trial:
                reason = f"it has not ended its trial within {timeout:g} s"
            elif known.activated:
                reason = f"it has not reported a result within {timeout:g} s of the activation"
            else:
                reason = f"its update made no progress for {timeout:g} s"
            self.postpone(name, now, reason)

    def _end_rests(self, now: float) -> None:
        for name in [name for name, until in self._resting.items() if until <= now]:
            if name not in self._roster.excluded:
                del self._resting[name]
            elif name in self._needing:
                self._set(name, Step.WAITING, now, self.progress[name].reason)

    def _retry_time(self, name: str) -> float:
        known = self.progress[name]
        return known.since + min(
            _RETRY_SECONDS * 4.0 ** min(known.tries, 9), _LONGEST_RETRY_SECONDS
        )

    def _recent(self, names: set[str]) -> int:
        """Count the devices whose failure the owner has not accepted."""
        return sum(self.progress[name].since > self._gates.accepted for name in names)

    def _started(self) -> int:
        roster = self._roster
        passed = len(self._at[Step.WAITING]) - len(roster.unconfirmed) + len(roster.excluded)
        return len(self.progress) - passed

    def _judge_failures(self, now: float) -> None:
        failed, started = (
            self._recent(self._at[Step.FAILED] - self._roster.excluded),
            self._started(),
        )
        if failed >= self.order.min_failed and failed > self.order.stop_at * started + 1e-9:
            self._fail(f"{failed:,} of {started:,} devices failed", now)

    def _judge_field(self, now: float) -> None:
        started = (each for each in self.progress.values() if each.after)
        counters = (one for each in started for one in (each.before, each.after) if one)
        self._field, self._field_stale = field.by_version(counters, _FIELD_VERSIONS), False
        self._field_due = now + max(_FIELD_SECONDS, len(self.progress) / _FIELD_DEVICES_A_SECOND)
        self.changed = True
        if self._has_stopped() or self._gates.finished:
            return
        other_outputs = (Signal.CLASSES, Signal.CONFIDENCE) * self.order.change_interface
        limits = {
            signal: limit
            for signal, limit in (LIMITS | dict.fromkeys(other_outputs) | self.order.worse).items()
            if limit is not None and signal not in self._gates.waived
        }
        # A trial has rules of its own, which forgive a crash or two.
        done = (self.progress[name] for name in self._at[Step.DONE])
        pairs = [(each.before, each.after) for each in done if each.after]
        if (found := field.worse(pairs, limits, self.order.min_failed)) is not None:
            self._note(tripped=found[0])
            why = f"it is worse than the former version: {found[1]}"
            self._fail(why, now, certain=found[0] in _CERTAIN)

    def _fail(self, why: str, now: float, *, certain: bool = True) -> None:
        if self.order.on_failure is OnFailure.PAUSE:
            self._enter(State.PAUSED, now, (Hold.HALTED, why))
        elif certain and not self._gates.finished and not self.order.firmware:
            self._go_back(why, now)
        else:
            self._enter(State.STOPPED, now, (Hold.HALTED, why))

    def _sizes(self) -> list[int]:
        return [group_size(group, len(self.progress)) for group in self.order.groups]

    def _is_enough(self, wanted: int) -> bool:
        return len(self._at[Step.DONE]) >= self.order.done_at * wanted - 1e-9

    def _widen(self, now: float, free: Callable[[str], bool]) -> list[str]:
        """Find the current group from the counts alone, so devices that join late skip no group."""
        updating, sizes = len(self._at[Step.UPDATING]), self._sizes()
        placed = len(self._at[Step.DONE]) + updating + len(self._roster.unconfirmed)
        group = next((at for at, size in enumerate(sizes) if size > placed - updating), len(sizes))
        while self._gates.cleared and sizes[self._gates.cleared - 1] > placed:
            self._note(cleared=self._gates.cleared - 1)
        ready = (self._needing.keys() & self._at[Step.WAITING]) - self._resting.keys()
        again = ready & self._roster.unconfirmed  # they are back, and have a place
        ready = ready - again if group < len(sizes) else set()
        refusals = 0 if self._at[Step.DONE] else self._recent(self._roster.excluded)
        held: Held = None
        if refusals >= _REFUSALS and ready:
            if not updating:
                self._fail(f"none of {refusals:,} devices could take it", now, certain=False)
            ready = set()
        elif ready:
            held = self._doubt() or (
                self._gate(group, now) if group > self._gates.cleared else None
            )
        elif not (updating or again or self._gates.finished):
            held = self._finish(sizes, now)
        if self._has_stopped():
            return []
        state = State.RUNNING if held or updating or ready or again else State.DONE
        self._enter(State.PAUSED if held and held[0] is Hold.APPROVAL else state, now, held)
        chosen = self._start(filter(free, again), len(again), now)
        room = sizes[group] - placed if ready and not held else 0
        return chosen + self._start(filter(free, ready), room, now)

    def _doubt(self) -> Held:
        """Wait if the module would be stopped, had it failed on all that have not confirmed it."""
        silent, started = len(self._roster.unconfirmed), self._started()
        alone = silent == 1 and len(self._at[Step.DONE]) >= _WITNESSES
        if alone or silent <= self.order.stop_at * started + 1e-9:
            return None
        return Hold.DEVICES, f"{silent:,} of {started:,} devices have not confirmed it"

    def _silence(self, now: float) -> Held:
        """Wait if too few of the last group were heard from in the second half of its soak."""
        gates, done = self._gates, self._at[Step.DONE]
        if not 0 < gates.soak_ends <= now or gates.approved:
            return None
        earlier = self._sizes()[gates.cleared - 1] if gates.cleared else 0
        group = heapq.nlargest(len(done) - earlier, done, key=lambda at: self.progress[at].since)
        middle = gates.soak_ends - self.order.soak / 2
        heard = sum(self.seen.get(name, 0) >= middle for name in set(group) - self._away)
        if heard >= self.order.done_at * len(group) - 1e-9:
            return None
        silent = f"{len(group) - heard:,} of {len(group):,} updated devices are silent"
        return Hold.DEVICES, f"{silent}: 'rollout resume' goes on without hearing from them"

    def _gate(self, groups: int, now: float, *, last: bool = False) -> Held:
        """Return what the end of so many groups still waits for, or let the rollout through."""
        if self.order.soak and not self._gates.soak_ends:
            self._note(soak_ends=now + self.order.soak)
        if now < self._gates.soak_ends:
            return Hold.SOAK, f"its devices are watched for {self.order.soak:g} s"
        if self._field_stale:
            self._judge_field(now)
        if self._has_stopped():
            return None
        if silence := self._silence(now):
            return silence
        if self.order.approve and not last and not self._gates.approved:
            return Hold.APPROVAL, "the next group needs approval"
        self._note(cleared=groups, soak_ends=0.0, approved=False)
        return None

    def _finish(self, sizes: list[int], now: float) -> Held:
        """Return what the rollout still waits for, now that no device can be updated."""
        done, failed = len(self._at[Step.DONE]), len(self._at[Step.FAILED])
        waiting = len(self._at[Step.WAITING])
        able = waiting - len(self._blocked & self._at[Step.WAITING])
        if (failed or waiting) and not done and not able:
            if failed and not self._roster.excluded:
                self._fail(f"{failed:,} of {failed:,} devices failed", now)
            elif self._recent(self._at[Step.FAILED]):
                self._fail(_REFUSED, now, certain=False)
            return None if self._has_stopped() else (Hold.DEVICES, _REFUSED)
        if (able and not done) or not self._is_enough(min(sizes[-1], done + able)):
            away = Hold.DEVICES, f"{able:,} of {done + able:,} devices cannot be reached"
            return self._doubt() or away
        held = self._doubt() or self._gate(len(sizes), now, last=True)
        if held is None and not self._has_stopped():
            self._note(finished=bool(done))
        return held

    def _start(self, names: Iterable[str], most: int, now: float) -> list[str]:
        chosen = self._choose(names, most)
        for name in chosen:
            facts, known = self._needing[name].facts, self.progress[name]
            former: dict[str, object] = {"former": facts.version, "after": None}
            if self.order.firmware:
                former["former_firmware"] = facts.firmware
            self._set(
                name, Step.UPDATING, now, **{"activated": True} if known.activated else former
            )
            self._heard[name] = now
        return chosen

    def _returnable(self) -> list[str]:
        running = (self._having.keys() & self._at[Step.DONE]) - self._away
        return [name for name in running if not self.progress[name].reason]

    def _take_back(self, now: float, free: Callable[[str], bool]) -> list[str]:
        stuck = sum(bool(self.progress[name].reason) for name in self._at[Step.DONE])
        running = bool(self._having.keys() - self._away - self._at[Step.BACK] or self.under_way)
        held = (Hold.HALTED, f"{stuck:,} of its devices cannot roll back") if stuck else None
        self._enter(State.STOPPED if running else State.BACK, now, held)
        able = self._returnable()
        chosen = self._choose(filter(free, able), len(able))
        for name in chosen:
            self._set(name, Step.RETURNING, now)
        return chosen

    def _choose(self, names: Iterable[str], most: int) -> list[str]:
        """Choose by hash, so the canary devices are not from one batch, nor the same each time."""
        most = min(most, self.order.at_once - len(self.under_way)) if most > 0 else 0
        salt = self.order.rollout_id

        def place(name: str) -> tuple[int, bytes]:
            return self.progress[name].tries, hashlib.sha256(f"{salt}/{name}".encode()).digest()

        return heapq.nsmallest(most, names, key=place) if most > 0 else []

    def _go_back(self, reason: str, now: float) -> None:
        self.going_back = reason
        self._enter(State.STOPPED, now)
        for name in self._roster.on_trial | (self._having.keys() & self._at[Step.WAITING]):
            self._set(name, Step.DONE, now)

    def _enter(self, state: State, now: float, held: Held = None) -> None:
        if (held[0] if held else None) is not self._hold:
            self._note(held=now if held else 0.0)
        waits = held is not None and held[0] is Hold.DEVICES
        new = state, held, waits and now - self._gates.held > self.order.timeout
        self.changed |= new != (self.state, self._held, self._overdue)
        self.state, self._held, self._overdue = new

    def _note(self, **changes: object) -> None:
        gates = self._gates.model_copy(update=changes)
        self.changed |= gates != self._gates
        self._gates = gates

    def _end(self, name: str, step: Step, now: float, reason: str = "", **more: Any) -> None:
        self._set(name, step, now, reason, **more)
        self._field_stale |= self.progress[name].after is not None
        self._observe(step)

    def _set(self, name: str, step: Step, now: float, reason: str = "", **more: Any) -> None:
        before = vars(self.progress.get(name) or _NEW)
        kept = {each: before[each] for each in _KEPT}
        self._roster.put(name, DeviceProgress(step=step, since=now, reason=reason, **kept | more))
        self._heard.pop(name, None)
        self._resting.pop(name, None)
        self.changed = True


_NEW = DeviceProgress()
_KEPT = ("former", "tries", "former_firmware", "before", "after", "lost")  # from step to step


def newest_first(order: RolloutOrder) -> tuple[int, int]:
    """Return the key by which rollouts take precedence: modules by version, then firmwares."""
    return -order.version, -number_of(order.rollout_id)


def advance_all(rollouts: Iterable[Rollout], now: float, awake: Callable[[str], bool]) -> None:
    """Advance all rollouts. Only one at a time updates a device, and the newest goes first."""
    ordered = sorted(rollouts, key=lambda rollout: newest_first(rollout.order))
    busy = {name for rollout in ordered for name in rollout.busy}
    newer: list[Rollout] = []

    def idle(name: str) -> bool:
        return name not in busy and awake(name)

    def unclaimed(name: str) -> bool:
        return idle(name) and not any(rollout.claims(name) for rollout in newer)

    for rollout in ordered:
        # A module's rollout that waits must not keep a firmware from its devices.
        claimable = not (rollout.going_back or rollout.order.firmware)
        busy.update(rollout.advance(now, unclaimed if claimable else idle))
        if rollout.state is State.RUNNING:
            newer.append(rollout)
