"""Firmware that depends on the module's answers, or sleeps, and modules that crash now and then."""

from __future__ import annotations

import random
import struct
from dataclasses import dataclass

from tests.integration.devices.lives import firmware_events, update_events
from tests.integration.devices.lives.device import HANG, NO_MODULE, Action, Cause, Device
from tests.integration.devices.lives.life import MAX_RESETS, NONE, PRESSURE, Life, require

ROUNDS = 120
SLEEP_SECONDS = 60
TURNS_A_SECOND = 10
MAX_RECORDED_CRASHES = 100
MAX_RECORDED_RESETS = 255


@dataclass(frozen=True)
class Routine:
    """What a firmware does in each round, which is a second of its loop, or one wake.

    Attributes:
        sleeps: It sleeps by a reset, and infers at most once in a wake.
        inference_share: Of the rounds, those in which it has something to infer.
        ticks_before: It ticks before it infers.
        ticks_after: It ticks afterwards.
        max_refusals: If more calls of `tinymlaas_begin` in a row return false, it crashes: by an
            assertion, or by a watchdog that answers feed. With None it never does.
    """

    sleeps: bool = False
    inference_share: float = 1
    ticks_before: bool = True
    ticks_after: bool = True
    max_refusals: int | None = None


ROUTINES = {
    "loop": Routine(ticks_after=False),
    "fed watchdog": Routine(ticks_after=False, max_refusals=5),
    "assertion": Routine(ticks_before=False, max_refusals=0),
    "sleeper": Routine(sleeps=True),
    "sleeper with an assertion": Routine(sleeps=True, max_refusals=0),
    "seldom infers": Routine(sleeps=True, inference_share=0.1),
    "ticks only before": Routine(sleeps=True, ticks_after=False),
    "ticks only after": Routine(sleeps=True, ticks_before=False),
}
# The share of the rounds in which a module hangs.
HANG_SHARES = {"healthy": 0, "hangs now and then": 0.3, "always hangs": 1}


class Player:
    """Runs a routine on a device, and counts what its user would see.

    Attributes:
        requests: The inferences that the firmware was to make.
        answers: Those that succeeded.
        refusals: The calls of `tinymlaas_begin` that returned false.
        hangs_on_trial: Those of `device.hangs` that a trial has met.
        crashes: Hangs, and the firmware's own crashes for want of an answer.
        longest_streak: The most answers that a module on trial has given without a crash.
    """

    def __init__(self, device: Device, routine: Routine, chance: random.Random) -> None:
        self.device = device
        self.routine = routine
        self.requests = 0
        self.answers = 0
        self.refusals = 0
        self.hangs_on_trial = 0
        self.crashes = 0
        self.longest_streak = 0
        self._streak = 0
        self._chance = chance
        self._refusals_in_a_row = 0

    def play_round(self, version: int = 0, hang_share: float = 0) -> None:
        """Play a round in which the module `version` may hang. A crash ends it."""
        shared = self.device.shared
        routine = self.routine
        shared.hanging_version = version if self._chance.random() < hang_share else 0
        has_work = self._chance.random() < routine.inference_share
        turns = has_work * (1 if routine.sleeps else TURNS_A_SECOND)
        self.requests += turns
        shared.seconds += 1
        if routine.ticks_before:
            self.device.act(Action.TICK)
        if not all(self._survives_inference() for _ in range(turns)):
            self.crashes += 1
            self._streak = 0
            self._refusals_in_a_row = 0
            return
        if routine.ticks_after:
            self.device.act(Action.TICK)
        if routine.sleeps:
            shared.seconds += SLEEP_SECONDS
            self.device.start(Cause.WAKE)

    def _survives_inference(self) -> bool:
        is_on_trial = not self.device.shared.is_settled
        status = self.device.act(Action.TURN, struct.pack("f", PRESSURE))
        self.answers += status == 0
        self._streak += status == 0 and is_on_trial
        self.longest_streak = max(self.longest_streak, self._streak)
        self.refusals += status == NO_MODULE
        self.hangs_on_trial += status == HANG and is_on_trial
        self._refusals_in_a_row = self._refusals_in_a_row + 1 if status == NO_MODULE else 0
        limit = self.routine.max_refusals
        if limit is not None and self._refusals_in_a_row > limit:
            self.device.start(Cause.CRASH)
            return False
        return status != HANG


def try_module(life: Life) -> None:
    """Send a module, and take it through its trial in one of the routines."""
    version = update_events.activate_next_image(life)
    _play_trial(life, version)


def try_factory_image(life: Life) -> None:
    """Begin with the factory's image, and one of the routines."""
    _write_factory_image(life)
    _play_trial(life, life.newest)


def try_factory_image_for_days(life: Life) -> None:
    """Begin with an only module that has hung more often than the journal records."""
    _write_factory_image(life)
    _play_trial(life, life.newest, is_long=life.running == NONE and bool(life.shared.knows_crashes))


def _write_factory_image(life: Life) -> None:
    firmware_events.build_in_keys(life, life.keyring)
    firmware_events.write_firmware(life)
    firmware_events.write_factory_image(life, life.sign_next_image())
    life.device.start()


def _play_trial(life: Life, version: int, *, is_long: bool = False) -> None:
    shared = life.shared
    routine = life.random.choice(list(ROUTINES))
    flaw = "hangs now and then" if is_long else life.random.choice(list(HANG_SHARES))
    life.note(f"{routine}, with a module that is {flaw}")
    player = Player(life.device, ROUTINES[routine], life.random)
    if is_long:
        _crash_for_days(life, player, version)
    for _ in range(ROUNDS):
        player.play_round(version, HANG_SHARES[flaw])
    shared.hanging_version = 0
    if life.running == NONE or life.outlasts_resets(version):
        _check_only_module(life, player, version)
    else:
        _check_module_with_fallback(life, player, version)
    life.floor = life.floor_in_slots = max(life.floor, version)
    if shared.version == version:
        life.expect_update(version)
    else:
        life.former = NONE
    life.begin_event(cut=0)


def _crash_for_days(life: Life, player: Player, version: int) -> None:
    """Have the only module hang until the journal records neither crashes nor resets."""
    life.note("it has crashed for days")
    device = life.device
    needs_answers = player.routine.max_refusals is not None
    life.shared.hanging_version = version
    for hangs in range(1, MAX_RECORDED_RESETS + 1):
        seconds, life.shared.seconds = life.shared.seconds, 0  # as an uptime after the reset
        device.act(Action.TURN, struct.pack("f", PRESSURE))
        player.hangs_on_trial += 1
        for _ in range(life.random.choice((0, 0, 0, 100))):
            device.act(Action.TICK)
        life.shared.seconds = seconds
        if hangs < MAX_RESETS or (hangs >= MAX_RECORDED_CRASHES and needs_answers):
            continue
        require(life.is_paused, "a bad module has no pause")
        player.refusals += 1
        if life.random.randrange(2):
            device.start(Cause.POWER_ON)
        elif needs_answers:
            device.start(Cause.CRASH)
        elif player.routine.sleeps:
            life.sleep()
        else:
            life.wait_an_hour()


def _check_module_with_fallback(life: Life, player: Player, version: int) -> None:
    shared = life.shared
    is_kept = shared.version == version
    require(player.crashes < ROUNDS - 1, "an update resets the device for ever")
    if shared.knows_crashes and player.hangs_on_trial >= MAX_RESETS:
        require(not (is_kept and shared.is_settled), "a module that keeps crashing is confirmed")
        require(
            not is_kept and player.hangs_on_trial == MAX_RESETS, "a bad module is kept too long"
        )
    require(not player.refusals, "a device that has a good module gives no answer")
    if not is_kept:
        require(life.may_lose(version), "a good update is lost")
        require(shared.version == life.running, "the former module does not take over")
        life.require_fault(version, life.crash_fault)


def _check_only_module(life: Life, player: Player, version: int) -> None:
    """It is paused only after crashes, and answers in the same routine once their cause is gone."""
    shared = life.shared
    if not life.device.hangs:
        require(player.answers == player.requests, "a healthy module is kept from answering")
    if shared.knows_crashes and player.hangs_on_trial > MAX_RESETS:
        require(player.refusals or player.routine.inference_share < 1, "a bad module has no pause")
    elif not shared.knows_crashes or player.hangs_on_trial < MAX_RESETS:
        require(not player.refusals, "a module is paused too early")
    if shared.knows_crashes and shared.version == version and shared.is_settled:
        trial_length = shared.trial_inferences or update_events.USUAL_TRIAL_INFERENCES
        require(player.longest_streak >= trial_length, "a module that keeps crashing is confirmed")
    if not player.routine.sleeps and player.routine.max_refusals is None:
        life.wait_an_hour()
    for _ in range(2):  # the first may end in a crash that ends the pause
        player.play_round()
    refusals = player.refusals
    player.play_round()
    require(player.refusals == refusals, "the last module gets no further try")
    require(shared.version == version, "the last module gets no further try")
