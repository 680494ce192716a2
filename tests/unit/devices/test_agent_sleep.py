"""A device that sleeps by a reset goes on where it fell asleep, and pays little for a wake."""

from __future__ import annotations

import ctypes
import random
from collections.abc import Callable, Iterator

import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device
from tests.support.devices.updater_device import (
    FIRMWARE_INTERFACE,
    FIRMWARE_KEYS,
    FIRMWARE_VERSION,
    FLASH,
    OK,
    RETAINED_STATE,
    SLOT_BYTES,
    UpdaterDevice,
)
from tests.unit.devices.interrupted_packages import begin, held, large, rest, runs
from tinymlaas.module.image import Image

DAMAGED = 8
IN_SIGNATURE, IN_CONTENT = 5, 1000


@pytest.fixture
def sleeper(updater: ctypes.CDLL, net: Image) -> UpdaterDevice:
    """It has confirmed version 1, and has woken since."""
    device = UpdaterDevice(updater, sleeps=True)
    device.install(images.signed(net, SIGNER, 1, stateless=True))
    device.run(10)
    device.wake()
    return device


def plan_calls(net: Image, seed: int) -> Iterator[Callable[[UpdaterDevice], object]]:
    """Yield a firmware's calls over three updates, in pieces as small as a LoRaWAN frame."""
    chance, now = random.Random(seed), 1
    for version in (1, 2, 3):
        file, at = images.signed(net, SIGNER, version, stateless=True), 0
        while at < len(file):
            piece = file[at : at + chance.choice((11, 51, 242))]
            yield lambda device, at=at, piece=piece: device.write(at, piece)
            at += len(piece)
        yield lambda device: device.call("activate", False)
        for step in range(250):
            now += chance.randrange(3)
            data = bytes(chance.randrange(10, 60) for _ in range(4))
            yield lambda device, now=now: (device.set_clock(now), device.tick())
            yield lambda device, data=data: device.infer_all(data)
            if (version, step) == (3, 100):
                yield lambda device: device.call("return")


@pytest.mark.parametrize("seed", range(2))
def test_device_that_sleeps_between_all_calls_does_what_one_does_that_is_awake(
    updater: ctypes.CDLL, net: Image, seed: int
) -> None:
    awake, sleeper = (UpdaterDevice(updater, sleeps=True) for _ in range(2))
    versions, compared = [0], 0
    for number, call in enumerate(plan_calls(net, seed)):
        sleeper.wake()
        assert call(sleeper) == call(awake), number
        if number % 20 == 0:
            sleeper.wake()
            report = awake.report()
            assert sleeper.write_report() == report.data, number
            versions += {report.state.version} - {versions[-1]}
            if versions == [0, 1, 2]:
                compared = report.state.comparison.compared
    assert versions == [0, 1, 2, 3, 2]
    assert 64 < compared < 100  # of 250, since they are paced
    assert sleeper.count_work()[1] == awake.count_work()[1]


def test_idle_wake_verifies_nothing_writes_nothing_and_has_no_news(sleeper: UpdaterDevice) -> None:
    before = sleeper.count_work()
    for _ in range(300):
        sleeper.wake()
        assert (sleeper.infer_all(bytes(4)), sleeper.tick()) == (b"\x08", False)
    assert sleeper.count_work() == before
    assert sleeper.report().state.counters[24] == 0  # resets


@pytest.mark.parametrize("offset", [IN_SIGNATURE, IN_CONTENT])
@pytest.mark.parametrize(
    "cause", ["power-on", "crash", "damaged RAM", "reset in an inference", "write to a slot"]
)
def test_changed_image_is_refused_after_anything_but_a_wake(
    sleeper: UpdaterDevice, net: Image, cause: str, offset: int
) -> None:
    sleeper.flip_bit(FLASH, offset)
    sleeper.wake()
    assert sleeper.report().state.version == 1  # the trade that docs/reference/threats.md states
    if cause == "damaged RAM":
        sleeper.flip_bit(RETAINED_STATE, 300)
    elif cause == "reset in an inference":
        sleeper.begin_inference()
        sleeper.tick()
    elif cause == "write to a slot":
        assert sleeper.write(0, images.signed(net, SIGNER, 2)[:600]) == OK
    sleeper.wake(woke=cause != "power-on", crashed=cause == "crash")
    state = sleeper.report().state
    assert (state.version, state.fault, sleeper.infer_all(bytes(4))) == (0, DAMAGED, b"")


@pytest.mark.parametrize("offset", [IN_SIGNATURE, IN_CONTENT])
def test_new_image_that_changed_during_the_sleep_is_never_run(
    sleeper: UpdaterDevice, net: Image, offset: int
) -> None:
    assert sleeper.write(0, images.signed(net, SIGNER, 2), last=True) == OK
    assert sleeper.call("activate", False) == OK
    sleeper.flip_bit(FLASH, SLOT_BYTES + offset)
    sleeper.wake()
    sleeper.run(2)
    state = sleeper.report().state
    assert (state.version, state.phase, state.fault, state.fault_version) == (1, 0, DAMAGED, 2)


@pytest.mark.parametrize(
    ("where", "offset"),
    [(FIRMWARE_KEYS, 0), (FIRMWARE_KEYS, 127), (FIRMWARE_VERSION, 2), (FIRMWARE_INTERFACE, 0)],
    ids=["key", "root", "version", "interface"],
)
def test_firmware_that_differs_only_in_a_constant_does_not_take_over_the_retained_state(
    sleeper: UpdaterDevice, where: int, offset: int
) -> None:
    """A boot loader installs a firmware at any reset, and the chip still reports a wake."""
    sleeper.flip_bit(FLASH, IN_CONTENT)
    sleeper.flip_bit(where, offset)
    sleeper.wake()
    assert sleeper.report().state.version == 0


def test_power_on_after_wakes_finds_the_latest_module(sleeper: UpdaterDevice, net: Image) -> None:
    for version in range(2, 14):  # the journal changes its page
        sleeper.install(images.signed(net, SIGNER, version))
        for _ in range(10):
            sleeper.wake()
            sleeper.run(1)
    number = sleeper.report().number
    sleeper.wake(woke=False)
    report = sleeper.report()
    assert (report.state.version, report.state.phase, report.number > number) == (13, 0, True)


def test_lwm2m_device_stays_registered_and_silent_until_its_lifetime_nears(
    device_with: Callable[..., Device], net: Image
) -> None:
    device = device_with(sleeps=1)
    device.adopt(images.signed(net, SIGNER, 1))
    device.start()
    device.register()
    for _ in range(22):  # of a lifetime of 300 seconds
        device.set(b"z", 10)
        assert (device.infer(), device.after(0), device.sent) == (1, 10, [])
    device.set(b"z", 10)
    device.after(0)
    assert [each.opt.uri_path for each in device.messages()] == [("rd", "a7")]


def test_reboot_that_the_port_takes_for_a_wake_is_not_repeated(
    device_with: Callable[..., Device],
) -> None:
    """Some firmware reboots by a short sleep, and some chips keep the cause of an earlier reset."""
    device = device_with(sleeps=1, updater=1)
    device.register()
    device.ask(Code.POST, "3/0/4")
    device.after(0)
    device.set(b"z", 1)
    device.after(0)
    assert [kind for kind, _ in device.calls] == [b"b"]


def test_lwm2m_download_goes_on_after_a_wake_with_less_than_a_checkpoint(
    device_with: Callable[..., Device], net: Image
) -> None:
    device, file = device_with(sleeps=1), large(net)
    begin(device, file, 1)
    for _ in range(3):
        device.set(b"z", 60)
        begin(device, rest(file, held(device, file)), 1)
    device.set(b"z", 60)
    assert held(device, file) == 512 + 3 * 504
    assert (device.push(rest(file, held(device, file))), runs(device)) == (Code.CHANGED, 1)
