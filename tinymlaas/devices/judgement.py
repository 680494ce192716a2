"""Decides whether a rollout's module is bad, from failed updates and from what devices count."""

from __future__ import annotations

import math
from typing import NamedTuple

from tinymlaas.contract.field import LIMITS, Signal
from tinymlaas.contract.fleet import Gates, RolloutStatus, Step
from tinymlaas.devices import field
from tinymlaas.devices.membership import Membership

_FIELD_SECONDS, _FIELD_DEVICES_A_SECOND, _FIELD_VERSIONS = 2.0, 100, 4
_CERTAIN = (Signal.ERRORS, Signal.CRASHES)  # the others may be intended, or the world's doing


class Finding(NamedTuple):
    """Why a rollout must not go on. Only a `certain` fault of the module leads to a rollback."""

    why: str
    certain: bool = True
    signal: Signal | None = None


class Judgement:
    """Judges one rollout's module. `field` has its devices' counters, by version."""

    def __init__(self, members: Membership, before: RolloutStatus) -> None:
        """Continue from the status `before`."""
        self._members, self._order = members, members.order
        self.field, self.changed = before.field, False
        self._due = -math.inf

    def failures(self, gates: Gates) -> Finding | None:
        """Return a finding if too many updates have failed since the owner last accepted that."""
        members, order = self._members, self._order
        names = members.at[Step.FAILED] - members.roster.excluded
        failed, started = members.changed_since(names, gates.accepted), members.started()
        if failed >= order.min_failed and failed > order.stop_at * started + 1e-9:
            return Finding(f"{failed:,} of {started:,} devices failed")
        return None

    def refresh(self, now: float, *, at_once: bool = False) -> bool:
        """Add up the counters if they have changed and it is time; return whether that was done."""
        members = self._members
        if not members.counters_changed or (now < self._due and not at_once):
            return False
        started = (each for each in members.progress.values() if each.after)
        counters = (one for each in started for one in (each.before, each.after) if one)
        self.field = field.by_version(counters, _FIELD_VERSIONS)
        self._due = now + max(_FIELD_SECONDS, len(members.progress) / _FIELD_DEVICES_A_SECOND)
        members.counters_changed, self.changed = False, True
        return True

    def compare(self, gates: Gates) -> Finding | None:
        """Return a finding if the counters show that the module is worse than the former one."""
        members, order = self._members, self._order
        other_outputs = (Signal.CLASSES, Signal.CONFIDENCE) if order.change_interface else ()
        limits = {
            signal: limit
            for signal, limit in (LIMITS | dict.fromkeys(other_outputs) | order.worse).items()
            if limit is not None and signal not in gates.waived
        }
        # A trial has rules of its own, which forgive a crash or two.
        done = (members.progress[name] for name in members.at[Step.DONE])
        pairs = [(each.before, each.after) for each in done if each.after]
        if (found := field.worse(pairs, limits, order.min_failed)) is None:
            return None
        signal, words = found
        return Finding(f"it is worse than the former version: {words}", signal in _CERTAIN, signal)
