"""After an update the agent runs both modules on some inputs, and sends counts and sums."""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device
from tests.support.devices.rollouts.default_rollouts import GAPS, CompareRows
from tests.support.devices.updater_device import FLASH, UpdaterDevice
from tests.unit.devices.trial_modules import with_tensor
from tinymlaas.contract.fleets.device_report import decode_state
from tinymlaas.module.image import Image

UINT8 = 2
SIDE_BY_SIDE, IN_TURN, TOO_SMALL = 48 + 48 + 5, 48 + 5, 48 + 4  # the tensors have 5 bytes


@pytest.fixture(scope="module")
def other(tmp_path_factory: pytest.TempPathFactory) -> Image:
    """It adds 20 more where the last input is odd, and counts the inputs that begin with 9."""
    folder = tmp_path_factory.mktemp("other") / "net"
    return images.make(folder, fill=21, statement="if (arena[0] == 9) arena[32]++;")


def former_answer(data: bytes) -> int:
    return sum(data[:3]) + 8


def new_answer(data: bytes) -> int:
    return former_answer(data) + 20 * (data[3] % 2)


def updated(device: UpdaterDevice, former: Image, new: Image, **changes: object) -> UpdaterDevice:
    device.install(images.signed(former, SIGNER, 1))
    device.run(10)
    device.install(images.signed(new, SIGNER, 2, **{"stateless": True} | changes))
    return device


@pytest.mark.parametrize("arena", [SIDE_BY_SIDE, IN_TURN])
def test_sums_are_those_of_both_modules_on_the_same_inputs(
    updater: ctypes.CDLL, net: Image, other: Image, arena: int
) -> None:
    device = updated(UpdaterDevice(updater, arena=arena), net, other)
    ran = device.run(32)
    assert [answer for _, answer in ran] == [new_answer(data) for data, _ in ran]
    former, new = (np.array([of(data) for data, _ in ran]) for of in (former_answer, new_answer))
    found = device.comparison()
    assert (found.version, found.former, found.compared, found.running) == (2, 1, 32, True)
    expected = former.mean(), former.var(), new.mean(), new.var(), ((new - former) ** 2).mean()
    assert found.values[0] == pytest.approx(expected, rel=1e-4)


@pytest.mark.parametrize(("arena", "stateless"), [(TOO_SMALL, True), (SIDE_BY_SIDE - 1, False)])
def test_device_says_when_its_arena_has_no_room_for_both(
    updater: ctypes.CDLL, net: Image, other: Image, arena: int, stateless: bool
) -> None:
    device = updated(UpdaterDevice(updater, arena=arena), net, other, stateless=stateless)
    assert all(answer == new_answer(data) for data, answer in device.run(5))
    found = device.comparison()
    assert (found.compared, found.no_room, found.running) == (0, True, False)


def test_modules_with_state_keep_it_while_they_are_compared(
    updater: ctypes.CDLL, other: Image
) -> None:
    device = updated(UpdaterDevice(updater, arena=SIDE_BY_SIDE), other, other, stateless=False)
    assert [device.infer(bytes([9, 0, 0, 2 * n])) for n in range(5)] == [18, 19, 20, 21, 22]
    assert device.comparison().values[0][::2] == (20, 20, 0)


def test_former_module_gets_the_inputs_by_its_own_scales(updater: ctypes.CDLL, net: Image) -> None:
    former = with_tensor(with_tensor(net, 0, 0, 4, UINT8, 0.5, 10), 1, 16, 1, UINT8, 0.25, 8)
    new = with_tensor(with_tensor(net, 0, 0, 4, UINT8, 1.0, 0), 1, 16, 1, UINT8, 2.0, 0)
    device = updated(UpdaterDevice(updater, answers_with_former=True), former, new)
    # 20, 30 and 6 are 50, 70 and 22 there. Their sum and 8 stand for 35.5, which is 18 new steps.
    assert device.infer(bytes([20, 30, 6, 0])) == 18
    assert device.comparison().values[0][:3] == (35.5, 0, 128)


def test_firmware_can_keep_the_former_answers_until_the_trial_is_passed(
    updater: ctypes.CDLL, net: Image, other: Image
) -> None:
    device = updated(UpdaterDevice(updater, compared=4, answers_with_former=True), net, other)
    on_trial, later = device.run(10), device.run(10)
    assert all(answer == former_answer(data) for data, answer in on_trial)
    assert all(answer == new_answer(data) for data, answer in later)


def test_firmware_can_bound_or_switch_off_the_comparison(
    updater: ctypes.CDLL, net: Image, other: Image
) -> None:
    bounded, off = (updated(UpdaterDevice(updater, compared=n), net, other) for n in (20, 0xFFFF))
    bounded.run(40)
    off.run(40)
    assert (bounded.comparison().compared, bounded.comparison().running) == (20, False)
    bounded.restart()
    bounded.run(5)
    assert bounded.comparison() is off.comparison() is None


@pytest.mark.parametrize(
    ("start", "period", "inferences", "compared"),
    [
        (0, 0.1, 9000, 136),
        (2**32 - 400, 1, 900, 136),
        (None, 1, 900, 136),
        (1.7e9, 300, 200, 200),
        (0, 4, GAPS.sum() // 4, 1024),
    ],
    ids=["fast", "clock wraps", "no clock", "slow", "to the end"],
)
def test_comparisons_are_spread_over_time_whatever_the_rate_of_inferences(
    updater: ctypes.CDLL,
    net: Image,
    other: Image,
    start: float | None,
    period: float,
    inferences: int,
    compared: int,
) -> None:
    device = updated(UpdaterDevice(updater), net, other)
    for number in range(inferences + 32 * (compared == 1024)):
        if start is not None:
            device.set_clock(start + number * period)
        device.run(1)
    found = device.comparison()
    assert (found.compared, found.running) == (pytest.approx(compared, abs=3), compared < 1024)
    assert period > 1 or np.searchsorted(GAPS.cumsum(), 900) == compared  # as the simulation has it


def test_comparisons_go_on_if_the_port_has_kept_the_templates_clock_that_reads_zero(
    updater: ctypes.CDLL, net: Image, other: Image
) -> None:
    device = updated(UpdaterDevice(updater), net, other)
    device.set_clock(0)
    device.run(900)
    assert device.comparison().compared == pytest.approx(136, abs=3)


@pytest.mark.parametrize(("retains", "compared"), [(False, 3), (True, 23)])
def test_comparison_goes_on_after_a_reset(
    updater: ctypes.CDLL, net: Image, other: Image, retains: bool, compared: int
) -> None:
    device = updated(UpdaterDevice(updater, retains=retains), net, other)
    device.run(20)
    series = device.comparison().series
    device.restart()
    device.run(3)
    assert (device.comparison().compared, device.comparison().series == series) == (
        compared,
        retains,
    )


def test_repeated_inputs_and_failures_are_counted_apart(
    updater: ctypes.CDLL, net: Image, other: Image
) -> None:
    fails = bytes([4, 5, 6, 0])  # in `net`
    device, repaired = (
        updated(UpdaterDevice(updater), *each) for each in ((other, net), (net, other))
    )
    assert [device.infer(data) for data in (bytes(4), bytes(4), fails)] == [8, 8, -1]
    assert repaired.infer(fails) == 23
    found = [each.comparison() for each in (device, repaired)]
    assert [(each.compared, each.skipped, each.failed) for each in found] == [(1, 1, 1), (0, 1, 0)]


def test_former_module_is_not_run_once_its_slot_takes_another_image(
    updater: ctypes.CDLL, net: Image, other: Image
) -> None:
    device = updated(UpdaterDevice(updater), net, other)
    device.run(12)
    device.write(0, images.signed(net, SIGNER, 3)[:1100])
    assert all(answer == new_answer(data) for data, answer in device.run(5))
    assert (device.comparison().compared, device.comparison().running) == (12, False)


@pytest.mark.parametrize(("port", "crashes"), [({"crashed": 1}, 1), ({}, 2)])
def test_crash_of_the_former_module_does_not_cost_the_new_one_its_trial(
    device_with: Callable[..., Device], net: Image, other: Image, port: dict, crashes: int
) -> None:
    device = device_with(**port)
    device.adopt(images.signed(net, SIGNER, 1))
    device.install(images.signed(other, SIGNER, 2))
    device.settle()
    assert decode_state(device.ask(Code.GET, "26241/0/28").payload).comparison.running
    for _ in range(crashes):
        device.start()
    assert device.tell(b"I", bytes([1, 2, 3, 0])) == 2  # on which `net` crashes


@pytest.mark.parametrize(
    ("meaning", "width"), [(1, 20), (2, 1)], ids=["probabilities", "one logit"]
)
def test_classes_are_counted_where_the_former_module_is_sure(
    compare_rows: CompareRows, meaning: int, width: int
) -> None:
    logits = np.random.default_rng(0).normal(0, 4, (2, 300, width))
    logits[1] = logits[0] + logits[1] / 2
    both = np.exp(logits if width > 1 else np.concatenate([0 * logits, logits], 2))
    both /= both.sum(2, keepdims=True)
    given, sums = (both if width > 1 else logits).astype("f4"), ctypes.create_string_buffer(196)
    compare_rows(sums, meaning, given[0].ctypes, given[1].ctypes, 300, width)
    found = decode_state(struct.pack("<104x") + sums.raw).comparison
    (was, now), sure = both.argmax(2), both[0].max(1) >= 0.75
    assert found.changed == (was != now).sum()
    counted = found.former_classes, found.classes, found.kept
    for bins, classes in zip(
        counted, (was[sure], now[sure], was[sure & (was == now)]), strict=True
    ):
        assert bins == pytest.approx(np.bincount(classes % 16, minlength=16), abs=1)
    assert found.values[-1].mean == pytest.approx(given[1][:, min(width, 4) - 1 :: 4].mean(), 1e-3)


def test_device_that_sleeps_after_the_activation_still_compares(
    updater: ctypes.CDLL, net: Image, other: Image
) -> None:
    device = updated(UpdaterDevice(updater, retains=True), net, other)
    for _ in range(40):
        device.restart()
        device.run(1)
    assert (device.comparison().compared, device.comparison().running) == (40, True)


def test_earlier_crash_of_the_former_module_does_not_prevent_the_comparison(
    device_with: Callable[..., Device], net: Image, other: Image
) -> None:
    device = device_with(crashed=1)
    device.adopt(images.signed(net, SIGNER, 1))
    device.start()
    device.install(images.signed(other, SIGNER, 2))
    device.settle()
    assert decode_state(device.ask(Code.GET, "26241/0/28").payload).comparison.running


def test_sums_of_a_finished_comparison_survive_a_reset(
    updater: ctypes.CDLL, net: Image, other: Image
) -> None:
    device = updated(UpdaterDevice(updater, retains=True, compared=20), net, other)
    device.run(25)
    device.restart()
    assert (device.comparison().compared, device.comparison().running) == (20, False)


@pytest.mark.parametrize(
    ("obstacle", "port", "act"),
    [
        (0, {}, lambda device, _: None),
        (0, {"retains": True}, lambda device, _: device.restart()),
        (0, {"sleeps": True}, lambda device, _: device.wake(woke=False)),
        (1, {"compared": 0xFFFF}, lambda device, _: None),
        (1, {"compared": 0xFFFF}, lambda device, _: device.restart()),
        (2, {}, lambda device, _: (device.flip_bit(FLASH, 1000), device.restart())),
        (4, {"arena": TOO_SMALL}, lambda device, _: None),
        (4, {"arena": TOO_SMALL, "retains": True}, lambda device, _: device.restart()),
        (5, {"sleeps": True}, lambda device, _: device.wake(crashed=True)),
        (6, {}, lambda device, _: device.restart()),
        (7, {}, lambda device, file: device.write(0, file[:300])),
    ],
)
def test_device_says_why_it_does_not_compare(
    updater: ctypes.CDLL, net: Image, other: Image, obstacle: int, port: dict, act: Callable
) -> None:
    device = updated(UpdaterDevice(updater, **port), net, other)
    device.run(12)
    act(device, images.signed(net, SIGNER, 3))
    assert device.obstacle() == obstacle


def test_device_says_that_the_former_module_has_other_outputs(
    updater: ctypes.CDLL, net: Image
) -> None:
    device = UpdaterDevice(updater)
    device.install(images.signed(net, SIGNER, 1))
    device.run(10)
    device.write(0, images.signed(with_tensor(net, 1, 16, 1, 1, 0.0, 0), SIGNER, 2), last=True)
    device.call("activate", True)
    device.run(1)
    assert (device.report().state.version, device.obstacle()) == (2, 3)


@pytest.mark.parametrize("unit", [100, 100_000_000], ids=["short", "the sums overflow"])
def test_times_include_the_former_module_and_say_by_what_share(
    updater: ctypes.CDLL, tmp_path: Path, unit: int
) -> None:
    # The port's clock is the last word of the arena, and the modules run in turn.
    former, new = (
        images.make(tmp_path / str(n), statement=f"*(uint32_t *)(arena + 1020) += {n * unit};")
        for n in (3, 1)
    )
    device = updated(UpdaterDevice(updater, arena=IN_TURN, compared=10, retains=True), former, new)
    device.run(10)
    assert read_times(device) == (4 * unit, 4 * unit, pytest.approx(192, abs=1))
    device.restart()
    device.run(20)
    mean, longest, share = read_times(device)
    assert (mean, longest) == (pytest.approx(2 * unit, rel=0.2 if unit > 100 else 0), 4 * unit)
    assert mean * (1 - share / 256) == pytest.approx(unit, rel=0.01)


def read_times(device: UpdaterDevice) -> tuple[int, ...]:
    return struct.unpack_from("<2I3xB", device.report().state.counters, 16)
