"""A self-test of many inferences is spread over calls, if the firmware's loop allows that."""

from __future__ import annotations

import ctypes

import pytest

from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tests.support.devices.weights import NET
from tests.support.devices.weights_device import Device, compile_library
from tinymlaas.module.image_sequence import with_sequence

SEEDED, STORED = 12, 8
FAILED_SELFTEST = 1


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> ctypes.CDLL:
    return compile_library(tmp_path_factory.mktemp("spread"))


def start_update(
    device: Device, version: int = 2, *, off_by: int = 0, last_off_by: int = 0
) -> None:
    """Send weights that answer 7 at first, and one more with each inference."""
    answers = [7 + at + last_off_by * (at == STORED - 1) for at in range(STORED)]
    made = NET.image(7, step=1, calls=SEEDED, off_by=off_by)
    made = with_sequence(made, [0.0], [bytes([1, 1, 1, 1, each]) for each in answers])
    assert device.write(0, images.signed(made, SIGNER, version), last=True) == 0
    assert device.call("activate", False) == 0


def running(library: ctypes.CDLL, **port) -> Device:
    device = Device(library, **port)
    device.run(20)
    return device


def count_old_answers(device: Device) -> int:
    return [device.factor() for _ in range(40)].index(7)


def test_old_module_keeps_its_state_and_answers_during_the_test(library: ctypes.CDLL) -> None:
    start_update(device := running(library))
    assert count_old_answers(device) == SEEDED + STORED
    last = device.factor()
    start_update(device, 3)
    answers = [device.factor() for _ in range(SEEDED + STORED + 2)]
    assert answers == [*range(last + 1, last + 1 + SEEDED + STORED), 7, 8]


@pytest.mark.parametrize("is_damaged", [False, True])
def test_old_module_is_verified_before_the_test(library: ctypes.CDLL, is_damaged: bool) -> None:
    start_update(device := running(library))
    device.run(40)
    if is_damaged:
        device.flip_bit(0, 2000)
    start_update(device, 3)
    verified = device.count_work()[0]
    device.run(40)
    assert is_damaged or device.count_work()[0] == verified
    assert (device.standing()[0], device.comparison() is None) == (3, is_damaged)


@pytest.mark.parametrize(("check_seconds", "is_found"), [(5, True), (1000, False)])
def test_periodic_check_that_falls_into_a_test_precedes_the_comparison(
    library: ctypes.CDLL, check_seconds: int, is_found: bool
) -> None:
    start_update(device := running(library))
    device.run(40)
    start_update(device, 3)
    device.set_check_seconds(check_seconds)
    device.flip_bit(0, 2000)
    device.run(40)
    assert (device.standing()[0], device.comparison() is None) == (3, is_found)


def test_return_during_a_comparison_is_spread_too(library: ctypes.CDLL) -> None:
    device = running(library)
    for version in (2, 3):
        start_update(device, version)
        device.run(40)
    assert device.call("return") == 0
    assert count_old_answers(device) == SEEDED + STORED
    assert device.standing()[0] == 2


@pytest.mark.parametrize("wrong", ["off_by", "last_off_by"])
def test_wrong_answer_fails_a_spread_test(library: ctypes.CDLL, wrong: str) -> None:
    start_update(device := running(library), **{wrong: 1})
    assert {device.factor() for _ in range(40)} == {3}
    assert device.standing() == (1, FAILED_SELFTEST, 2)


@pytest.mark.parametrize("event", ["reset", "wake", "pause", "many ticks", "arena is used"])
def test_interrupted_test_runs_at_once(library: ctypes.CDLL, event: str) -> None:
    start_update(device := running(library, sleeps=event in ("wake", "pause")))
    device.run(5)
    if event == "pause":
        device.set_clock(60)
        device.tick()
    elif event == "many ticks":
        for _ in range(256 * 25):
            device.tick()
    elif event == "arena is used":
        device.fill_arena(48, 96)
    else:
        device.wake(woke=event == "wake")
    assert count_old_answers(device) <= 1


def test_without_room_the_test_runs_at_once(library: ctypes.CDLL) -> None:
    start_update(device := running(library, arena=95))
    assert count_old_answers(device) == 0  # the old module has lost its state


@pytest.mark.parametrize(("earlier_pairs", "left"), [(0, 0), (10, SEEDED + STORED - 1)])
def test_begin_and_end_without_a_run_finish_the_test_unless_they_are_usual(
    library: ctypes.CDLL, earlier_pairs: int, left: int
) -> None:
    device = running(library)
    for _ in range(earlier_pairs):
        device.describe(0)
    start_update(device)
    device.describe(0)
    device.tick()
    assert count_old_answers(device) == left
