"""Decides when a rollout widens to its next group, waits, halts or rolls back.

Devices are updated in ever larger groups, with a *gate* of checks after each. The *soak* is the
time for which an updated group is watched. A *hold* is what the rollout currently waits for. The
*order* is the rollout's plan, and ``members.at[step]`` names the devices at each step. A device is
*unconfirmed* if it fell silent after it may have activated the update.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable

from tinymlaas.contract.codes import Code
from tinymlaas.contract.fleets.rollout_order import OnFailure
from tinymlaas.contract.fleets.rollout_status import (
    Command,
    Gates,
    Hold,
    RolloutDetail,
    RolloutStatus,
    Step,
)
from tinymlaas.contract.fleets.rollout_status import RolloutState as State
from tinymlaas.devices.judgement import HaltReason, RolloutEvaluator
from tinymlaas.devices.membership import Membership

# A rollout halts if this many devices refuse the update before any has installed it.
_MAX_REFUSING_DEVICES = 5
# Once this many devices run the update, a single silent device is ignored.
_ENOUGH_UPDATED = 10
_JUDGED_SECONDS = 86_400.0  # how long a module is still judged after its rollout is done
_REFUSED = "none of its devices can install the update"

# What a rollout waits for, with the reason for the user; None if it does not wait.
Held = tuple[Hold, str] | None


def group_size(group: str, total: int) -> int:
    """Convert a group size such as ``5`` or ``20%`` (of `total`, rounded up) to a device count."""
    if not group.endswith("%"):
        return int(group)
    # Here and below, 1e-9 keeps a rounding error of floats from adding a device.
    return max(1, math.ceil(float(group[:-1]) * total / 100 - 1e-9))


class Gatekeeper:
    """Holds a rollout's state and decides when it may pass the gate after each group.

    A gate is the set of checks between two groups: soak time, evidence and approval. `changed` is
    set whenever the status changes.
    """

    def __init__(
        self, members: Membership, judgement: RolloutEvaluator, before: RolloutStatus
    ) -> None:
        """Restore the state of a rollout's gates from its stored status `before`."""
        self._members = members
        self._judgement = judgement
        self._order = members.order
        detail = before.detail or RolloutDetail()
        self.state = before.state
        # Whether the wait for devices has outlasted the plan's timeout.
        self.overdue = detail.overdue
        self.changed = False
        self.held: Held = (detail.hold, detail.why) if detail.hold else None
        # The stored progress: `cleared` counts the gates passed. `soak_ends`, `answers_due` and
        # `judged_until` are deadlines, which are 0 while they are not set.
        self.gates = before.gates or Gates(finished=before.state is State.DONE)

    @property
    def hold(self) -> Hold | None:
        """What the rollout waits for, if anything."""
        return self.held[0] if self.held else None

    @property
    def awaits_evidence(self) -> bool:
        """Whether the rollout waits for more counters from its devices before it can be judged.

        This has no `Hold` value of its own, because clients reject events with unknown values.
        """
        return self.held is not None and Code.NOT_ENOUGH_EVIDENCE.matches(self.held[1])

    @property
    def awaits_answers(self) -> bool:
        """Whether a group waits, for a limited time, while its devices compare the two modules."""
        return self.hold is Hold.SOAK and bool(self.gates.answers_due)

    def has_stopped(self) -> bool:
        """Return whether no further update may be activated."""
        return self.state in (State.STOPPED, State.BACK) or self.hold is Hold.HALTED

    def cumulative_group_sizes(self) -> list[int]:
        """Return how many devices are updated by the end of each group."""
        return [group_size(group, len(self._members.progress)) for group in self._order.groups]

    def enough_updated(self, target_count: int) -> bool:
        """Return whether the plan's `done_at` share of `target_count` devices has been updated."""
        return len(self._members.at[Step.DONE]) >= self._order.done_at * target_count - 1e-9

    def apply_command(self, command: Command, now: float) -> None:
        """Apply the owner's pause, resume, stop or rollback command. A rollback is final."""
        going_back = self._members.going_back
        if command is Command.BACK and not self._order.firmware:
            self._begin_rollback(going_back or "its owner asked for it", now)
            self._members.retry_rollbacks(now)
        elif not going_back and command is Command.RESUME:
            self._resume(now)
        elif not going_back:
            lasting_hold = self.held if self.hold in (Hold.HALTED, Hold.APPROVAL) else None
            self._set_state(
                State.PAUSED if command is Command.PAUSE else State.STOPPED, now, lasting_hold
            )

    def _resume(self, now: float) -> None:
        """Override the current hold on the owner's behalf, and retry the excluded devices."""
        gates = self.gates
        if self._judgement.seen_difference and (self.awaits_evidence or self.state is State.DONE):
            # A hold within a group must not approve the gate after it.
            is_at_gate = self._judgement.watch.at_gate
            self._update_gates(accepts_difference=True, approved=gates.approved or is_at_gate)
            self._judgement.accept_difference()
        elif self.hold is Hold.HALTED:
            waived = (*gates.waived, *filter(None, [gates.tripped]))
            self._update_gates(accepted=now, waived=waived, tripped=None)
            self._judgement.force_new_comparison()
        elif self.hold is Hold.APPROVAL:
            self._update_gates(approved=True)
        elif self.awaits_answers:
            self._update_gates(answers_due=now)
        elif self.hold is Hold.DEVICES:
            if self.awaits_evidence or (
                self._hold_for_silent_devices(now) and not self._hold_for_unconfirmed()
            ):
                self._update_gates(approved=True)
            self._members.release_unconfirmed()
        self._members.retry_now(now)
        self._set_state(State.RUNNING, now)

    def halt_if_module_is_bad(self, now: float) -> None:
        """Halt or roll back if the judgement finds that the module is bad."""
        if not self.has_stopped() and (finding := self._judgement.check_failed_updates(self.gates)):
            self._halt(finding, now)
        self._halt_if_counters_worse(now)

    def _halt_if_counters_worse(self, now: float, *, at_gate: bool = False) -> None:
        """Compare the module with the former one if there are new counts, and halt if it is worse.

        A finished rollout is still judged until `judged_until`.
        """
        needs_comparison = self._judgement.aggregate_counters(now, at_gate=at_gate)
        if 0 < self.gates.judged_until <= now:
            self._update_gates(judged_until=0.0)
        if (
            not needs_comparison
            or self.has_stopped()
            or (self.gates.finished and not self.gates.judged_until)
        ):
            return
        if not self.gates.finished:
            self._members.grow_control_group(self._group_progress(), now)
        if finding := self._judgement.compare_with_former_module(self.gates):
            self._update_gates(tripped=finding.signal)
            self._halt(finding, now)

    def _group_progress(self) -> float:
        """Return the share of the present group that runs the module."""
        if self.gates.soak_ends or self._judgement.watch.at_gate:
            return 1.0
        sizes = [0, *self.cumulative_group_sizes()]
        earlier = sizes[min(self.gates.cleared, len(sizes) - 1)]
        size = next((group_end for group_end in sizes if group_end > earlier), earlier + 1)
        return min(max((len(self._members.having) - earlier) / (size - earlier), 0.0), 1.0)

    def _halt(self, finding: HaltReason, now: float) -> None:
        """Pause, roll back or stop, as the plan asks. Only a certain finding rolls back."""
        # That latecomers fail to install a module says nothing against it where it runs.
        undoable = not self._order.firmware and (finding.signal or not self.gates.finished)
        if self._order.on_failure is OnFailure.PAUSE:
            self._set_state(State.PAUSED, now, (Hold.HALTED, finding.why))
        elif finding.certain and undoable:
            self._begin_rollback(finding.why, now)
        else:
            self._set_state(State.STOPPED, now, (Hold.HALTED, finding.why))

    def _begin_rollback(self, reason: str, now: float) -> None:
        self._set_state(State.STOPPED, now)
        self._members.begin_rollback(reason, now)

    def continue_rollback(self, now: float, free: Callable[[str], bool]) -> list[str]:
        """Continue the rollback, and return the devices for which it starts now."""
        members = self._members
        not_back = members.at[Step.DONE] - members.overtaken
        stuck = sum(bool(members.progress[name].reason) for name in not_back)
        running = members.having.keys() - members.away - members.at[Step.BACK] or members.updating
        hold = (Hold.HALTED, f"{stuck:,} of its devices cannot roll back") if stuck else None
        self._set_state(State.STOPPED if running else State.BACK, now, hold)
        return members.start_rollbacks(now, free)

    def advance_rollout(self, now: float, free: Callable[[str], bool]) -> list[str]:
        """Advance the rollout, and return the names of the devices whose update starts now.

        `free` tells whether a device is available for an update. The current group is derived from
        the device counts alone, so devices that join late cannot make the rollout skip a group.
        """
        updating = len(self._members.at[Step.UPDATING])
        sizes = self.cumulative_group_sizes()
        # These devices take up a place in a group. `sizes` counts the places cumulatively.
        placed = len(self._members.at[Step.DONE]) + updating + len(self._members.roster.unconfirmed)
        group = next(
            (index for index, size in enumerate(sizes) if size > placed - updating), len(sizes)
        )
        # If devices have joined or left, an earlier group may no longer be full. Its gate closes
        # again.
        while self.gates.cleared and sizes[self.gates.cleared - 1] > placed:
            self._update_gates(cleared=self.gates.cleared - 1)
        ready = self._members.ready_ids()
        reconnected = ready & self._members.roster.unconfirmed  # already counted in a group
        ready = ready - reconnected if group < len(sizes) else set()
        refusals = (
            0
            if self._members.at[Step.DONE]
            else self._count_new_failures(self._members.roster.excluded)
        )
        hold: Held = None
        if refusals >= _MAX_REFUSING_DEVICES and ready:
            if not updating:
                self._halt(
                    HaltReason(
                        f"none of {refusals:,} devices could install the update", certain=False
                    ),
                    now,
                )
            ready = set()
        elif ready:
            hold = self._hold_for_unconfirmed() or (
                self._try_pass_gate(group, now)
                if group > self.gates.cleared
                else self._hold_for_difference()
            )
        elif not (updating or reconnected or self.gates.finished):
            hold = self._hold_before_finishing(sizes, now)
        if self.has_stopped():
            return []
        state = State.RUNNING if hold or updating or ready or reconnected else State.DONE
        self._set_state(State.PAUSED if hold and hold[0] is Hold.APPROVAL else state, now, hold)
        restarted_names = self._members.start_updates(
            filter(free, reconnected), len(reconnected), now
        )
        vacancies = sizes[group] - placed if ready and not hold else 0
        return restarted_names + self._members.start_updates(filter(free, ready), vacancies, now)

    def _hold_for_unconfirmed(self) -> Held:
        """Return a hold if the unconfirmed updates, counted as failures, would stop the rollout."""
        silent = len(self._members.roster.unconfirmed)
        started = self._members.num_started()
        is_single_outlier = silent == 1 and len(self._members.at[Step.DONE]) >= _ENOUGH_UPDATED
        if is_single_outlier or silent <= self._order.stop_at * started + 1e-9:
            return None
        return Hold.DEVICES, f"{silent:,} of {started:,} devices have not confirmed it"

    def _hold_for_silent_devices(self, now: float) -> Held:
        """Return a hold if too few of the latest group reported in the second half of its soak."""
        gates = self.gates
        done = self._members.at[Step.DONE]
        if not 0 < gates.soak_ends <= now or gates.approved:
            return None
        earlier = self.cumulative_group_sizes()[gates.cleared - 1] if gates.cleared else 0
        group = heapq.nlargest(
            len(done) - earlier, done, key=lambda name: self._members.progress[name].since
        )
        middle = gates.soak_ends - self._order.soak / 2
        heard = sum(
            self._members.seen.get(name, 0) >= middle for name in set(group) - self._members.away
        )
        if heard >= self._order.done_at * len(group) - 1e-9:
            return None
        silent = f"{len(group) - heard:,} of {len(group):,} updated devices are silent"
        return Hold.DEVICES, f"{silent}: 'rollout resume' goes on without hearing from them"

    def _try_pass_gate(self, groups: int, now: float, *, last: bool = False) -> Held:
        """Return the hold at the gate after the first `groups` groups, or pass that gate.

        None means that the gate was passed, or that the rollout has stopped.
        """
        if self._order.soak and not self.gates.soak_ends:
            self._update_gates(soak_ends=now + self._order.soak)
        if now < self.gates.soak_ends:
            return Hold.SOAK, f"its devices are watched for {self._order.soak:g} s"
        needs_verdict = self._members.at[Step.DONE] and not (
            self.gates.finished or self._order.firmware
        )
        if needs_verdict:
            self._halt_if_counters_worse(now, at_gate=True)
        if self.has_stopped():
            return None
        # A difference also holds a gate that is approved, or that only latecomers have to pass.
        if hold := self._hold_for_silent_devices(now) or self._hold_for_difference():
            return hold
        if needs_verdict and (hold := self._hold_for_evidence(now, last=last)):
            return hold
        if self._order.approve and not last and not self.gates.approved:
            return Hold.APPROVAL, "the next group needs approval"
        self._update_gates(cleared=groups, soak_ends=0.0, answers_due=0.0, approved=False)
        if needs_verdict:
            self._judgement.end_group(last=last)
        return None

    def _hold_for_difference(self) -> Held:
        """Return a hold while the answers that were compared so far are beyond their limit."""
        difference = self._judgement.seen_difference
        return (Hold.DEVICES, Code.NOT_ENOUGH_EVIDENCE(why=difference)) if difference else None

    def _hold_for_evidence(self, now: float, *, last: bool) -> Held:
        """Return a hold while more counts could change the verdict.

        Comparisons that show no difference are waited for only up to the timeout, and not by the
        `last` group, since they go on after the rollout is done.
        """
        if self.gates.approved:
            return None
        if reason := self._judgement.why_wait(last=last):
            return Hold.DEVICES, Code.NOT_ENOUGH_EVIDENCE(why=reason)
        if last or not self._judgement.awaits_answers:
            return None
        if not self.gates.answers_due:
            self._update_gates(answers_due=now + self._order.timeout)
        if now >= self.gates.answers_due:
            return None
        seconds = self._order.timeout
        return Hold.SOAK, f"its devices compare it with the former module, for up to {seconds:g} s"

    def _hold_before_finishing(self, sizes: list[int], now: float) -> Held:
        """Return what the rollout still waits for, now that no device can be updated."""
        done = len(self._members.at[Step.DONE])
        failed = len(self._members.at[Step.FAILED])
        waiting = len(self._members.at[Step.WAITING])
        unblocked_count = waiting - len(self._members.blocked & self._members.at[Step.WAITING])
        if (failed or waiting) and not done and not unblocked_count:
            if failed and not self._members.roster.excluded:
                self._halt(HaltReason(f"{failed:,} of {failed:,} devices failed"), now)
            elif self._count_new_failures(self._members.at[Step.FAILED]):
                self._halt(HaltReason(_REFUSED, certain=False), now)
            return None if self.has_stopped() else (Hold.DEVICES, _REFUSED)
        if (unblocked_count and not done) or not self.enough_updated(
            min(sizes[-1], done + unblocked_count)
        ):
            unreachable_hold = (
                Hold.DEVICES,
                f"{unblocked_count:,} of {done + unblocked_count:,} devices cannot be reached",
            )
            return self._hold_for_unconfirmed() or unreachable_hold
        hold = self._hold_for_unconfirmed() or self._try_pass_gate(len(sizes), now, last=True)
        if hold is None and not self.has_stopped():
            needs_verdict = done and not self._order.firmware
            watch_end = now + _JUDGED_SECONDS + self._allow_for_reports() if needs_verdict else 0.0
            self._update_gates(finished=bool(done), judged_until=watch_end)
        return hold

    def _set_state(self, state: State, now: float, hold: Held = None) -> None:
        """Set the state and the hold, and mark a wait for devices as overdue after the timeout."""
        if (hold[0] if hold else None) is not self.hold:
            self._update_gates(held=now if hold else 0.0)
        waits = hold is not None and hold[0] is Hold.DEVICES
        seconds_past_timeout = now - self.gates.held - self._order.timeout
        new = (
            state,
            hold,
            waits and seconds_past_timeout > 0 and seconds_past_timeout > self._allow_for_reports(),
        )
        self.changed |= new != (self.state, self.held, self.overdue)
        self.state, self.held, self.overdue = new

    def _allow_for_reports(self) -> float:
        """Return the seconds after which even the slowest updated device has reported."""
        return self._members.patience.allow_for_reports(
            self._members.having.keys() - self._members.away
        )

    def _update_gates(self, **changes: object) -> None:
        gates = self.gates.model_copy(update=changes)
        self.changed |= gates != self.gates
        self.gates = gates

    def _count_new_failures(self, names: set[str]) -> int:
        """Count the devices whose failure the owner has not accepted."""
        return self._members.count_changed_since(names, self.gates.accepted)
