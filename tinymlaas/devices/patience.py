"""Says how much longer than a plan's timeout a slow or sleeping device is waited for.

After a device has activated the module, the rollout also waits for the time that this device needs
for 13 inferences. A device that sleeps, or whose reports are relayed, also gets its `lifetime`.
Each addition is at most 14 days.

Of those inferences, one comes before the *trial*, the period in which a device tests a new module
before it confirms it, and 12 are allowed for the trial. A *relayed* device reports through a
gateway. `progress.before` and `progress.after` are its counters under the former and the new
module.
"""

from __future__ import annotations

from collections.abc import Iterable

from tinymlaas.contract.fleets.devices import DeviceStatus
from tinymlaas.contract.fleets.field import Counters
from tinymlaas.contract.fleets.rollout_status import DeviceProgress

_TRIAL_INFERENCES = 12  # the agent's default, with the self-test and one to spare
_MAX_SECONDS = 14 * 86_400.0  # a device that has idled for months must not hold its place as long


class Patience:
    """Computes the extra seconds that a rollout waits for devices that sleep or seldom infer."""

    def __init__(self) -> None:
        """Start with no known devices; `note_report` adds them."""
        self._silences: dict[str, float] = {}
        self._relayed: set[str] = set()

    def note_report(self, device: DeviceStatus) -> None:
        """Record how long a sleeping or relayed device may stay silent between two reports."""
        name = device.facts.name
        registration = device.registration
        self._silences.pop(name, None)
        self._relayed.discard(name)
        if device.online and registration and (registration.queue_mode or registration.relayed):
            self._silences[name] = min(registration.lifetime, _MAX_SECONDS)
            if registration.relayed:
                self._relayed.add(name)

    def allow_for_reports(self, names: Iterable[str]) -> float:
        """Return the longest time, in seconds, that one of the named devices may stay silent."""
        return max((self._silences.get(name, 0.0) for name in names), default=0.0)

    def allow_for_update(self, name: str, progress: DeviceProgress) -> float:
        """Return the seconds to add to the timeout for the next step of this device's update.

        Before activation, only a device behind a gateway gets extra time, since it learns of the
        update with its next report. Afterwards, every device gets the time that its trial needs.
        """
        if not progress.activated:
            return self._silences[name] if name in self._relayed else 0.0
        interval = _measure_interval(progress.before, 0.0)
        if interval is None and progress.on_trial:  # its first module
            interval = _measure_interval(progress.after, progress.since)
        inferences = _TRIAL_INFERENCES if progress.on_trial else 1
        return round(min(inferences * (interval or 0), _MAX_SECONDS) + self._silences.get(name, 0))


def _measure_interval(counters: Counters | None, began: float) -> float | None:
    """Return a device's mean seconds between two inferences, or None if that is unknown.

    `began` is taken as the time when counting started, if `counters` do not say.
    """
    if counters is None or not (counters.inferences and (counters.since or began)):
        return None
    return max(counters.until - (counters.since or began), 0) / counters.inferences
