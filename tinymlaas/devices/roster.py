"""Keeps the progress of a rollout's devices, so that no count needs a pass over all of them."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Mapping

from tinymlaas.contract.fleets.rollout_status import DeviceCounts, DeviceProgress, Step

_MAX_REASONS = 100
_NAMED = 3


def example_names(names: set[str]) -> tuple[str, ...]:
    """Return the first three `names` in sorted order, to show as examples in a status."""
    return tuple(heapq.nsmallest(_NAMED, names))


class ProgressIndex:
    """Indexes a rollout's devices by their update step, in `at`.

    `unsaved` names the devices whose progress is not stored yet. `on_trial` are updating devices
    that run the module on trial, `unconfirmed` are waiting devices that may have activated it, and
    `excluded` are devices that failed for a reason unrelated to the module.
    """

    def __init__(self, progress: Mapping[str, DeviceProgress]) -> None:
        """Index the stored `progress` of a rollout's devices."""
        self.progress: dict[str, DeviceProgress] = {}
        self.at: dict[Step, set[str]] = {step: set() for step in Step}
        self.on_trial: set[str] = set()
        self.unconfirmed: set[str] = set()
        self.excluded: set[str] = set()
        self.unsaved: set[str] = set()
        self._by_reason: dict[str, set[str]] = defaultdict(set)
        for name, device_progress in progress.items():
            self.put(name, device_progress)
        self.unsaved.clear()

    def put(self, name: str, progress: DeviceProgress | None) -> None:
        """Set a device's progress; None removes the device."""
        self.unsaved.add(name)
        if (before := self.progress.pop(name, None)) is not None:
            for names in self._index_sets_for(before):
                names.remove(name)
            # Drop a reason that no device has any more. The default skips one that is not listed.
            if not self._by_reason.get(before.reason, True):
                del self._by_reason[before.reason]
        if progress is not None:
            self.progress[name] = progress
            for names in self._index_sets_for(progress):
                names.add(name)

    def update_fields(self, name: str, **changes: object) -> None:
        """Change some fields of a device's progress."""
        self.put(name, self.progress[name].model_copy(update=changes))

    def counts_by_step(self) -> DeviceCounts:
        """Return how many devices are at each step."""
        step_counts = {name: len(self.at[Step(name)]) for name in DeviceCounts.model_fields}
        step_counts["updating"] += len(self.at[Step.RETURNING])
        return DeviceCounts(**step_counts)

    def counts_by_reason(self) -> dict[str, int]:
        """Count a rollout's devices for each of the commonest reasons for waiting or failing."""
        ranked = sorted(self._by_reason.items(), key=lambda item: -len(item[1]))
        return {reason: len(names) for reason, names in ranked[:_MAX_REASONS]}

    def example_devices_by_reason(self) -> dict[str, tuple[str, ...]]:
        """Return a few device names for each of the commonest reasons for waiting or failing."""
        return {
            reason: example_names(self._by_reason[reason]) for reason in self.counts_by_reason()
        }

    def _index_sets_for(self, progress: DeviceProgress) -> list[set[str]]:
        index_sets = [self.at[progress.step]]
        if progress.reason:
            index_sets.append(self._by_reason[progress.reason])
        if progress.step is Step.UPDATING and progress.on_trial:
            index_sets.append(self.on_trial)
        elif progress.step is Step.WAITING and progress.activated:
            index_sets.append(self.unconfirmed)
        elif progress.step is Step.FAILED and progress.excluded:
            index_sets.append(self.excluded)
        return index_sets
