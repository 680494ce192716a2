"""The rule for crashes over thousands of starts, without a clock, and on a journal of 0.6.0."""

from __future__ import annotations

import ctypes
import random
import struct
from collections.abc import Callable
from functools import cache

import pytest

from tests.integration.devices.lives.dependent_firmware import (
    MAX_RECORDED_CRASHES,
    ROUTINES,
    Player,
)
from tests.integration.devices.lives.device import NO_MODULE, Action, Cause, Device, list_chips
from tests.integration.devices.lives.life import HOUR, LINKED, MAX_RESETS, PRESSURE, Fault
from tests.integration.devices.lives.product import Product
from tests.integration.devices.lives.story import find_broken_properties
from tests.support.optional import optional
from tinymlaas.devices.tally import decode_counters

Products = Callable[[str], Product]
RELEASE_0_6 = "58d50336e"
VERSION = 2
RECORD = struct.Struct("<I6xB21x")  # sequence and state; see slots_journal.h


def make_device(product: Product, firmware: ctypes.CDLL | None = None, **port: int) -> Device:
    """Return a device that has started once, with only the factory's image."""
    device = Device(firmware or product.firmware, list_chips()["nucleo-l4r5zi"], **port)
    device.program(device.chip.slots[0], product.sign_image(VERSION))
    device.start()
    return device


def infer(device: Device) -> int:
    return device.act(Action.TURN, struct.pack("f", PRESSURE))


def count_reported_crashes(device: Device) -> int:
    counters = decode_counters(device.report().state.counters, {})
    assert counters
    return counters.crashes


@cache
def build_with_release_0_6(product: Product) -> ctypes.CDLL:
    return product.build_with_agent_of(RELEASE_0_6) or pytest.skip(
        optional("this checkout has no history")
    )


@pytest.mark.parametrize("knows_crashes", [False, True])
@pytest.mark.parametrize("hang_share", [0.3, 1])
@pytest.mark.parametrize("routine", ["loop", "fed watchdog", "sleeper", "ticks only before"])
def test_only_module_that_keeps_crashing_stops_wearing_the_journal_and_may_recover(
    products: Products, routine: str, hang_share: float, knows_crashes: bool
) -> None:
    device = make_device(products("code"), knows_crashes=knows_crashes, trial_inferences=200)
    player = Player(device, ROUTINES[routine], random.Random(0))
    operations = []
    for _ in range(2):
        for _ in range(1500):
            device.shared.seconds += HOUR * (routine == "loop")
            player.play_round(VERSION, hang_share)
        operations.append(device.shared.operations)
    assert operations[0] == operations[1] < 1200
    if knows_crashes:
        assert not (device.shared.version and device.shared.is_settled)
    device.shared.seconds += HOUR
    answers = player.answers
    for _ in range(2):
        player.play_round()
    assert player.answers > answers


@pytest.mark.parametrize("routine", ["loop", "sleeper"])
def test_firmware_that_outlasts_pauses_still_gets_them_when_they_are_no_longer_recorded(
    products: Products, routine: str
) -> None:
    device = make_device(products("code"), knows_crashes=1, hanging_version=VERSION)
    for crashes in range(1, 400):
        infer(device)
        if crashes >= MAX_RESETS:
            assert infer(device) == NO_MODULE
            device.shared.seconds += HOUR
            device.act(Action.TICK) if routine == "loop" else device.start(Cause.WAKE)
    assert device.hangs == crashes


@pytest.mark.parametrize("crashes", [3, 4, 195, 196, 197, 198, 199, 600])
def test_watchdog_that_answers_feed_outlasts_any_number_of_crashes(
    products: Products, crashes: int
) -> None:
    device = make_device(products("code"), knows_crashes=1)
    for _ in range(crashes):
        device.start(Cause.CRASH)
    player = Player(device, ROUTINES["fed watchdog"], random.Random(0))
    for _ in range(4):
        player.play_round()
    assert player.crashes <= 1
    assert (device.shared.version, device.shared.is_settled) == (VERSION, True)


@pytest.mark.parametrize("fatal_pause", [3, 50, MAX_RECORDED_CRASHES - 1])
def test_firmware_that_has_crashed_in_any_pause_gets_none_that_is_not_recorded(
    products: Products, fatal_pause: int
) -> None:
    device = make_device(products("code"), knows_crashes=1, hanging_version=VERSION)
    for crashes in range(1, MAX_RECORDED_CRASHES + 5):
        infer(device)
        assert (device.shared.version == 0) == (MAX_RESETS <= crashes < MAX_RECORDED_CRASHES)
        device.start(Cause.CRASH if crashes == fatal_pause else Cause.POWER_ON)
    device.start(Cause.CRASH)
    player = Player(device, ROUTINES["assertion"], random.Random(0))
    player.play_round()
    assert (player.crashes, device.shared.version, device.shared.is_settled) == (0, VERSION, True)
    assert count_reported_crashes(device) == MAX_RECORDED_CRASHES
    device.start(Cause.CRASH)
    assert count_reported_crashes(device) == MAX_RECORDED_CRASHES + 1


def start_idly(device: Device, count: int) -> None:
    for _ in range(count):
        device.start()
        device.act(Action.TICK)


def finish_self_test(device: Device) -> None:
    while device.shared.is_testing:
        infer(device)
        device.act(Action.TICK)


def activate(device: Device, image: bytes) -> None:
    assert device.install(image) == 0
    finish_self_test(device)


def test_idle_starts_neither_erase_the_factorys_weights_nor_wear_the_journal(
    products: Products,
) -> None:
    device = make_device(products("weights"))
    start_idly(device, 300)
    operations = device.shared.operations
    start_idly(device, 50)
    assert device.shared.operations == operations
    assert infer(device) == 0
    assert (device.shared.answering_version, device.shared.fault) == (VERSION, Fault.NONE)


@pytest.mark.parametrize("way_back", ["idle starts", "a lost journal", "a request"])
def test_factorys_weights_outlast_idle_starts_after_an_update_is_taken_back(
    products: Products, way_back: str
) -> None:
    product = products("weights")
    device = make_device(product, trial_inferences=200)
    activate(device, product.sign_image(VERSION + 1))
    assert device.shared.version == VERSION + 1
    if way_back == "a lost journal":
        device.erase(0, device.chip.slots[0])
    elif way_back == "a request":
        device.act(Action.RETURN)
        finish_self_test(device)
    start_idly(device, 12)
    assert infer(device) == 0
    assert device.shared.answering_version == VERSION


def test_idle_starts_take_back_an_update_that_was_sent(products: Products) -> None:
    product = products("weights")
    device = Device(product.firmware, list_chips()["nucleo-l4r5zi"], trial_inferences=200)
    device.start()
    activate(device, product.sign_image(VERSION))
    assert device.shared.version == VERSION
    start_idly(device, 12)
    assert device.shared.version == LINKED


def test_known_crashes_take_back_the_factorys_weights(products: Products) -> None:
    device = make_device(products("weights"), knows_crashes=1)
    for _ in range(MAX_RESETS):
        device.start(Cause.CRASH)
    assert (device.shared.version, device.shared.fault) == (LINKED, Fault.CRASHED)


def test_pause_outlasts_a_fast_loop_in_the_first_second_of_an_uptime(products: Products) -> None:
    device = make_device(products("code"), knows_crashes=1, hanging_version=VERSION)
    for _ in range(MAX_RESETS):
        infer(device)
    for seconds, version in ((0, 0), (1, 0), (29, 0), (31, VERSION)):
        device.shared.seconds = seconds
        for _ in range(5000):
            device.act(Action.TICK)
        assert device.shared.version == version


@pytest.mark.parametrize(
    ("has_no_clock", "errors", "ticks"),
    [
        pytest.param(True, False, 30, id="a pause"),
        pytest.param(True, True, HOUR, id="a suspension"),
        pytest.param(False, False, 30 * 256, id="a clock that always reads 0"),
    ],
)
def test_without_a_clock_ticks_count_as_time(
    products: Products, has_no_clock: bool, errors: bool, ticks: int
) -> None:
    device = make_device(products("code"), knows_crashes=1, has_no_clock=has_no_clock)
    setattr(device.shared, "failing_version" if errors else "hanging_version", VERSION)
    for _ in range(3):
        infer(device)
    for _ in range(errors + ticks):
        assert errors or not device.shared.version
        device.act(Action.TICK)
    assert device.shared.version == VERSION


def test_wake_with_retained_state_ends_a_pause(products: Products) -> None:
    device = make_device(products("code"), knows_crashes=1, knows_wakes=1, hanging_version=VERSION)
    for _ in range(MAX_RESETS):
        infer(device)
    for _ in range(2):  # the second pause shows that the journal knew of the first one's end
        assert infer(device) == NO_MODULE
        device.start(Cause.WAKE)
        assert device.shared.version == VERSION
        infer(device)


def test_download_goes_on_through_pauses(products: Products) -> None:
    product = products("code")
    device = make_device(product, knows_crashes=1)
    image = product.sign_image(3)
    assert device.act(Action.WRITE, image[:-1]) == 0
    for _ in range(MAX_RESETS):
        device.start(Cause.CRASH)
    assert (infer(device), device.shared.received_version) == (NO_MODULE, 3)
    device.shared.offset = device.shared.received
    assert device.install(image[device.shared.offset :]) == 0


def read_state_bits(device: Device) -> tuple[int, int]:
    """Return the suspicion and the suspension that the agent of 0.6.0 has recorded last."""
    layout = device.chip.layout
    journal = device.flash[layout.journal :][: 2 * layout.page_bytes].tobytes()
    _, state = max(record for record in RECORD.iter_unpack(journal) if record[0] < 1 << 16)
    return state >> 3 & 3, state >> 5 & 3


def list_steps_of_release_0_6(flaw: str) -> list[Action | Cause]:
    """Return steps that lead that agent through all its states. Its waits are power-ons."""
    if flaw == "hanging_version":
        return [Action.TURN, Action.TICK] * 12 + [Cause.POWER_ON, Action.TURN, Action.TICK] * 8
    return [Action.TURN] * 3 + [Action.TICK]


@pytest.mark.parametrize("subject", ["only module", "update on trial", "update in its self-test"])
def test_journal_of_release_0_6_opens_in_each_state(products: Products, subject: str) -> None:
    product = products("code")
    flaws = [("hanging_version", {"knows_crashes": knows}) for knows in (0, 1)]
    if subject == "only module":
        flaws += [("failing_version", {"fails_in_test": fails}) for fails in (0, 1)]
        flaws += [("rejected_version", {})]
    states = set()
    for flaw, settings in flaws:
        steps = list_steps_of_release_0_6(flaw)
        for length in range(len(steps) + 1):
            device = make_device(product, build_with_release_0_6(product), **settings)
            version = VERSION if subject == "only module" else _update(device, product, subject)
            setattr(device.shared, flaw, version)
            for step in steps[:length]:
                device.start(step) if isinstance(step, Cause) else device.act(step, bytes(4))
            if device.shared.fault_version == version != VERSION:
                break  # that agent has rolled it back
            states.add(read_state_bits(device))
            setattr(device.shared, flaw, 0)
            device.load_firmware(product.firmware)
            device.start()
            for _ in range(9):
                assert (infer(device), device.shared.is_settled) == (0, False)
                device.act(Action.TICK)
            for _ in range(2):
                infer(device)
                device.act(Action.TICK)
            shared = device.shared
            assert (shared.version, shared.is_settled, shared.fault) == (version, True, Fault.NONE)
    assert {suspicion for suspicion, _ in states} == {0, 1, 2, 3}
    assert subject != "only module" or {suspension for _, suspension in states} == {0, 1, 2, 3}


def _update(device: Device, product: Product, subject: str) -> int:
    """Confirm the factory's image, and send the next; return its version."""
    for _ in range(11):
        infer(device)
        device.act(Action.TICK)
    assert device.install(product.sign_image(VERSION + 1)) == 0
    device.shared.hangs_in_test = subject == "update in its self-test"
    while subject == "update on trial" and device.shared.is_testing:
        infer(device)
        device.act(Action.TICK)
    return VERSION + 1


@pytest.mark.slow
def test_lives_find_the_faults_of_release_0_6(products: Products) -> None:
    product = products("code")
    faults = {
        "an update resets the device for ever",
        "a module that keeps crashing is confirmed",
        "a healthy module is kept from answering",
    }
    for name in find_broken_properties(product, build_with_release_0_6(product), 3000):
        faults.discard(name)
        if not faults:
            return
    pytest.fail(f"not found: {faults}")
