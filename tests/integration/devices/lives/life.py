"""Draws a device's life from a seed, and checks after each event what must always hold.

The expectations follow from what was sent and what the firmware saw, never from the journal.
"""

from __future__ import annotations

import ctypes
import math
import random
import struct

from tests.integration.devices.lives.device import POWER_CUT, Action, Cause, Device, list_chips
from tests.integration.devices.lives.product import KEY_COUNT, WINDOW, Product

EVENTS = 30
NONE = 0
LINKED = 1
PRESSURE = 1013.0
NO_MODULE = -2
SENSOR_DEAD = -1001
OUT_OF_TURN = 2
OVERLAP = 13
MAX_SETTLING_TURNS = 1000
MAX_HANGS = 8  # in a self-test and a trial, both of which a lost journal repeats


class BrokenProperty(AssertionError):
    """Its text names the property, and its note has the life so far."""


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise BrokenProperty(otherwise)


class Life:
    """One device, and what its owner knows of it."""

    def __init__(self, product: Product, firmware: ctypes.CDLL, seed: int) -> None:
        self.product = product
        self.random = random.Random(seed)
        chips = list_chips()
        # Every second life has a journal that a .bin file covers.
        boards = [name for name in chips if seed % 2 == 0 or len(chips[name].firmware_room) > 1]
        board = boards[seed // 2 % len(boards)]
        choices = ("has_small_arena", "knows_crashes", "follows_resets")
        settings = {name: self.random.randrange(2) for name in choices}
        self.chip = chips[board]
        self.has_gap = len(self.chip.firmware_room) > 1
        self.device = Device(firmware, self.chip, bridges=1, seconds=1, noise=seed, **settings)
        self.shared = self.device.shared
        self.hop_ms = self.random.choice((40, 2000))
        kind = "weights" if product.updatable else "code"
        self.history = [
            f"seed {seed}: {kind} on {board}, {settings}, a reading each {self.hop_ms} ms"
        ]
        self.milliseconds = 1000
        self.hangs = 0
        self.most_runs = 0
        self.fallback = LINKED if product.updatable else NONE  # what runs without an image
        self.running = self.fallback
        self.newest = LINKED  # of all versions that were signed
        self.floor = self.fallback  # the newest version that was on trial
        self.floor_in_slots = self.fallback  # lower if a power cut may have prevented a tombstone
        self.allowed = {self.fallback}  # the versions that may answer
        self.key_of: dict[int, int] = {}  # of good versions that were never withdrawn
        self.trusted = range(1)

    def live(self) -> None:
        """Raise BrokenProperty if the device goes wrong."""
        try:
            self.write_firmware()
            if self.random.random() < 0.15:
                self.live_with_neighbour()
            else:
                self.live_with_updates()
        except BrokenProperty as broken:
            broken.add_note("\n".join(self.history))
            raise

    def live_with_neighbour(self) -> None:
        layout = self.chip.layout
        size = self.random.choice((64, 256, layout.page_bytes // 2))
        offset = self.random.choice((0, self.random.randrange(layout.page_bytes - size - 512 + 1)))
        page = layout.journal + self.random.randrange(2) * layout.page_bytes
        self.history.append(f"{size} foreign bytes at {page + offset:#x}")
        self.device.flash[page : page + layout.page_bytes] = 0xFF
        self.device.flash[page + offset :][:size] = list(self.random.randbytes(size))
        before = self.device.flash.copy()
        self.start_often()
        self.allowed.add(2)  # if it runs, the fault is the write that is checked below
        self.device.install(self.product.sign_image(2))
        self.settle()
        require((self.device.flash == before).all(), "flash that is not the agent's was changed")
        require(self.shared.fault == OVERLAP, "an overlap is not reported")

    def live_with_updates(self) -> None:
        weights = {
            self.send_good_image: 5,
            self.send_bad_image: 5,
            self.send_forbidden_image: 4,
            self.replace_firmware: 4,
            self.revert_other_firmware: 1,
            self.change_keys: 2,
            self.roll_back: 1,
            self.sleep: 1,
            self.fail_sensor: 1,
            self.jolt: 1,
            self.start_often: 0.1,
        }
        first_image = self.random.choice((None, None, None, "factory", "factory", "rolled back"))
        if first_image == "factory":
            self.write_factory_image()
        if first_image == "rolled back" and self.has_gap:
            self.write_rolled_back_image()
            self.start_with_weak_supply()
        else:
            self.start_without_journal()
        self.settle()
        require(self.shared.version == self.running, "another module runs than should")
        self.allowed = {self.running}
        for event in self.random.choices(list(weights), list(weights.values()), k=EVENTS):
            cut = self.random.choice((0, 0, self.random.randint(1, 6), self.random.randint(1, 24)))
            self.history.append(f"{event.__name__}, power cut in operation {cut or None}")
            self.shared.operations_left = cut
            self.hangs = 0
            cuts = self.device.power_cuts
            event()
            self.settle()
            self.allowed = {self.running}
            if self.device.power_cuts > cuts:
                self.floor_in_slots = self.running
            require(self.shared.version == self.running, "another module runs than should")
            require(self.shared.fault != OVERLAP, "the agent takes its own bytes for foreign")
            require(not self.shared.broken_rules, "a write breaks the rules of flash")

    def turn(self, reading: float = PRESSURE) -> int:
        status = self.device.act(Action.TURN, struct.pack("f", reading))
        version = self.shared.answering_version
        require(not version or version in self.allowed, "a rejected or older module has returned")
        self.hangs += version == self.shared.hanging_version != 0
        require(self.hangs <= MAX_HANGS, "the device keeps hanging")
        self.most_runs = max(self.most_runs, self.shared.runs)
        self.milliseconds += self.hop_ms
        while self.shared.seconds < self.milliseconds // 1000:
            self.shared.seconds += 1
            self.device.act(Action.TICK)
        return status

    def settle(self) -> None:
        """Rest until no trial is open, and then for longer than a tick and a window."""
        calm = 0
        for _ in range(MAX_SETTLING_TURNS):
            cuts = self.device.power_cuts
            is_usual = self.turn() == (0 if self.shared.version else NO_MODULE)
            is_calm = is_usual and self.shared.is_settled and cuts == self.device.power_cuts
            calm = calm + 1 if is_calm else 0
            require(not self.shared.events, "a device at rest reports an event")
            if calm > 1000 // self.hop_ms + 2 * WINDOW:
                return
        raise BrokenProperty("the device does not come to run a module")

    def write_factory_image(self) -> None:
        self.history.append("an image from the factory")
        self.running = self.newest = self.floor = self.floor_in_slots = 2
        self.allowed = {self.running}
        self.key_of[self.running] = 0
        self.write_first_slot(self.product.sign_image(self.running))

    def write_rolled_back_image(self) -> None:
        """Leave what an earlier agent leaves, which looks like the factory's image."""
        self.history.append("an image that hangs, and that an earlier agent has rolled back")
        self.newest = self.shared.hanging_version = 2
        self.allowed.add(self.newest)
        self.write_first_slot(self.product.sign_image(self.newest))

    def write_first_slot(self, image: bytes) -> None:
        self.device.flash[self.chip.layout.slots :][: len(image)] = list(image)

    def write_firmware(self) -> bool:
        """Return whether the file has covered the journal."""
        room = self.chip.firmware_room
        gap = self.random.choice((None, 0x00, 0xFF))
        self.history.append("  as HEX" if gap is None else f"  as .bin, filled with {gap:#x}")
        if gap is not None:
            self.device.flash[: room[-1].stop] = gap
            self.floor = self.floor_in_slots if self.has_gap else self.floor
        for part in room:
            self.device.flash[part.start : part.stop] = 0x5A
        return gap is not None and self.has_gap

    def start_with_weak_supply(self) -> None:
        planned = self.shared.operations_left
        for _ in range(self.random.choice((0, 0, 1, 5))):
            self.shared.operations_left = self.random.randint(1, 4)
            if self.device.try_to_start():
                self.shared.operations_left = planned
                return
        self.shared.operations_left = planned
        self.device.start()

    def start_without_journal(self) -> None:
        """Switch on and off as a production line does: often, and seldom long enough to infer."""
        self.start_with_weak_supply()
        for _ in range(self.random.choice((0, 0, self.random.randrange(16)))):
            work = self.random.choice(("nothing", "nothing", "a report", "a dead sensor"))
            self.history.append(f"  a start after {work}")
            if work == "a dead sensor":  # the first turn may find the module held back
                self.turn(math.nan)
                self.device.act(Action.TICK)
                self.turn(math.nan)
            if work == "a report":
                self.device.act(Action.REPORT)
            if work != "nothing":
                self.device.act(Action.TICK)
            self.device.start()

    def replace_firmware(self) -> None:
        if self.write_firmware():
            self.start_without_journal()
        elif self.shared.knows_crashes or self.shared.is_settled:
            self.start_with_weak_supply()
        else:  # during an update, such a port must take these resets for crashes
            self.device.start()

    def revert_other_firmware(self) -> None:
        """Run a firmware that has no use for the images, and then the product's again."""
        self.write_firmware()
        self.shared.is_other_firmware = True
        self.device.start()
        self.device.act(Action.REPORT)
        self.device.act(Action.TICK)
        require(self.shared.version == self.fallback, "a firmware runs an image for another")
        self.shared.is_other_firmware = False
        self.replace_firmware()
        self.settle()
        require(self.shared.version == self.running, "another firmware has cost the module")

    def start_often(self) -> None:
        """Start until both pages of the journal have been erased, or 2,500 times."""
        for _ in range(min(self.chip.layout.page_bytes // 16 + 300, 2500)):
            self.device.start()
            self.device.act(Action.REPORT)

    def sleep(self) -> None:
        self.shared.seconds += 60
        self.milliseconds += 60_000
        self.device.start(Cause.WAKE)

    def deliver(self, image: bytes) -> bool:
        """Send an image as a server does; return whether nothing has disturbed that."""
        disturb = self.random.choice((self.sleep, self.device.start, self.replace_firmware))
        moment = self.random.choice(("never", "download", "trial"))
        if self.shared.operations_left and not self.shared.knows_crashes:
            moment = "never"  # such a port must take a few resets in a row for crashes
        self.history.append(f"  version {self.newest}; {disturb.__name__}: {moment}")
        is_undisturbed = moment == "never" and not self.shared.operations_left
        if moment == "download":
            self.device.act(Action.WRITE, image[: self.random.randrange(1, len(image))])
            disturb()
            self.settle()
        self.device.install(image)
        if moment == "trial":
            for _ in range(self.random.choice((0, 3, self.random.randrange(150)))):
                self.turn()
            disturb()
        self.settle()
        return is_undisturbed

    def send_good_image(self) -> None:
        self.newest += 1
        self.allowed.add(self.newest)
        self.most_runs = 0
        is_undisturbed = self.deliver(self.product.sign_image(self.newest, self.trusted[-1]))
        require(self.shared.version == self.newest, "a good update is lost")
        if is_undisturbed and self.hop_ms < 1000 and not self.shared.has_small_arena:
            require(self.most_runs <= 2, "a turn takes more than two inferences")
        self.running = self.floor = self.floor_in_slots = self.newest
        self.key_of[self.newest] = self.trusted[-1]

    def send_bad_image(self) -> None:
        self.newest += 1
        flaw = self.random.choice(("wrong answer", "hang", "rejected"))
        self.history.append(f"  {flaw}")
        self.shared.hanging_version = self.newest if flaw == "hang" else 0
        self.shared.rejected_version = self.newest if flaw == "rejected" else 0
        is_wrong = flaw == "wrong answer"
        if not is_wrong:
            self.allowed.add(self.newest)
        cuts = self.device.power_cuts
        self.deliver(self.product.sign_image(self.newest, self.trusted[-1], is_wrong=is_wrong))
        if self.device.power_cuts > cuts:
            self.floor = self.running
        elif flaw == "rejected" or (flaw == "hang" and self.shared.knows_crashes):
            self.floor = self.floor_in_slots = self.newest

    def send_forbidden_image(self) -> None:
        for version in (self.floor, self.random.randint(self.fallback, self.floor)):
            image = self.product.sign_image(version, self.trusted[-1])
            require(self.device.install(image), "a rejected or older version is accepted")
        for key in range(self.trusted.start):
            image = self.product.sign_image(self.newest + 1, key)
            require(self.device.install(image), "a revoked key is accepted")

    def change_keys(self) -> None:
        """Add a key, or revoke the older of two."""
        if len(self.trusted) > 1:
            self.trusted = self.trusted[1:]
        elif self.trusted.stop < KEY_COUNT:
            self.trusted = range(self.trusted.start, self.trusted.stop + 1)
        listed = self.product.sign_key_list(self.trusted, self.newest)
        while self.device.act(Action.TRUST, listed) == POWER_CUT:
            pass
        self.key_of = {version: key for version, key in self.key_of.items() if key in self.trusted}
        if self.running not in self.key_of:
            self.allowed = set()
            self.expect_former_module()

    def roll_back(self) -> None:
        result = self.device.act(Action.RETURN)
        while result == POWER_CUT and self.shared.version == self.running:
            result = self.device.act(Action.RETURN)
        if result == OUT_OF_TURN and not self.product.updatable:  # it has no former module
            return
        self.key_of.pop(self.running, None)
        self.expect_former_module()

    def expect_former_module(self) -> None:
        candidates = {self.fallback, max(self.key_of, default=self.fallback)}
        self.allowed |= candidates
        self.settle()
        require(self.shared.version in candidates, "a withdrawn module stays")
        self.running = self.shared.version
        self.key_of = {each: key for each, key in self.key_of.items() if each <= self.running}

    def fail_sensor(self) -> None:
        if self.running == NONE:
            return
        self.shared.operations_left = 0
        bad = self.random.choice((math.nan, math.inf, -math.inf))
        require(self.turn(bad) == 0, "one bad reading costs an answer")
        for _ in range(self.random.choice((0, 1, 50)) if self.shared.follows_resets else 0):
            require(self.turn(bad) == SENSOR_DEAD, "a dead sensor is not reported")

    def jolt(self) -> None:
        if self.running == NONE:
            return
        self.turn(PRESSURE + 50)
        require(self.shared.events == 1, "a real event is missed")
        self.shared.events = 0
