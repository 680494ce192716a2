"""One device, what its owner knows of it, and what must always hold.

The expectations follow from what was sent and what the firmware saw, never from the journal.
"""

from __future__ import annotations

import ctypes
import random
import struct
from enum import IntEnum

from tests.integration.devices.lives.device import (
    NO_MODULE,
    Action,
    Cause,
    Device,
    Rule,
    SuspiciousResets,
    list_chips,
)
from tests.integration.devices.lives.product import WINDOW, Keyring, Product
from tinymlaas.module.signing.keys import LocalSigner

NONE = 0
LINKED = 1
PRESSURE = 1013.0
HOUR = 3600
MAX_SETTLING_TURNS = 1000
MAX_RESETS = 3  # suspicious ones; see docs/reference/agent-port.md
HANGS_A_RESET = 2

Fault = IntEnum(
    "Fault",
    "NONE FAILED_SELFTEST CRASHED ERRORS REJECTED OTHER_INTERFACE TOO_MUCH_STACK FLASH_ERROR "
    "DAMAGED RESETS REVOKED OTHER_CODE SUPERSEDED OVERLAP",
    start=0,
)


class Result(IntEnum):
    """The agent's `enum tinymlaas_result`."""

    OK = 0
    BUSY = 1
    OUT_OF_TURN = 2
    TOO_LARGE = 50
    TOO_LITTLE_RAM = 51
    NOT_SIGNED = 53
    UNSUITABLE = 54
    NOT_NEWER = 57
    NOT_WRITTEN = 58


class BrokenProperty(AssertionError):
    """Its text names the property, and its note has the life so far."""


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise BrokenProperty(otherwise)


def choose_board(seed: int) -> str:
    """Return a layout, the same for two seeds in a row, so that it meets each kind of image.

    The layouts take turns. Those with a gap get every third turn besides.
    """
    chips = list_chips()
    round_number, turn = divmod(seed // 2, 3)
    if turn == 2:
        boards = [name for name, chip in chips.items() if chip.has_gap]
        return boards[round_number % len(boards)]
    return list(chips)[(2 * round_number + turn) % len(chips)]


class Life:
    """The state that all events share.

    Attributes:
        fallback: What runs without an image.
        running: The version that must answer once the device is at rest.
        former: The image that it must be able to return to, or NONE.
        allowed: The versions that may answer during the present event.
        factory_version: That of the image which the factory has written, or NONE.
        newest: The highest version that the owner has signed.
        floor: The device must refuse this version, and all before it.
        floor_in_slots: The same without a journal; lower if a power cut may have hit a tombstone.
        key_of: The key that has signed each version.
        keyring: The keys that the device must have in force.
        may_lose_journal: False where the manual says that a lost journal costs a key list.
        has_lost_journal: In the present event.
    """

    def __init__(self, product: Product, firmware: ctypes.CDLL, seed: int) -> None:
        self.product = product
        self.firmware = firmware
        self.random = random.Random(seed)
        board = choose_board(seed)
        switches = "has_small_arena knows_crashes knows_wakes retains follows_resets tears_padding"
        settings = {name: self.random.randrange(2) for name in switches.split()}
        settings["trial_inferences"] = self.random.choice((0, 0, 4, 25))
        settings["check_seconds"] = self.random.choice((0, 0, 600))
        self.chip = list_chips()[board]
        self.device = Device(firmware, self.chip, bridges=1, seconds=1, noise=seed, **settings)
        self.shared = self.device.shared
        self.hop_ms = self.random.choice((40, 2000))
        self.history = [
            f"seed {seed}: {product.kind} on {board}, {settings}, a reading each {self.hop_ms} ms"
        ]
        self.fallback = LINKED if product.updatable else NONE
        self.running = self.fallback
        self.former = NONE
        self.allowed = {self.fallback}
        self.factory_version = NONE
        self.newest = LINKED
        self.floor = self.fallback
        self.floor_in_slots = self.fallback
        self.key_of: dict[int, int] = {}
        self.keyring = Keyring()
        self.may_lose_journal = True
        self.most_runs = 0
        self._milliseconds = 0
        self._last_report = (0, 0)
        self.begin_event(cut=0)

    def note(self, text: str) -> None:
        self.history.append(f"  {text}")

    def begin_event(self, cut: int) -> None:
        """Begin to count anew. The power fails in the flash operation with the number `cut`."""
        self.shared.operations_left = cut
        self.device.hangs = 0
        self.device.starts = 0
        self.device.power_cuts = 0
        self.device.resets = SuspiciousResets(self.shared)
        self.has_lost_journal = False
        self._hang_limit = MAX_RESETS

    @property
    def is_undisturbed(self) -> bool:
        """Whether only hangs have reset the device in this event, and no power cut is to come."""
        return self.device.starts == self.device.hangs and not self.shared.operations_left

    @property
    def is_paused(self) -> bool:
        return self.shared.version == NONE and self.shared.fault == Fault.CRASHED

    @property
    def _has_only_a_hanging_module(self) -> bool:
        """Whether it has shown that. With `crashed` it is then paused, and otherwise runs on."""
        version = self.shared.hanging_version
        if not version or self.shared.is_testing:
            return False
        if self.running != NONE and not self.takes_hanging_image_for_factorys:
            return False
        if self.shared.knows_crashes:
            return self.is_paused
        return self.shared.version == version and self.device.hangs >= MAX_RESETS

    @property
    def takes_hanging_image_for_factorys(self) -> bool:
        """Whether a lost journal has left a hanging update as the only image, which then stays."""
        shared = self.shared
        is_alone = self.running == LINKED and shared.version == shared.hanging_version
        return is_alone and self.has_lost_journal and not shared.knows_crashes

    def may_lose(self, version: int) -> bool:
        """Whether the resets of this event allow the device to give up a good `version`."""
        return not self.outlasts_resets(version) and self.device.resets.count(version) >= MAX_RESETS

    def outlasts_resets(self, version: int) -> bool:
        """Whether `version` is the factory's, on a port to which hangs look like idle starts."""
        return version == self.factory_version and not self.shared.knows_crashes

    @property
    def crash_fault(self) -> Fault:
        return Fault.CRASHED if self.shared.knows_crashes else Fault.RESETS

    def sign_next_image(self, *, is_wrong: bool = False) -> bytes:
        self.newest += 1
        self.key_of[self.newest] = self.keyring.trusted[-1]
        self.note(f"version {self.newest}")
        return self.product.sign_image(self.newest, self.keyring.trusted[-1], is_wrong=is_wrong)

    def image_of(self, version: int) -> bytes:
        return self.product.sign_image(version, self.key_of[version])

    def expect_update(self, version: int) -> None:
        self.former = self.running if self.running != self.fallback else NONE
        self.running = version
        self.floor = max(self.floor, version)
        self.floor_in_slots = max(self.floor_in_slots, version)

    def expect_rollback(self) -> None:
        self.running = self.former or self.fallback
        self.former = NONE
        self.allowed.add(self.running)

    def expect_new_journal(self) -> None:
        self.has_lost_journal = True
        self.floor = self.floor_in_slots
        self._last_report = (0, 0)
        self._hang_limit += MAX_RESETS

    def _follow_rollback(self) -> None:
        """Expect an earlier module, if suspicious resets have cost the one that was on trial."""
        version = self.shared.version
        is_earlier = NONE < version < self.running and version in (self.former, self.fallback)
        if is_earlier and self.may_lose(self.running):
            self.note(f"resets have cost version {self.running}")
            self.running = version
            self.former = NONE
            self.allowed.add(version)

    def turn(self, reading: float = PRESSURE) -> int:
        """Go once through the firmware's loop, and return its status."""
        self._follow_rollback()
        status = self.device.act(Action.TURN, struct.pack("f", reading))
        version = self.shared.answering_version
        require(not version or version in self.allowed, "a rejected or older module has returned")
        # An only module gets any number of tries, but with `crashed` a pause follows each.
        is_only_module = self.running == NONE or self.takes_hanging_image_for_factorys
        if is_only_module and (self.is_paused or not self.shared.knows_crashes):
            self._hang_limit = max(self._hang_limit, self.device.hangs)
        other_resets = self.device.starts - self.device.hangs
        hang_limit = self._hang_limit + HANGS_A_RESET * other_resets
        require(self.device.hangs <= hang_limit, "the device keeps hanging")
        self.most_runs = max(self.most_runs, self.shared.runs)
        seconds, self._milliseconds = divmod(self._milliseconds + self.hop_ms, 1000)
        for _ in range(seconds):
            self.shared.seconds += 1
            self.device.act(Action.TICK)
        return status

    def wait_an_hour(self) -> None:
        self.shared.seconds += HOUR
        for _ in range(2):  # the first may be spent on the periodic check
            self.device.act(Action.TICK)

    def sleep(self) -> None:
        self.shared.seconds += 60
        self.device.start(Cause.WAKE)

    def settle(self) -> None:
        """Rest until no trial is open, and then for longer than a tick and a window."""
        calm = 0
        for _ in range(MAX_SETTLING_TURNS):
            if self._has_only_a_hanging_module:
                return
            if self.is_paused and not self.shared.is_testing:
                self.wait_an_hour()
            starts = self.device.starts
            is_usual = self.turn() == (0 if self.shared.version else NO_MODULE)
            is_calm = is_usual and self.shared.is_settled and starts == self.device.starts
            calm = calm + 1 if is_calm else 0
            require(not self.shared.events, "a device at rest reports an event")
            if calm > 1000 // self.hop_ms + 2 * WINDOW:
                return
        raise BrokenProperty("the device does not come to run a module")

    def require_fault(self, version: int, *faults: Fault) -> None:
        is_reported = self.shared.fault in faults and self.shared.fault_version == version
        require(is_reported, "a fault is not reported as it happened")

    def require_rules_kept(self) -> None:
        if self.shared.broken_rule:
            raise BrokenProperty(f"the agent breaks the rule {Rule(self.shared.broken_rule).name}")

    def check_at_rest(self) -> None:
        """Check what holds after every event, in flash and in the device's own report."""
        self.settle()
        self.shared.operations_left = 0
        self.require_rules_kept()
        if self.device.power_cuts:
            self.floor_in_slots = self.running
        require(self.shared.version == self.running, "another module runs than should")
        self.allowed = {self.running}
        require(self.shared.fault != Fault.OVERLAP, "the agent takes its own bytes for foreign")
        for version in {self.running, self.former} - {NONE, LINKED}:
            require(self.device.find_image(self.image_of(version)), "a working module is erased")
        report = self.device.report()
        require(report.number > self._last_report, "a report can be replayed")
        require(report.is_signed_by("00" * 16), "a report is not signed")
        self._last_report = report.number
        state = report.state
        require((state.version, state.phase) == (self.running, 0), "the report is wrong")
        require(self.floor <= state.floor <= self.newest, "the highest version is wrong")
        signers = (self.product.roots[self.keyring.root], *self._trusted_signers())
        fingerprints = "".join(signer.public_key.fingerprint[:16] for signer in signers)
        require(report.keys[4:].hex() == fingerprints, "other keys are in force than should")

    def _trusted_signers(self) -> list[LocalSigner]:
        return [self.product.keys[key] for key in self.keyring.trusted]
