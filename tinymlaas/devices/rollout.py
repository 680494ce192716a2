"""Decides which devices are updated next, and when a rollout widens, stops or rolls back.

Devices are updated in groups: first the canary, then ever larger shares. A group starts when all
updates of the one before have ended. An offline device does not delay the rollout, and gets the
module when it is online again. There is no I/O here, and no clock: the caller passes the time.
"""

from __future__ import annotations

import hashlib
import heapq
import math
from collections import Counter
from collections.abc import Callable, Iterable

from tinymlaas.contract.fleet import (
    Command,
    DeviceCounts,
    DeviceProgress,
    DeviceStatus,
    RolloutOrder,
    RolloutStatus,
    Step,
)
from tinymlaas.contract.fleet import RolloutState as State


def group_size(group: str, total: int) -> int:
    """Return how many of `total` devices ``5`` or ``20%`` are: at least one."""
    if not group.endswith("%"):
        return int(group)
    return max(1, math.ceil(float(group[:-1]) * total / 100 - 1e-9))


class Rollout:
    """The rollout of one module to many devices. `changed` is set whenever its status changes.

    `observe` is called with the step at which a device's update or rollback has ended.
    """

    def __init__(
        self,
        order: RolloutOrder,
        before: RolloutStatus | None = None,
        observe: Callable[[Step], None] = lambda _: None,
    ) -> None:
        """Start, or continue from the status `before`."""
        self.order = order
        self.state = before.state if before else State.RUNNING
        self.going_back = before.going_back if before else ""
        self.commands = before.commands if before else 0
        self.progress = dict(before.progress) if before else {}
        self.changed = before is None
        self._observe = observe
        self._at: dict[Step, set[str]] = {step: set() for step in Step}
        for name, progress in self.progress.items():
            self._at[progress.step].add(name)
        self._needing: dict[str, int] = {}  # online and able to take it; value: current version
        self._running: set[str] = set()  # online, and running it
        self._heard: dict[str, float] = {}  # not stored, so server downtime causes no timeouts

    @property
    def under_way(self) -> set[str]:
        """The devices that are updating or rolling back."""
        return self._at[Step.UPDATING] | self._at[Step.RETURNING]

    def counts(self) -> DeviceCounts:
        """Return how many devices are at each step."""
        found = {name: len(self._at[Step(name)]) for name in DeviceCounts.model_fields}
        return DeviceCounts(**found | {"updating": len(self.under_way)})

    def status(self) -> RolloutStatus:
        """Return all that another server needs to continue."""
        reasons = Counter(each.reason for each in self.progress.values() if each.reason)
        return RolloutStatus(
            rollout_id=self.order.rollout_id,
            model=self.order.model,
            version=self.order.version,
            state=self.state,
            going_back=self.going_back,
            devices=self.counts(),
            reasons=dict(reasons.most_common()),
            commands=self.commands,
            progress=self.progress,
        )

    def see(self, device: DeviceStatus, now: float) -> None:
        """Note what a device is and runs; call it whenever that changes."""
        facts, name, order = device.facts, device.facts.name, self.order
        if not facts.core:  # it was removed
            self.postpone(name, now)
        known = self.progress.get(name)
        self._needing.pop(name, None)
        self._running.discard(name)
        waits = known is not None and known.step is Step.WAITING
        had = facts.version if waits else facts.newest  # a blocked device stays listed, with why
        if known is not None and known.former is not None and facts.version == order.version:
            if device.online:
                self._running.add(name)
            if known.step in (Step.WAITING, Step.FAILED):  # it succeeded, but we missed the result
                self._set(name, Step.DONE, now)
        elif facts.core and had < order.version and device.meets(order.to):
            obstacle = order.obstacle(facts)
            if device.online and not obstacle:
                self._needing[name] = facts.version
            # A device that was done has lost its module, for example by a factory reset.
            joins = known is None or known.step is Step.DONE
            differs = known is not None and waits and known.reason != obstacle
            if (joins or differs) and not self.going_back:
                self._set(name, Step.WAITING, now, obstacle)
        elif waits and not self.going_back:
            del self.progress[name]
            self._at[Step.WAITING].remove(name)
            self.changed = True
        elif self.going_back and name in self._at[Step.DONE] and facts.version < order.version:
            self._set(name, Step.BACK, now)

    def obey(self, command: Command, now: float) -> None:
        """Carry out the owner's next command. A rollback cannot be undone."""
        self.commands += 1
        self.changed = True
        if command is Command.BACK:
            self._go_back(self.going_back or "its owner asked for it")
            for name in [name for name in self._at[Step.DONE] if self.progress[name].reason]:
                self._set(name, Step.DONE, now)  # try again
        elif not self.going_back:
            states = {Command.PAUSE: State.PAUSED, Command.STOP: State.STOPPED}
            self._enter(states.get(command, State.RUNNING))

    def heard(self, name: str, now: float) -> None:
        """Note that a device's update has made progress."""
        self._heard[name] = now
        if not self.progress[name].answered:
            self.progress[name] = self.progress[name].model_copy(update={"answered": True})
            self.changed = True

    def ended(self, name: str, now: float, fault: str = "") -> None:
        """Note that an update or rollback has ended, with a `fault` if it did not succeed."""
        if name in self._at[Step.UPDATING]:
            self._set(name, Step.FAILED if fault else Step.DONE, now, fault)
        elif name in self._at[Step.RETURNING]:
            self._set(name, Step.DONE if fault else Step.BACK, now, fault)
        else:
            return
        self._observe(Step.FAILED if fault else self.progress[name].step)

    def postpone(self, name: str, now: float) -> None:
        """Note that a device was offline at its turn; that is not a failure of the module."""
        if name in self._at[Step.UPDATING]:
            self._set(name, Step.DONE if name in self._running else Step.WAITING, now)
        elif name in self._at[Step.RETURNING]:
            self._set(name, Step.DONE, now)

    def claims(self, name: str) -> bool:
        """Return whether this rollout is about to update a device."""
        return self.state is State.RUNNING and name in self._needing and name in self._waiting

    @property
    def _waiting(self) -> set[str]:
        return self._at[Step.WAITING]

    def advance(self, now: float, free: Callable[[str], bool]) -> list[str]:
        """Return the devices whose update or rollback starts now, among those that are `free`."""
        self._end_the_silent(now)
        failed, started = len(self._at[Step.FAILED]), len(self.progress) - len(self._waiting)
        stopped = self.state in (State.STOPPED, State.BACK)
        if not stopped and failed > self.order.stop_at * started + 1e-9:
            self._go_back(f"{failed:,} of {started:,} devices failed")
        if self.going_back:
            return self._take_back(now, free)
        if self.state in (State.RUNNING, State.DONE):
            return self._widen(now, free, started)
        return []

    def _end_the_silent(self, now: float) -> None:
        timeout = self.order.timeout
        for name in self.under_way:
            if now - self._heard.setdefault(name, now) <= timeout:
                continue
            if self.progress[name].answered and name in self._at[Step.UPDATING]:
                self.ended(name, now, f"its update made no progress for {timeout:g} s")
            else:
                self.postpone(name, now)

    def _widen(self, now: float, free: Callable[[str], bool], started: int) -> list[str]:
        """Find the current group from the counts alone, so devices that join late skip no group."""
        updating = len(self._at[Step.UPDATING])
        sizes = (group_size(group, len(self.progress)) for group in self.order.groups)
        room = next((size for size in sizes if size > started - updating), 0) - started
        ready = self._needing.keys() & self._waiting if room > 0 else set()
        all_away = not started and bool(self._waiting)
        self._enter(State.RUNNING if updating or ready or all_away else State.DONE)
        chosen = self._choose(filter(free, ready), room)
        for name in chosen:
            self._set(name, Step.UPDATING, now, former=self._needing[name])
            self._heard[name] = now
        return chosen

    def _take_back(self, now: float, free: Callable[[str], bool]) -> list[str]:
        self._enter(State.STOPPED if self._running or self.under_way else State.BACK)
        having = self._running & self._at[Step.DONE]
        able = (name for name in having if not self.progress[name].reason and free(name))
        chosen = self._choose(able, len(having))
        for name in chosen:
            self._set(name, Step.RETURNING, now)
        return chosen

    def _choose(self, names: Iterable[str], most: int) -> list[str]:
        """Choose by hash, so the canary devices are not from one batch, nor the same each time."""
        most = min(most, self.order.at_once - len(self.under_way))
        salt = self.order.rollout_id

        def place(name: str) -> bytes:
            return hashlib.sha256(f"{salt}/{name}".encode()).digest()

        return heapq.nsmallest(most, names, key=place) if most > 0 else []

    def _go_back(self, reason: str) -> None:
        self.going_back, self.state, self.changed = reason, State.STOPPED, True

    def _enter(self, state: State) -> None:
        self.changed |= state is not self.state
        self.state = state

    def _set(
        self, name: str, step: Step, now: float, reason: str = "", former: int | None = None
    ) -> None:
        before = self.progress.get(name) or DeviceProgress()
        self._at[before.step].discard(name)
        self._at[step].add(name)
        self._heard.pop(name, None)
        kept = before.former if former is None else former
        self.progress[name] = DeviceProgress(step=step, since=now, reason=reason, former=kept)
        self.changed = True


def advance_all(rollouts: Iterable[Rollout], now: float, awake: Callable[[str], bool]) -> None:
    """Advance all rollouts. Only one at a time updates a device, and the newest goes first."""
    ordered = sorted(rollouts, key=lambda rollout: -rollout.order.version)
    busy = {name for rollout in ordered for name in rollout.under_way}
    newer: list[Rollout] = []

    def idle(name: str) -> bool:
        return name not in busy and awake(name)

    def unclaimed(name: str) -> bool:
        return idle(name) and not any(rollout.claims(name) for rollout in newer)

    for rollout in ordered:
        busy.update(rollout.advance(now, idle if rollout.going_back else unclaimed))
        if rollout.state is State.RUNNING:
            newer.append(rollout)
