"""Tracks which devices belong to a rollout, and how far each of them has come.

A device that is offline, or has trouble of its own, gives its place in a group to another. One that
falls silent after activating the module keeps its place, since the module may be the cause.

`at` maps each step to the names of its devices. A device runs a new module *on trial* until it has
confirmed it. A device's *mark* is its counters at the start of the present comparison period.
An *excluded* device has failed through a fault of its own, and is tried again after a delay. An
*unconfirmed* one fell silent after the activation.
"""

from __future__ import annotations

import hashlib
import heapq
import math
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from tinymlaas.contract.fleets.devices import DeviceStatus, Fault
from tinymlaas.contract.fleets.field import AnswerComparison
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import DeviceProgress, RolloutStatus, Step
from tinymlaas.devices.patience import Patience
from tinymlaas.devices.roster import ProgressIndex
from tinymlaas.devices.tally import sum_comparisons

# The delay before a failed device is tried again. It is multiplied by four with each try.
_RETRY_SECONDS = 60.0
_MAX_RETRY_SECONDS = 86_400.0
_DAMAGED = "its slot was damaged, so it gets the module again"
_MAX_CONTROL_DEVICES = 200
_FRESH_SHARE = 1 / 8  # counters are recent if their age is at most this share of the soak time
_NEW = DeviceProgress()
# The fields of `DeviceProgress` that are carried over when a device moves to another step.
_CARRIED_FIELDS = (
    "former",
    "tries",
    "former_firmware",
    "before",
    "after",
    "mark",
    "lost",
)


def is_superseded(device: DeviceStatus, later: Iterable[RolloutOrder]) -> bool:
    """Return whether one of the `later` firmware rollouts targets this device.

    Their ``firmware=`` conditions are ignored, so a device that they have updated still counts.
    """
    return any(
        order.firmware
        and device.facts.hardware in order.firmware.hardware
        and device.meets(to for to in order.to if not to.lower().startswith("firmware="))
        for order in later
    )


class Membership:
    """Tracks the step (waiting, updating, done and so on) of each device in one rollout.

    `changed` is set when the rollout's status has changed, and `counters_changed` when there are
    new inference counters to judge. `going_back` is the reason for a rollback, or empty. `seen`
    holds the time at which each device was last heard from. `controls` is the control group:
    devices that still run the former module, whose counters are compared with the updated ones'.
    `comparisons` are what the updated devices have found by running both modules.
    """

    def __init__(
        self, order: RolloutOrder, before: RolloutStatus, observe: Callable[[Step], None]
    ) -> None:
        """Restore each device's progress in a rollout from the stored status `before`."""
        self.order = order
        self._observe = observe
        self.changed = self.counters_changed = False
        self.going_back = before.going_back
        self.later: Sequence[RolloutOrder] = ()  # newer rollouts, which may take devices over
        self.seen: dict[str, float] = {}
        self.patience = Patience()
        # How often a device was put back to waiting because its stored module was damaged.
        self.damaged = before.detail.damaged if before.detail else 0
        self.roster = ProgressIndex(before.progress)
        self.progress = self.roster.progress
        self.at = self.roster.at
        self.controls = {name for name in self.at[Step.WAITING] if self.progress[name].mark}
        self.needing: dict[str, DeviceStatus] = {}  # online devices that can install the module
        self.having: dict[str, bool] = {}  # devices last seen running it; True while on trial
        self.comparisons: dict[str, AnswerComparison] = {}  # stored with the devices, not here
        self.away: set[str] = set()  # devices of this rollout that are offline
        self.blocked: set[str] = set()  # devices that cannot install the update
        self.overtaken: set[str] = set()  # devices that a newer rollout or firmware has taken over
        self.revoked: set[str] = set()  # they gave the module up when its key was revoked
        self._firmwares: dict[str, str] = {}  # as its devices last reported them
        self._versions: dict[str, int] = {}  # of the modules that waiting devices run
        self._progress_at: dict[str, float] = {}  # not stored, so downtime causes no timeouts
        self._retry_at = {name: self._retry_time(name) for name in self.roster.excluded}

    @property
    def updating(self) -> set[str]:
        """The devices that the server is updating or rolling back."""
        return self.at[Step.UPDATING] - self.roster.on_trial | self.at[Step.RETURNING]

    @property
    def busy(self) -> set[str]:
        """The devices that are being updated or rolled back, or run the new module on trial."""
        return self.at[Step.UPDATING] | self.at[Step.RETURNING]

    def on_device_status(self, device: DeviceStatus, now: float) -> None:
        """Update the rollout with a device's status; call this whenever the status changes."""
        facts = device.facts
        name = device.facts.name
        if not (facts.core or device.seen):  # it was removed
            self.postpone_update(name, now)
            if name in self.roster.unconfirmed or name in self.roster.excluded:
                self._set_step(name, Step.WAITING, now)
        # Remember both memberships, to see below whether the status has changed.
        before = name in self.having, name in self.away
        self.needing.pop(name, None)
        self.having.pop(name, None)
        self.blocked.discard(name)
        if name in self.progress:
            self.seen[name] = device.seen
            self.patience.note_report(device)
            if self.order.firmware:
                self._firmwares[name] = facts.firmware
        progress = self.progress.get(name)
        if (
            progress is None
            or progress.former is None
            or not self._on_started_status(device, progress, now)
        ):
            self._on_device_lacking_module(device, now)
        if name in self.controls:
            self._store_control_counters(name, device)
        if device.online or name not in self.progress:
            self.away.discard(name)
        else:
            self.away.add(name)
        is_awaited = name in self.at[Step.DONE if self.going_back else Step.WAITING]
        self.changed |= before[0] != (name in self.having)
        self.changed |= is_awaited and before[1] != (name in self.away)
        if self._has_newer_update(device) != (name in self.overtaken):
            self.overtaken ^= {name}  # adds the name, or removes it
            self.changed = True
        # The device names this rollout's version as revoked, and now runs an older one.
        gave_up = 0 < facts.revoked_version == self.order.version > facts.version
        if (gave_up and not self.order.firmware) != (name in self.revoked):
            self.revoked ^= {name}
            self.changed = True

    def _has_newer_update(self, device: DeviceStatus) -> bool:
        facts = device.facts
        order = self.order
        if order.firmware:
            newer = is_superseded(device, self.later)
        else:
            newer = facts.version > order.version or facts.superseded_version >= order.version
        return newer and (facts.name in self.progress or device.meets(order.to))

    def _on_started_status(
        self, device: DeviceStatus, progress: DeviceProgress, now: float
    ) -> bool:
        """Handle a report from a device whose update was started at some time.

        Return True if its step is settled, and False if it must be handled as lacking the module.
        """
        facts = device.facts
        name = device.facts.name
        order = self.order
        if order.is_run_by(facts):
            self.having[name] = facts.on_trial and not order.firmware
            self._store_counters(name, "after", device)
            self._store_comparison(name, device)
            settled = progress.step in (Step.DONE, Step.RETURNING)
            if not settled and (progress.step is not Step.UPDATING or progress.on_trial):
                self._record_success(name, now)  # its trial is over, or we had missed the result
            return True
        if order.firmware:
            if progress.step is Step.DONE and progress.former_firmware == facts.firmware != "":
                self._end_update(name, Step.FAILED, now, "it has gone back to its former firmware")
            return progress.step is Step.DONE
        reason = facts.explain_fault(order.version)
        if reason and progress.step in (Step.WAITING, Step.UPDATING):
            self._end_update(name, Step.FAILED, now, reason)
        elif name in self.roster.on_trial:
            self._set_step(name, Step.WAITING, now, activated=True)
        elif progress.step is Step.UPDATING and not progress.activated:
            self._store_counters(name, "before", device)
        return False

    def _on_device_lacking_module(self, device: DeviceStatus, now: float) -> None:
        """Add a device that does not run the module to the waiting ones, or update or drop it."""
        facts = device.facts
        name = device.facts.name
        order = self.order
        progress = self.progress.get(name)
        step = progress.step if progress else None
        if self.going_back:
            if step is Step.DONE and facts.version < order.version:
                self._set_step(name, Step.BACK, now)
            return
        # A waiting device that can no longer install this version stays listed, with the reason.
        stays_listed = step is Step.WAITING and bool(facts.core) and facts.version < order.version
        stays_listed = stays_listed and facts.superseded_version < order.version
        is_target = order.is_for(device) or (stays_listed and device.meets(order.to))
        if not is_target or is_superseded(device, self.later):
            if (
                progress
                and progress.lost
                and step is Step.WAITING
                and facts.version > order.version
            ):
                # It runs a newer module, so it counts as if it had never lost this one.
                self._set_step(name, Step.DONE, now, lost=False)
            elif step is Step.WAITING or name in self.roster.excluded:
                self.roster.put(name, None)
                self._retry_at.pop(name, None)
                self.changed = True
            return
        self._versions[name] = facts.version
        if obstacle := order.obstacle_for(device):
            self.blocked.add(name)
        elif device.online:
            self.needing[name] = device
        damaged = facts.fault_with(order.version) is Fault.DAMAGED
        reason = obstacle or (_DAMAGED if damaged else "")
        # A device that was done has lost its module, for example by a factory reset.
        if progress is None or (step is Step.DONE and device.online):
            self.damaged += damaged
            self._set_step(name, Step.WAITING, now, reason, lost=step is Step.DONE)
        elif (
            step is Step.WAITING and progress.reason != reason and (obstacle or not progress.tries)
        ):
            self._set_step(
                name, Step.WAITING, now, reason, activated=progress.activated and not obstacle
            )

    def _store_counters(self, name: str, side: str, device: DeviceStatus) -> None:
        """Store a device's counters in the field `side` of its progress: `before` or `after`."""
        counters = device.counters
        current = counters and counters.version == device.facts.version and not self.order.firmware
        if current and counters != getattr(self.progress[name], side):
            self.roster.update_fields(name, **{side: counters})
            self.counters_changed = True

    def _store_comparison(self, name: str, device: DeviceStatus) -> None:
        if device.comparisons and device.comparisons[-1].version == self.order.version > 0:
            total = sum_comparisons(device.comparisons)
            self.counters_changed |= total != self.comparisons.get(name)
            self.comparisons[name] = total

    def find_stragglers(self) -> set[str]:
        """Return the devices whose former module is another than the commonest one.

        They may have missed a change of the answers that was meant, or have kept a bad module.
        """
        if self.order.firmware:
            return set()
        commonest = self.find_usual_former()
        return {name for name in self.progress if self._former_of(name) not in (0, commonest)}

    def find_usual_former(self) -> int:
        """Return the version that most devices ran before, or 0 if none had a module."""
        counts = Counter(filter(None, map(self._former_of, self.progress)))
        return max(counts, key=lambda version: (counts[version], version), default=0)

    def _former_of(self, name: str) -> int:
        row = self.progress[name]
        compared = self.comparisons.get(name)
        if compared and compared.former:
            return compared.former
        return self._versions.get(name, 0) if row.former is None else row.former

    @property
    def is_comparing(self) -> bool:
        """Whether any device still runs the former module beside this one."""
        return any(
            comparison.running and name in self.having
            for name, comparison in self.comparisons.items()
        )

    def _store_control_counters(self, name: str, device: DeviceStatus) -> None:
        """Store a control device's latest counters, or drop it if it no longer just waits."""
        progress = self.progress.get(name)
        counters = device.counters
        if progress is None or progress.step is not Step.WAITING or progress.activated:
            self.controls.discard(name)
        elif counters and counters != progress.before:
            has_mark = progress.mark is not None and progress.mark.version == counters.version
            self.roster.update_fields(
                name, before=counters, mark=progress.mark if has_mark else counters
            )
            self.counters_changed = True

    def grow_control_group(self, progress: float, now: float) -> None:
        """Grow the control group to the share `progress` (0 to 1) of its full size.

        It grows with the group being updated, so that both are measured over the same period. The
        controls are the devices that will be updated last, which is a random choice. A control is
        measured from its last report if that is recent, and otherwise from its next.
        """
        able = [name for name in self.ready_ids() - self.controls if self.needing[name].counters]
        able = [name for name in able if name not in self.roster.unconfirmed]
        target_size = math.ceil(
            progress * min(_MAX_CONTROL_DEVICES, len(able) + len(self.controls))
        )
        if target_size <= len(self.controls):
            return
        for name in heapq.nlargest(
            target_size - len(self.controls), able, key=self._selection_sort_key
        ):
            self.controls.add(name)
            counters = self.needing[name].counters
            if counters and now - counters.until <= _FRESH_SHARE * self.order.soak:
                self.roster.update_fields(name, before=counters, mark=counters)

    def clear_control_group(self) -> None:
        """Empty the control group, and forget the counters at which its measurement began."""
        for name in self.controls & self.progress.keys():
            self.roster.update_fields(name, mark=None)
        self.controls.clear()

    def restart_measurement_period(self) -> None:
        """Restart the measurement of the updated devices, so it covers the next group's period."""
        for name in list(self.at[Step.DONE]):
            if (after := self.progress[name].after) is not None:
                self.roster.update_fields(name, mark=after)

    def on_update_progress(self, name: str, now: float, *, activated: bool = False) -> None:
        """Note that a device's update has made progress, or is about to be `activated`."""
        self._progress_at[name] = now
        progress = self.progress[name]
        if not progress.answered or progress.reason or (activated and not progress.activated):
            activated = activated or progress.activated
            self.roster.update_fields(name, answered=True, activated=activated, reason="")
            self.changed = True

    def amend_active_update(self, name: str, **changes: object) -> None:
        """Change some fields of a device's progress, unless its update has ended meanwhile."""
        if name in self.at[Step.UPDATING] or name in self.at[Step.RETURNING]:
            self.roster.update_fields(name, **changes)
            self.changed = True

    def on_update_ended(
        self, name: str, now: float, fault: str = "", *, is_device_fault: bool = False
    ) -> None:
        """Record that a device's update or rollback has ended; `fault` is the reason if it failed.

        A failure counts against the module, unless it is the device's own (`is_device_fault`).
        """
        if name in self.at[Step.RETURNING]:
            self._set_step(name, Step.DONE if fault else Step.BACK, now, fault)
            self._observe(Step.FAILED if fault else Step.BACK)
        elif name in self.at[Step.UPDATING] and not fault:
            self._record_success(name, now)
        elif name in self.at[Step.UPDATING]:
            tries = self.progress[name].tries + 1
            self._end_update(name, Step.FAILED, now, fault, excluded=is_device_fault, tries=tries)
            if is_device_fault:
                self._retry_at[name] = self._retry_time(name)

    def _record_success(self, name: str, now: float) -> None:
        """Record an installed update: as on trial, as done, or as failed for a wrong firmware."""
        progress = self.progress[name]
        firmware = self.order.firmware
        reported = self._firmwares.get(name, "")
        if self.having.get(name) and not self.going_back:
            if not progress.on_trial:
                self._set_step(
                    name, Step.UPDATING, now, answered=True, activated=True, on_trial=True
                )
        elif firmware and (reason := firmware.shortfall(reported, progress.former_firmware)):
            self._end_update(name, Step.FAILED, now, reason, tries=progress.tries + 1)
        else:
            self._end_update(name, Step.DONE, now, tries=0)

    def postpone_update(self, name: str, now: float, reason: str = "") -> None:
        """Put off the update of a silent or blocked device, without blaming the module."""
        if name in self.at[Step.RETURNING]:
            self._set_step(name, Step.DONE, now)
        elif name in self.at[Step.UPDATING]:
            progress = self.progress[name]
            if name in self.having and not progress.on_trial:
                return self._record_success(name, now)
            carried_fields = {"activated": progress.activated, "on_trial": progress.on_trial}
            self._set_step(
                name,
                Step.WAITING,
                now,
                reason,
                tries=progress.tries + bool(reason),
                **carried_fields,
            )
            if reason and progress.tries and not progress.on_trial:
                self._retry_at[name] = now + min(
                    progress.tries * self.order.timeout, _RETRY_SECONDS * 60
                )
        return None

    def postpone_timed_out_updates(self, now: float) -> None:
        """Postpone the updates that have made no progress within the timeout, at their pace."""
        for name in self.busy:
            progress = self.progress[name]
            timeout = self.order.timeout + self.patience.allow_for_update(name, progress)
            if now - self._progress_at.setdefault(name, now) <= timeout:
                continue
            if progress.on_trial:
                reason = f"it has not ended its trial within {timeout:g} s"
            elif progress.activated:
                reason = f"it has not reported a result within {timeout:g} s of the activation"
            else:
                reason = f"its update made no progress for {timeout:g} s"
            self.postpone_update(
                name, now, f"{reason}: {progress.reason}" if progress.reason else reason
            )

    def expire_retry_delays(self, now: float) -> None:
        """Make devices eligible for an update again once their retry delay has passed."""
        for name in [name for name, retry_time in self._retry_at.items() if retry_time <= now]:
            if name not in self.roster.excluded:
                del self._retry_at[name]
            elif name in self.needing:
                self._set_step(name, Step.WAITING, now, self.progress[name].reason)

    def _retry_time(self, name: str) -> float:
        progress = self.progress[name]
        return progress.since + min(
            _RETRY_SECONDS * 4.0 ** min(progress.tries, 9), _MAX_RETRY_SECONDS
        )

    def num_started(self) -> int:
        """Count the devices whose update was started, except those that gave up their place."""
        roster = self.roster
        not_started = len(self.at[Step.WAITING]) - len(roster.unconfirmed) + len(roster.excluded)
        return len(self.progress) - not_started

    def rollback_ids(self) -> list[str]:
        """Return the devices that are online and can be rolled back."""
        running = (self.having.keys() & self.at[Step.DONE]) - self.away
        return [name for name in running if not self.progress[name].reason]

    def ready_ids(self) -> set[str]:
        """Return the devices that are waiting and could be updated now."""
        return (self.needing.keys() & self.at[Step.WAITING]) - self._retry_at.keys()

    def count_changed_since(self, names: set[str], time: float) -> int:
        """Return how many of these devices have reached their present step after `time`."""
        return sum(self.progress[name].since > time for name in names)

    def retry_now(self, now: float) -> None:
        """End the retry delay of all devices that are waiting for another attempt."""
        self._retry_at = dict.fromkeys(self._retry_at, now)

    def release_unconfirmed(self) -> None:
        """Free the rollout group's places held by devices that fell silent after activation."""
        for name in list(self.roster.unconfirmed):
            self.roster.update_fields(name, activated=False)

    def begin_rollback(self, reason: str, now: float) -> None:
        """Treat every device that runs the module as done, so that it is rolled back."""
        self.going_back = reason
        for name in self.roster.on_trial | (self.having.keys() & self.at[Step.WAITING]):
            self._set_step(name, Step.DONE, now)

    def retry_rollbacks(self, now: float) -> None:
        """Try again to roll back the devices on which that has failed."""
        for name in [name for name in self.at[Step.DONE] if self.progress[name].reason]:
            self._set_step(name, Step.DONE, now)

    def start_rollbacks(self, now: float, free: Callable[[str], bool]) -> list[str]:
        """Start the next rollbacks among the devices that `free` accepts; return their names."""
        able = self.rollback_ids()
        returning_names = self._choose_devices_by_hash(filter(free, able), len(able))
        for name in returning_names:
            self._set_step(name, Step.RETURNING, now)
        return returning_names

    def start_updates(self, names: Iterable[str], max_devices: int, now: float) -> list[str]:
        """Start the update of at most `max_devices` of these devices, and return which."""
        starting_names = self._choose_devices_by_hash(names, max_devices)
        for name in starting_names:
            facts = self.needing[name].facts
            progress = self.progress[name]
            former: dict[str, object] = {"former": facts.version, "after": None, "mark": None}
            if self.order.firmware:
                former["former_firmware"] = facts.firmware
            self._set_step(
                name, Step.UPDATING, now, **{"activated": True} if progress.activated else former
            )
            self._progress_at[name] = now
            self.controls.discard(name)
        return starting_names

    def _choose_devices_by_hash(self, names: Iterable[str], max_devices: int) -> list[str]:
        """Choose by hash, so the canary devices are not from one batch, nor the same each time.

        Stragglers come last, since their answers are not judged.
        """
        max_devices = (
            min(max_devices, self.order.at_once - len(self.updating)) if max_devices > 0 else 0
        )
        if max_devices <= 0 or not (able := list(names)):
            return []
        last = self.find_stragglers() if len(able) > max_devices else set()
        return heapq.nsmallest(
            max_devices, able, key=lambda n: self._selection_sort_key(n, n in last)
        )

    def _selection_sort_key(self, name: str, is_last: bool = False) -> tuple[int, bool, bytes]:
        salted = f"{self.order.rollout_id}/{name}".encode()
        return self.progress[name].tries, is_last, hashlib.sha256(salted).digest()

    def _end_update(
        self, name: str, step: Step, now: float, reason: str = "", **fields: Any
    ) -> None:
        self._set_step(name, step, now, reason, **fields)
        self.counters_changed |= self.progress[name].after is not None
        self._observe(step)

    def _set_step(self, name: str, step: Step, now: float, reason: str = "", **fields: Any) -> None:
        """Move a device to `step`, and reset its progress except `_CARRIED_FIELDS` and `fields`."""
        before = vars(self.progress.get(name) or _NEW)
        carried_fields = {field_name: before[field_name] for field_name in _CARRIED_FIELDS}
        self.roster.put(
            name, DeviceProgress(step=step, since=now, reason=reason, **carried_fields | fields)
        )
        self._progress_at.pop(name, None)
        self._retry_at.pop(name, None)
        self.changed = True
