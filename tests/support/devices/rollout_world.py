"""A fleet and its rollout, in simulated time."""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus
from tinymlaas.contract.fleets.field import Counters
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutStatus, Step
from tinymlaas.devices.rollout import Rollout, advance_all

IMAGE = RolloutImage(
    core="cortex-m4", fpu="none", mve="none", dsp=False, bytes=900, arena_bytes=90, digest="0" * 64
)
USUAL = {"core": "cortex-m4", "slot_bytes": 1000, "arena_bytes": 100, "version": 1, "newest": 1}
OWN, DEAD = "it cannot write its flash", "dead"


class World:
    """Devices whose update takes 10 s and ends with `fault(name)`; None is silence.

    `OWN` is trouble of the device, and `DEAD` is silence after the activation.
    """

    def __init__(self, count: int = 100) -> None:
        self.now = 0
        self.trial = False
        self.fault: Callable[[str], str | None] = lambda _: ""
        self.devices: dict[str, DeviceStatus] = {}
        self.rollouts: list[Rollout] = []
        self.asleep: set[str] = set()
        self.groups: list[set[str]] = []
        self.join(count)

    def join(self, count: int, **facts: object) -> list[str]:
        names = [f"d{len(self.devices) + i}" for i in range(count)]
        for name in names:
            self.devices[name] = DeviceStatus(facts=DeviceFacts(name=name, **USUAL | facts))
            self.change(name)
        return names

    def change(self, name: str, online: bool = True, **facts: object) -> None:
        changed = self.devices[name].facts.model_copy(update=facts)
        counters = self.read(changed)
        self.devices[name] = DeviceStatus(facts=changed, online=online, counters=counters)
        for rollout in self.rollouts:
            rollout.on_device_status(self.devices[name], self.now)

    def read(self, facts: DeviceFacts) -> Counters | None:
        """Return a device's totals; these devices count nothing."""
        return None

    def start(self, **plan: object) -> Rollout:
        version = len(self.rollouts) + 2
        plan = {"groups": ("5", "20%", "100%"), "timeout": 60, "images": (IMAGE,)} | plan
        order = RolloutOrder(rollout_id=f"net-{version}", model="net", version=version, **plan)
        return self._add(Rollout(order))

    def restart(self) -> None:
        """Go on with nothing but what is stored."""
        before, self.rollouts = self.rollouts, []
        for each in before:
            stored = RolloutStatus.model_validate_json(each.status().model_dump_json())
            self._add(Rollout(each.order, stored))

    def _add(self, rollout: Rollout) -> Rollout:
        self.rollouts.append(rollout)
        for device in self.devices.values():
            rollout.on_device_status(device, self.now)
        return rollout

    def run(self, seconds: int = 200) -> list[int]:
        """Return how many devices were started together, each time."""
        self.groups = []
        for _ in range(seconds // 10):
            self.now += 10
            for rollout in self.rollouts:
                for name in rollout.updating:
                    self._end(rollout, name)
                rollout.seen |= dict.fromkeys(rollout.polled_devices - self.asleep, self.now)
            before = {name for each in self.rollouts for name in each.updating}
            advance_all(self.rollouts, self.now, lambda name: name not in self.asleep)
            after = [name for each in self.rollouts for name in each.updating]
            assert len(after) == len(set(after))
            self.groups += filter(None, [set(after) - before])
        return list(map(len, self.groups))

    def _end(self, rollout: Rollout, name: str) -> None:
        progress, version = rollout.progress[name], rollout.order.version
        if not self.devices[name].online:
            rollout.postpone_update(name, self.now)
        elif progress.step is Step.RETURNING:
            self.change(name, version=progress.former)
            rollout.on_update_ended(name, self.now)
        elif (fault := self.fault(name)) == DEAD:
            if not progress.activated:
                rollout.on_update_progress(name, self.now, activated=True)
        elif fault is not None:
            self.change(name)
            if not fault:
                self.change(name, version=version, newest=version, on_trial=self.trial)
            rollout.on_update_ended(name, self.now, fault, is_device_fault=fault == OWN)
        elif not progress.answered:
            rollout.on_update_progress(name, self.now)

    def versions(self) -> set[int]:
        return {device.facts.version for device in self.devices.values()}


def groups() -> list[list[str]]:
    world = World()
    world.start()
    world.run()
    return [sorted(group) for group in world.groups]


def held(rollout: Rollout) -> tuple[str, str | None]:
    return rollout.state, rollout.status().detail.hold
