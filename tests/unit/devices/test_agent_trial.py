"""A new module is on trial, must fit the firmware, and is counted."""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device
from tests.unit.devices.trial_modules import COUNTERS, counters, with_tensor
from tinymlaas.devices import resources
from tinymlaas.module import image
from tinymlaas.module.image import HEADER_BYTES, Image

Maker = Callable[..., Device]
CRASHES, FAILS = bytes([1, 2, 3, 0]), bytes([4, 5, 6, 0])
MAX_RESETS = 3
PAUSED = (0, 0, 2, 1)  # the standing of a device whose only module, version 1, has crashed


def on_trial(device: Device, net: Image) -> Device:
    """Bring it to run version 2 on trial, with one good inference, and version 1 behind it."""
    device.adopt(images.signed(net, SIGNER, 1))
    device.install(images.signed(net, SIGNER, 2))
    assert device.standing() == (1, 1, 0, 0)
    assert device.settle() == 2
    assert device.standing() == (2, 2, 0, 0)
    return device


def crash(device: Device) -> None:
    device.crash_in_module(CRASHES)


def test_ten_good_inferences_confirm_the_module_and_notify_the_server(
    device: Device, net: Image
) -> None:
    on_trial(device, net).start()
    device.register()
    device.run(9)
    assert device.standing() == (2, 2, 0, 0)
    device.infer()
    device.after(1)
    assert next(device.messages()).opt.uri_path == ("rd", "a7")
    for _ in range(4):
        crash(device)
    assert device.standing() == (2, 0, 0, 0)


@pytest.mark.parametrize(("port", "fault"), [({"crashed": 1}, 2), ({}, 9)])
def test_three_crashes_in_the_module_restore_the_previous_one(
    device_with: Maker, net: Image, port: dict[str, int], fault: int
) -> None:
    device = on_trial(device_with(**port), net)
    for _ in range(MAX_RESETS):
        assert device.standing() == (2, 2, 0, 0)
        crash(device)
    for _ in range(2):
        assert (device.infer(), device.standing()) == (1, (1, 0, fault, 2))
        assert (device.read("9/0/7"), device.read("9/0/9")) == ("0", "58")
        device.start()
    assert device.push(images.signed(net, SIGNER, 2)) == Code.BAD_REQUEST
    device.adopt(images.signed(net, SIGNER, 3))
    assert device.standing() == (3, 0, 0, 0)


def test_good_inferences_between_crashes_do_not_prevent_rollback(
    device_with: Maker, net: Image
) -> None:
    device = on_trial(device_with(crashed=1), net)
    for _ in range(3):
        assert (device.settle(), device.run(6)) == (2, 2)
        crash(device)
    assert device.standing() == (1, 0, 2, 2)


@pytest.mark.parametrize("port", [{"crashed": 0}, {}])
def test_device_resetting_after_each_inference_passes_the_trial(
    device_with: Maker, net: Image, port: dict[str, int]
) -> None:
    device = on_trial(device_with(**port), net)
    for _ in range(10):
        device.run(1)
        device.start()
    assert device.standing() == (2, 0, 0, 0)
    assert counters(device)[6:8] == (10, 0)


def test_reset_before_first_inference_is_no_crash_for_a_confirmed_module(
    device: Device, net: Image
) -> None:
    """The server takes a module back whose devices report crashes after their trial."""
    device.install(images.signed(net, SIGNER, 1))
    device.infer()
    device.after(1)
    device.start()
    assert (device.standing(), counters(device)[6:8]) == ((1, 2, 0, 0), (1, 0))
    device.run()
    assert (device.standing(), counters(device)[6:8]) == ((1, 0, 0, 0), (1, 0))
    device.start()
    assert counters(device)[6:8] == (2, 0)


def test_power_losses_do_not_count_as_module_crashes(device_with: Maker, net: Image) -> None:
    device = device_with(crashed=0)
    device.install(images.signed(net, SIGNER, 1))
    for phase in (1, 2):
        for _ in range(4):
            device.start()
            assert device.standing()[1:] == (phase, 0, 0)
        device.settle()


def test_three_inference_errors_restore_the_previous_module(device: Device, net: Image) -> None:
    on_trial(device, net)
    for runs in (2, 2, 1):
        assert device.tell(b"I", FAILS) == 0
        assert device.run(1) == runs
    assert device.standing() == (1, 0, 3, 2)


@pytest.mark.parametrize("who", ["firmware", "server", "rejection"])
def test_manual_trial_ends_only_by_confirmation_or_rejection(
    device_with: Maker, net: Image, who: str
) -> None:
    device = on_trial(device_with(trial_inferences=65535), net)
    device.run(50)
    assert device.standing() == (2, 2, 0, 0)
    if who == "server":
        assert device.ask(Code.POST, "26241/0/21").code == Code.CHANGED
    else:
        device.set(b"k", who == "firmware")
    device.after(1)
    device.start()
    # Version 1 was never confirmed either.
    assert device.standing() == ((1, 2, 4, 2) if who == "rejection" else (2, 0, 0, 0))


@pytest.mark.parametrize(("port", "fault"), [({"crashed": 1}, 2), ({}, 9)])
@pytest.mark.parametrize("phase", [1, 2], ids=["self-test", "trial"])
@pytest.mark.parametrize("resets", [2, 3])
def test_third_suspicious_reset_costs_an_update_whatever_its_cause(
    device_with: Maker, net: Image, *, port: dict[str, int], fault: int, phase: int, resets: int
) -> None:
    device = device_with(**port)
    device.adopt(images.signed(net, SIGNER, 1))
    device.install(images.signed(net, SIGNER, 2))
    if phase == 2:
        device.settle()
    for _ in range(resets):
        device.start()
        device.after(1)
    assert device.settle() == (2 if resets < MAX_RESETS else 1)
    device.run()
    given_up = (1, 0, fault if phase == 2 else 1, 2)
    assert device.standing() == ((2, 0, 0, 0) if resets < MAX_RESETS else given_up)


def test_without_crashed_a_good_inference_clears_the_count(device: Device, net: Image) -> None:
    on_trial(device, net)
    for _ in range(4):
        device.run(1)
        for _ in range(MAX_RESETS):  # the first is not suspicious
            device.start()
    assert device.standing() == (2, 2, 0, 0)
    device.start()
    assert device.standing() == (1, 0, 9, 2)


def crash_first_module(device: Device, net: Image) -> Device:
    device.install(images.signed(net, SIGNER, 1))
    device.settle()
    for _ in range(MAX_RESETS):
        crash(device)
    return device


def test_only_module_is_paused_for_ever_longer_up_to_an_hour(
    device_with: Maker, net: Image
) -> None:
    device = crash_first_module(device_with(crashed=1), net)
    for seconds in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600):
        device.after(seconds - 1)
        assert (device.infer(), device.standing()) == (0, PAUSED)
        device.after(2)  # a start at which the clock reads 0 counts as its first second
        assert device.standing() == (1, 2, 0, 0)
        crash(device)


@pytest.mark.parametrize("crashed", [0, 1])
def test_any_start_ends_a_pause_and_does_not_count(
    device_with: Maker, net: Image, crashed: int
) -> None:
    device = crash_first_module(device_with(crashed=1), net)
    device.port["crashed"] = crashed
    device.start()
    assert (device.standing(), counters(device)[7]) == ((1, 2, 0, 0), MAX_RESETS)
    assert (device.run(), device.standing()) == (1, (1, 0, 0, 0))


def test_without_crashed_the_only_module_is_never_stopped(device: Device, net: Image) -> None:
    crash_first_module(device, net)
    for _ in range(5):
        assert device.standing() == (1, 2, 0, 0)
        crash(device)
    assert (device.run(), device.standing(), counters(device)[7]) == (1, (1, 0, 0, 0), 0)


def test_reset_in_a_pause_does_not_count_against_a_replacement(
    device_with: Maker, net: Image
) -> None:
    device = crash_first_module(device_with(crashed=1), net)
    device.install(images.signed(net, SIGNER, 2))
    for _ in range(MAX_RESETS):
        device.start()
    assert (device.settle(), device.standing()) == (2, (2, 2, 0, 0))


def test_only_module_is_kept_after_errors(device: Device, net: Image) -> None:
    device.install(images.signed(net, SIGNER, 1))
    device.settle()
    for _ in range(3):
        device.tell(b"I", FAILS)
    assert (device.settle(), device.standing()) == (0, (0, 0, 3, 1))
    device.start()
    assert (device.run(), device.standing()) == (1, (1, 0, 0, 0))


def test_suspended_module_that_is_rejected_does_not_return(device: Device, net: Image) -> None:
    device.install(images.signed(net, SIGNER, 1))
    device.settle()
    for _ in range(3):
        device.tell(b"I", FAILS)
    device.after(1)
    device.set(b"k", 0)
    device.after(1)
    device.start()
    assert (device.run(), device.standing()) == (0, (0, 0, 4, 1))


def test_suspended_module_outlasts_a_bad_replacement(device_with: Maker, net: Image) -> None:
    device = crash_first_module(device_with(crashed=1), net)
    device.install(images.signed(net, SIGNER, 2))
    device.settle()
    assert device.tell(b"I", bytes(4)) == 2
    device.set(b"k", 0)
    assert (device.settle(), device.standing()) == (1, (1, 2, 4, 2))


def test_server_can_roll_back_a_module_on_trial(device: Device, net: Image) -> None:
    on_trial(device, net)
    assert device.ask(Code.POST, "26241/0/20").code == Code.CHANGED
    assert (device.settle(), device.standing()) == (1, (1, 0, 0, 0))


@pytest.mark.parametrize("port", [{"crashed": 1}, {}])
def test_a_module_that_crashes_before_every_tick_is_replaced(
    device_with: Maker, net: Image, tmp_path: Path, port: dict[str, int]
) -> None:
    device = device_with(**port)
    device.adopt(images.signed(net, SIGNER, 1))
    device.install(images.signed(images.make(tmp_path / "mended"), SIGNER, 2))
    crash(device)
    assert device.tell(b"I", CRASHES) == 2
    assert (device.run(), device.standing()[2]) == (2, 0)


def test_replacement_failing_its_self_test_does_not_stop_crash_counting(
    device_with: Maker, net: Image
) -> None:
    device = on_trial(device_with(crashed=1), net)
    wrong = net.content[:-1] + bytes([net.content[-1] ^ 1])
    device.install(images.signed(net, SIGNER, 3, content=wrong))
    for _ in range(2 * MAX_RESETS):
        crash(device)
    assert (device.infer(), device.standing()) == (0, (0, 0, 2, 2))


def test_module_with_a_different_interface_needs_an_explicit_override(
    device: Device, net: Image
) -> None:
    other = with_tensor(net, 0, 0, 4, 1, 0.0, 0)  # as many bytes, of another type
    device.adopt(images.signed(net, SIGNER, 1))
    assert device.read("26241/0/17") == image.format_interface(net) == "uint8[4]->uint8[1]"
    assert device.push(images.signed(other, SIGNER, 2)) == Code.CHANGED
    assert device.ask(Code.POST, "9/0/4").code == Code.BAD_REQUEST
    assert device.ask(Code.POST, "9/0/10").code == Code.METHOD_NOT_ALLOWED
    assert (device.read("9/0/9"), device.standing()) == ("54", (1, 0, 5, 2))
    device.push(images.signed(other, SIGNER, 2))
    assert device.ask(Code.POST, "9/0/4", b"1").code == Code.CHANGED
    device.ask(Code.POST, "9/0/10")
    assert (device.settle(), device.read("26241/0/17")) == (2, "int8[4]->uint8[1]")


def test_interface_declared_by_the_firmware_is_always_enforced(
    device_with: Maker, net: Image
) -> None:
    device = device_with(interface="uint8[4] -> uint8[1]", stack_bytes=100)
    assert (device.read("26241/0/16"), device.read("26241/0/18")) == ("uint8[4] -> uint8[1]", "100")
    device.push(images.signed(with_tensor(net, 1, 16, 2, 2, 0.0, 0), SIGNER, 1))
    assert device.ask(Code.POST, "9/0/4", b"1").code == Code.BAD_REQUEST
    assert device.push(images.signed(net, SIGNER, 1, stack_bytes=101)) == Code.BAD_REQUEST
    assert (device.read("9/0/9"), device.standing()) == ("51", (0, 0, 6, 1))
    device.adopt(images.signed(net, SIGNER, 1, stack_bytes=100))
    for interface, standing in (("int8[9]->int8[1]", (0, 0, 5, 1)), ("*", (1, 0, 0, 0))):
        device.port["interface"] = interface  # as after an update of the firmware, and its revert
        device.start()
        assert device.standing() == standing


def test_agent_counts_inferences(device: Device, net: Image) -> None:
    device.adopt(images.signed(with_tensor(net, 1, 16, 1, 2, 1 / 256, 0), SIGNER, 1))
    device.start()
    for first in (0, 0, 200, 255):  # the output is (first + 8) % 256
        device.tell(b"I", bytes([first, 0, 0, 0]))
    device.tell(b"I", FAILS)
    found = counters(device)
    assert found[:8] == (1, 5, 1, 1, 250, 400, 1, 0)
    assert (found[9:11], found[25:]) == ((3, 1), (0, 0, 0, 0, 0, 0, 1, 3))
    whole = resources.decode_tlv(device.ask(Code.GET, "26241/0").payload)
    assert COUNTERS.unpack_from(whole[24]) == found


@pytest.mark.parametrize("dtype", ["float32", "float16", "int8", "int16"])
def test_agent_class_counts_match_numpy(device: Device, tmp_path: Path, dtype: str) -> None:
    """The module does nothing, and the bench writes its output."""
    kind, count = [each.value for each in image.DTYPES].index(dtype), 20
    made = images.make(tmp_path / "same", statement="return 0;")
    scale, size = 0.0 if "float" in dtype else 1 / 128, count * np.dtype(dtype).itemsize
    made = with_tensor(made, 1, 64, size, kind, scale, -28 if scale else 0)
    made = with_tensor(made, 0, 256, size, kind, scale, 0)
    test = image.encode_selftest_table(1, 0, [bytes(size)])
    made = replace(made, content=made.content[: made.selftest - HEADER_BYTES] + test)
    device.adopt(images.signed(made, SIGNER, 1, arena_bytes=512))
    device.start()
    real = np.random.default_rng(kind).uniform(-0.5, 1, (60, count)) ** 3 * np.c_[1:61] / 55
    given = (real * 128 - 28 if scale else real).astype(dtype)
    for row in given:
        device.tell(b"O", struct.pack("<I", 64) + row.tobytes())
    real = (given.astype("f8") + 28) / 128 if scale else given.astype("f8")
    eighths = np.clip(real.max(1) * 8, 0, 7).astype(int)
    assert list(counters(device)[9:25]) == list(np.bincount(real.argmax(1) % 16, minlength=16))
    assert list(counters(device)[25:]) == list(np.bincount(eighths, minlength=8))
    limit = np.iinfo(dtype).max if scale else np.nan
    for clipped, saturated in ((0, 0), (1, 0 if scale else 1), (2, 1 if scale else 2)):
        device.tell(b"I", np.array([limit] * clipped + [0] * (count - clipped), dtype).tobytes())
        assert counters(device)[3] == saturated
