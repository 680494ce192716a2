"""Plays a rollout in the simulated fleet of `field_world.py`, and returns how it ends."""

from __future__ import annotations

import struct

from tests.support.devices.rollouts.field_world import BAD, DAY, GOOD, World
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus, Fault
from tinymlaas.contract.fleets.field import Counters
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutStatus
from tinymlaas.devices import tally
from tinymlaas.devices.rollout import Rollout
from tinymlaas.module.image import MEANINGS

EARLY = "halted early"
LATE = "halted late"
WAITS = "waits"
WAITS_LATE = "waits late"
DONE = "done"
KINDS = (*BAD * 3, *GOOD * 4)  # as many bad ones as good ones
_IMAGE = RolloutImage(
    core="cortex-m4", fpu="none", mve="none", dsp=False, bytes=1, arena_bytes=1, digest="0" * 64
)
_EPOCH = 1.7e9
_TURN_SECONDS = 5.0
# The simulation steps per soak period, and the soak periods that a rollout may wait for evidence.
_STEPS_A_SOAK = 4
_PATIENCE = 3
_HEARD = 0.9  # the share of devices that report in a step


class Server:
    """Drives one rollout as the device server's loop does, but without a network or a store."""

    def __init__(self, world: World, seed: int) -> None:
        self.world = world
        self.names = [f"device-{each}" for each in range(world.size)]
        self.meanings = {at: MEANINGS[model.meaning] for at, model in world.models.items()}
        self.counted: dict[int, tuple[Counters | None, Counters | None]] = {}
        self.facts = [
            DeviceFacts(name=name, core="cortex-m4", slot_bytes=1, arena_bytes=1, version=1)
            for name in self.names
        ]
        order = RolloutOrder(
            rollout_id=f"net-{seed + 1}",
            model="net",
            version=2,
            images=(_IMAGE,),
            groups=(str(world.canary), "20%", "100%"),
            soak=world.soak,
        )
        self.rollout = Rollout(order)
        self.turns = 0

    @property
    def now(self) -> float:
        """The simulated Unix time in seconds, including the time that the server's loop took."""
        return _EPOCH + self.world.now + self.turns * _TURN_SECONDS

    def read(self, device: int, *, show: bool = True) -> None:
        """Encode a device's counters as its agent does, decode them, and add them to its totals.

        With `show`, the device's new status is also passed to the rollout.
        """
        held = self.world.reading(device)
        numbers = [held["version"], held["inferences"], held["errors"], 0, 0, 0]
        numbers += [held["resets"], held["crashes"], 0, *held["classes"], *held["confidence"]]
        data = struct.pack("<6I2BH24H", *numbers)
        if "series" in held:
            data += struct.pack("<2I", held["series"], held["meaning"])
        reading = tally.decode_counters(data, self.meanings)
        totals = tally.accumulate(*self.counted.get(device, (None, None)), reading, self.now)
        self.counted[device] = totals, reading
        if show:
            facts = self.facts[device]
            status = DeviceStatus(facts=facts, online=True, seen=self.now, counters=totals)
            self.rollout.on_device_status(status, self.now)

    def update(self, name: str) -> None:
        """Install the new model on a device, and report the result of its trial at once."""
        device = self.names.index(name)
        self.read(device)
        if self.world.install(device):
            changes = {"version": 2, "newest": 2}
        else:
            changes = {"newest": 2, "module_fault": Fault.ERRORS, "fault_version": 2}
        self.facts[device] = self.facts[device].model_copy(update=changes)
        self.read(device)

    def run(self) -> RolloutStatus:
        """Return the status once the rollout is done or halted, or has waited too long."""
        world = self.world
        rollout = self.rollout
        while True:  # the devices report once a day under the old model
            for device in range(world.size):
                self.read(device, show=world.now >= world.history)
            if world.now >= world.history:
                break
            world.live(DAY)
        while True:
            while (started := rollout.advance(self.now, lambda _: True)) and not rollout.going_back:
                for name in started:
                    self.update(name)
                self.turns += 1
            status = rollout.status(())
            waited = self.now - status.gates.held
            stuck = status.detail.hold == "devices" and waited >= _PATIENCE * world.soak
            if status.state != "running" or stuck:
                return status
            world.live(world.soak / _STEPS_A_SOAK)
            watched = rollout.polled_devices
            for device, name in enumerate(self.names):
                if world.chance.random() < _HEARD:
                    self.read(device, show=name in watched)


def outcome(seed: int, released: float | None = None) -> tuple[str, str, RolloutStatus]:
    """Simulate the rollout of `seed`; return the kind of model, the outcome and the last status.

    `released` is the share of devices with the older agent; None lets the seed choose it.
    """
    kind = KINDS[seed % len(KINDS)]
    status = Server(World(seed, kind, released), seed).run()
    early = status.gates.cleared < 2
    if status.state == "done":
        return kind, DONE, status
    if status.state == "running":
        return kind, WAITS if early else WAITS_LATE, status
    return kind, EARLY if early else LATE, status
