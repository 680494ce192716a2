"""The agent's C code takes images of weights, and falls back on those of its firmware."""

from __future__ import annotations

import ctypes
import itertools
from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.support.devices import images
from tests.support.devices.key_lists import listing
from tests.support.devices.updater_device import (
    FLASH,
    NOT_NEWER,
    NOT_SIGNED,
    OK,
    OUT_OF_TURN,
    ROOT,
    SIGNER,
    SLOT_BYTES,
    UpdaterDevice,
)
from tests.support.devices.weights import NET, OTHER, RETRAINED, Code
from tests.support.devices.weights_device import Device, compile_library
from tests.support.farms.versions.released import released
from tinymlaas.contract.fleets.device_report import decode_code
from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.devices.tally import decode_counters
from tinymlaas.module.image import Image
from tinymlaas.module.image_sequence import with_sequence
from tinymlaas.module.signing.keys import LocalSigner

LINKED = NET.linked_factor
UNSUITABLE = 54
SELF_TEST, CRASHED, ERRORS, DAMAGED, REVOKED, OTHER_CODE = 1, 2, 3, 8, 10, 11
SUPERSEDED = 12


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> ctypes.CDLL:
    return compile_library(tmp_path_factory.mktemp("weights"))


@pytest.fixture(scope="module")
def released_library(tmp_path_factory: pytest.TempPathFactory) -> ctypes.CDLL:
    """The last agent that does not record the linked weights."""
    with released("40783872") as tree:
        agent = tree / "tinymlaas/devices/agent"
        return compile_library(tmp_path_factory.mktemp("released"), agent)


def weights(version: int, factor: int, code: Code = NET, **how: object) -> bytes:
    return images.signed(code.image(factor, **how), SIGNER, version)


@pytest.fixture
def device(library: ctypes.CDLL) -> Device:
    return Device(library)


def test_linked_weights_run_until_others_come_and_those_survive_a_reset(device: Device) -> None:
    assert (device.factor(), device.standing()) == (LINKED, (LINKED_VERSION, 0, 0))
    assert decode_code(device.report().code) == (NET.code_id, "6e340b9c20d65444")
    for version, factor in ((2, 9), (3, 11), (4, 13)):
        device.update(weights(version, factor))
        device.restart()
        assert (device.factor(), device.standing()) == (factor, (version, 0, 0))


def test_firmware_reads_the_names_and_thresholds_of_the_weights_that_run(device: Device) -> None:
    assert [*map(device.describe, range(3))] == [("off", None), ("on", 0.5), ("?", None)]
    device.update(weights(2, 9, names=("größer", "", "c"), thresholds=(2.5,)))
    assert [*map(device.describe, range(3))] == [("größer", 2.5), ("", None), ("c", None)]


def test_weights_are_never_called_as_code(library: ctypes.CDLL, device: Device) -> None:
    device.update(weights(2, 9))
    assert library.run_in_place(device._device) == -1


@pytest.mark.pairwise
@pytest.mark.parametrize(
    ("eighths", "encrypted", "before"),  # of the last operation; updates before this one
    [
        pytest.param(*case, marks=[pytest.mark.slow] * (case not in [(4, False, 0), (4, True, 2)]))
        for case in itertools.product((0, 1, 4, 7, 8), (False, True), range(3))
    ],
)
@pytest.mark.parametrize("kind", ["good", "bad", "returned"])
def test_power_cut_at_any_write_or_erase_leaves_a_working_model(
    library: ctypes.CDLL, kind: str, eighths: int, encrypted: bool, before: int
) -> None:
    earlier = [weights(2 + at, 20 + at) for at in range(before)]
    new, last = weights(5, 9, fails=kind == "bad"), weights(6, 11)
    old = 19 + before if before else LINKED
    for cut in itertools.count():
        device = Device(library, encrypted=encrypted)
        for file in earlier:
            device.update(file)
        for _ in range(22 if before == 1 else 0):  # the update then fills the journal's page
            device.restart()
        operations = device.count_work()[1]
        library.cut_power(cut, eighths)
        device.update(new, data=bytes(4))
        if kind == "returned":
            device.call("return")
            device.factor()
        was_cut = device.count_work()[1] - operations > cut
        library.cut_power(-1, 0)
        device.restart()
        assert device.factor() in (old, 9), cut
        for _ in range(12):
            device.infer(bytes(4))
        if kind == "bad" or not was_cut:
            assert device.factor() == (9 if kind == "good" else old), cut
        device.update(last)
        assert (device.factor(), device.standing()) == (11, (6, 0, 0)), cut
        if not was_cut:
            break
    assert cut >= 16  # seven writes and four erases of the slot, and the records


def _changed(file: bytes, at: int) -> bytes:
    return file[:at] + bytes([file[at] ^ 1]) + file[at + 1 :]


@pytest.mark.parametrize("updated", [False, True])
def test_forged_or_truncated_weights_leave_a_working_model(device: Device, updated: bool) -> None:
    if updated:
        device.update(weights(2, 7))
    file, factor = weights(3, 9), device.factor()
    relabelled = weights(3, 9, OTHER)
    relabelled = relabelled[:240] + file[240:272] + relabelled[272:]
    stranger = images.signed(NET.image(9), LocalSigner.generate(), 3)
    flipped = (_changed(file, at) for at in (*range(0, 296, 3), len(file) - 1))
    cut = (file[:size] for size in (1, 239, 240, 241, 272, 287, 288, 289, 512, len(file) - 1))
    for forged in (relabelled, stranger, *flipped, *cut):
        assert device.write(0, forged, last=True) in (NOT_SIGNED, UNSUITABLE)
        assert (device.call("activate", False), device.factor()) == (OUT_OF_TURN, factor)
    device.restart()
    assert device.factor() == factor
    device.update(file)
    assert device.factor() == 9


def test_weights_for_other_code_and_images_of_code_are_refused_before_any_erase(
    device: Device, net: Image
) -> None:
    device.update(weights(2, 7))
    device.update(weights(3, 9))
    operations = device.slot_operations()
    for version, made in ((4, OTHER.image(5)), (5, net)):
        assert device.write(0, images.signed(made, SIGNER, version), last=True) == UNSUITABLE
        assert (device.factor(), device.standing()) == (9, (3, OTHER_CODE, version))
    assert (device.slot_operations(), device.call("return")) == (operations, OK)
    device.factor()
    assert device.factor() == 7


def test_device_without_code_refuses_weights(
    device: Device, updater: ctypes.CDLL, net: Image
) -> None:
    device.flash_firmware(None)
    for each in (device, UpdaterDevice(updater)):
        assert each.write(0, weights(2, 9), last=True) == UNSUITABLE
        each.install(images.signed(net, SIGNER, 3))
        assert (each.report().state.version, each.report().code) == (3, b"")


def test_version_of_the_linked_weights_is_never_taken(device: Device) -> None:
    assert device.write(0, weights(LINKED_VERSION, 9), last=True) == NOT_NEWER


@pytest.mark.parametrize("updated", [False, True])
@pytest.mark.parametrize("fault", [SELF_TEST, CRASHED, ERRORS])
def test_bad_weights_are_rolled_back(library: ctypes.CDLL, fault: int, updated: bool) -> None:
    device = Device(library, sleeps=True)
    if updated:
        device.update(weights(2, 7))
    file = weights(3, 9, off_by=fault == SELF_TEST, fails=fault == ERRORS)
    device.update(file, inferences=4, data=bytes(4))
    for _ in range(3 * (fault == CRASHED)):
        device.infer(bytes(4))
        device.call("tick")
        device.wake(crashed=True)
    expected = (7, (2, fault, 3)) if updated else (LINKED, (LINKED_VERSION, fault, 3))
    assert (device.factor(), device.standing()) == expected
    device.restart()
    assert (device.factor(), device.standing()) == expected


def test_returns_end_at_the_linked_weights(device: Device) -> None:
    device.update(weights(2, 7))
    device.update(weights(3, 9))
    for factor in (7, LINKED):
        assert device.call("return") == OK
        device.factor()
        device.restart()
        assert device.factor() == factor
    assert (device.call("return"), device.standing()) == (OUT_OF_TURN, (LINKED_VERSION, 0, 0))


def test_damaged_weights_give_way_to_the_linked_ones_and_may_come_again(device: Device) -> None:
    device.update(weights(2, 7))
    device.update(file := weights(3, 9))
    for slot, factor in ((1, 7), (0, LINKED)):
        device.flip_bit(FLASH, slot * SLOT_BYTES + 250)  # within the code id
        device.restart()
        assert (device.factor(), device.standing()[1:]) == (factor, (DAMAGED, 3))
    device.update(file)
    assert device.factor() == 9


def test_key_list_spares_the_linked_weights_and_ends_revoked_ones(device: Device) -> None:
    def trust(file: bytes) -> int:
        return device.call("trust", file, len(file))

    assert trust(listing(1, SIGNER, root=ROOT)) == OK
    assert device.standing() == (LINKED_VERSION, 0, 0)
    device.update(weights(2, 7))
    assert trust(listing(2, LocalSigner.generate(), root=ROOT, revoked=(SIGNER,))) == OK
    assert (device.factor(), device.standing()) == (LINKED, (LINKED_VERSION, REVOKED, 2))


@pytest.mark.parametrize("woke", [False, True])
@pytest.mark.parametrize("stage", ["downloading", "untested", "on trial", "confirmed"])
def test_firmware_with_other_code_ignores_stored_weights_and_is_updated_again(
    library: ctypes.CDLL, stage: str, woke: bool
) -> None:
    device = Device(library, sleeps=True, retains=True)
    device.update(weights(2, 7))
    if stage == "downloading":
        device.write(0, weights(3, 9)[:2500])
    else:
        device.update(weights(3, 9), {"untested": 0, "on trial": 2, "confirmed": 12}[stage])
    lost = device.report().state.version
    device.flash_firmware(OTHER, woke=woke)
    for _ in range(2):
        assert device.factor() == OTHER.linked_factor
        assert device.standing() == (LINKED_VERSION, OTHER_CODE, lost)
        assert (decode_code(device.report().code)[0], device.report().received) == (
            OTHER.code_id,
            0,
        )
        device.restart()
    device.update(weights(3, 11, OTHER))  # one rollout may have weights for both
    assert (device.factor(), device.standing()) == (11, (3, 0, 0))


@pytest.mark.parametrize("updated", [False, True])
@pytest.mark.parametrize("stage", ["downloading", "untested", "on trial", "confirmed", "damaged"])
def test_firmware_with_other_linked_weights_runs_them_and_refuses_the_dropped_ones(
    library: ctypes.CDLL, stage: str, updated: bool
) -> None:
    device = Device(library, sleeps=True, retains=True, encrypted=updated)
    if updated:
        device.update(weights(2, 7))
    file = weights(3, 9)
    if stage == "downloading":
        device.write(0, file[:2500])
    else:
        device.update(file, {"untested": 0, "on trial": 2}.get(stage, 12))
    if stage == "damaged":
        device.flip_bit(FLASH, updated * SLOT_BYTES + 999)
        device.restart()
    device.flash_firmware(RETRAINED, woke=True)
    for _ in range(2):
        assert [device.factor(), device.factor()] == [RETRAINED.linked_factor] * 2
        assert (device.standing(), device.report().received) == ((LINKED_VERSION, SUPERSEDED, 3), 0)
        device.restart()
    assert (device.call("return"), device.write(0, file, last=True)) == (OUT_OF_TURN, NOT_NEWER)
    device.update(weights(4, 11))
    device.restart()
    assert (device.factor(), device.standing()) == (11, (4, 0, 0))


def test_crash_after_a_drop_is_counted_and_so_are_later_resets(library: ctypes.CDLL) -> None:
    device = Device(library, sleeps=True)
    device.update(weights(2, 7))
    device.flash_firmware(RETRAINED)
    device.wake(crashed=True)
    assert decode_counters(device.report().state.counters, {}).crashes == 1
    device.restart()
    assert decode_counters(device.report().state.counters, {}).resets == 2
    assert device.standing() == (LINKED_VERSION, SUPERSEDED, 2)


def test_linked_weights_are_told_apart_wherever_the_record_lies(library: ctypes.CDLL) -> None:
    device = Device(library)
    device.update(weights(2, 7))
    for _ in range(40):  # more than both pages of the journal
        device.flash_firmware(OTHER)
        device.report()  # writes the latest record again
        device.flash_firmware(RETRAINED)
        assert device.factor() == RETRAINED.linked_factor


def test_linked_id_of_a_module_is_the_same_in_every_release() -> None:
    """Otherwise a firmware that is only built again would drop its devices' weights."""
    assert "0x6e, 0x34, 0x0b, 0x9c, 0x20, 0xd6, 0x54, 0x44," in NET.sources()["net_code.c"].decode()


@pytest.mark.slow
@pytest.mark.parametrize("resets", [0, 1, 260])
def test_weights_on_released_flash_are_kept_until_the_linked_ones_change_again(
    library: ctypes.CDLL, released_library: ctypes.CDLL, resets: int
) -> None:
    old = Device(released_library)
    old.update(weights(2, 7))
    for _ in range(resets):  # after 255, a start writes no record
        old.restart()
    new = Device(library)
    new.take_flash_of(old)
    new.flash_firmware(RETRAINED)
    assert (new.factor(), new.standing()) == (7, (2, 0, 0))
    new.flash_firmware(NET)
    assert new.factor() == LINKED
    for version in range(3, 12):  # each agent reads the other's records, across both pages
        writer, reader = (new, old) if version % 2 else (old, new)
        writer.update(weights(version, 10 + version))
        reader.take_flash_of(writer)
        reader.restart()
        assert (reader.factor(), reader.standing()) == (10 + version, (version, 0, 0))


@pytest.mark.parametrize("between", [OTHER, RETRAINED], ids=lambda code: code.name)
def test_reverted_firmware_finds_its_weights_again(device: Device, between: Code) -> None:
    device.update(weights(2, 7))
    device.flash_firmware(between)
    device.report()
    device.flash_firmware(NET)
    assert (device.factor(), device.standing()) == (7, (2, 0, 0))


@pytest.mark.parametrize("updates", [1, 2])
@pytest.mark.parametrize("is_lost_again", [False, True])
def test_weights_for_other_code_survive_a_lost_journal(
    device: Device, updates: int, is_lost_again: bool
) -> None:
    newest = 1 + updates
    for version in range(2, newest + 1):
        device.update(weights(version, 5 + version))
    device.erase_journal()
    device.flash_firmware(OTHER)
    for _ in range(2):
        assert device.factor() == OTHER.linked_factor
        assert device.standing() == (LINKED_VERSION, OTHER_CODE, newest)
        device.restart()
    if is_lost_again:
        device.erase_journal()
    device.flash_firmware(NET)
    assert (device.factor(), device.standing()) == (5 + newest, (newest, 0, 0))


def test_first_report_after_a_lost_journal_keeps_the_floor(device: Device, net: Image) -> None:
    file = images.signed(net, SIGNER, 5)
    device.erase_journal()
    device.flash_firmware(None)
    device.update(file, data=bytes([4, 5, 6, 0]))
    assert device.standing() == (0, ERRORS, 5)
    device.erase_journal()
    device.restart()
    device.report()
    device.restart()
    assert device.write(0, file, last=True) == NOT_NEWER


def test_firmware_may_change_between_images_of_code_and_of_weights(
    device: Device, net: Image
) -> None:
    device.flash_firmware(None)
    assert device.standing() == (0, 0, 0)
    device.update(images.signed(net, SIGNER, 2))
    device.flash_firmware(NET)
    assert (device.factor(), device.standing()) == (LINKED, (LINKED_VERSION, OTHER_CODE, 2))
    device.update(weights(3, 9))
    assert device.factor() == 9
    device.flash_firmware(None)
    device.update(images.signed(net, SIGNER, 4))
    assert device.standing() == (4, 0, 0)


@pytest.mark.parametrize("between", [Device.tick, Device.wake, Device.restart])
def test_first_update_is_compared_with_the_linked_weights(
    library: ctypes.CDLL, between: Callable[[Device], object]
) -> None:
    device = Device(library, sleeps=True, retains=True)
    device.install(weights(2, 9))
    device.infer_all(bytes(4))  # so that a reset is not held against it
    before = device.comparison().compared
    for value in range(1, 9):
        assert device.infer(bytes([value, 0, 0, 1])) == 9 * value
        between(device)
    compared = device.comparison()
    assert (compared.former, compared.compared - before) == (LINKED_VERSION, 8)
    means, total = compared.values[0], sum(range(1, 9)) / compared.compared
    assert (means.former_mean, means.mean) == pytest.approx((LINKED * total, 9 * total))


def test_linked_weights_answer_during_the_trial_if_the_port_asks(library: ctypes.CDLL) -> None:
    device = Device(library, answers_with_former=True)
    device.install(weights(2, 9))
    assert (device.factor(), device.standing()[0]) == (LINKED, 2)


def test_update_goes_on_over_wakes_that_write_and_verify_nothing(library: ctypes.CDLL) -> None:
    device, file = Device(library, sleeps=True), weights(2, 9)
    for at in range(0, len(file), 130):
        assert device.write(at, file[at : at + 130]) == OK
        device.wake()
        assert device.factor() == LINKED
    assert device.call("activate", False) == OK
    for _ in range(12):
        device.wake()
        device.factor()
    work = device.count_work()
    device.wake()
    assert (device.factor(), device.count_work()) == (9, work)


def test_download_resumes_after_a_reset(device: Device) -> None:
    file = weights(2, 9)
    device.write(0, file[:2500])
    device.restart()
    assert (device.report().received, device.write(2048, file[2048:])) == (2048, OK)
    assert device.call("activate", False) == OK


@pytest.mark.parametrize(
    ("how", "calls", "passes"),
    [
        ({"step": 1, "calls": 5}, 5, True),
        ({"step": 1, "calls": 5}, 4, False),
        ({"off_by": 2, "tolerance": 2 / 256}, 1, True),
        ({"off_by": -3, "tolerance": 2 / 256}, 1, False),
    ],
)
def test_self_test_has_its_inferences_and_its_tolerance(
    device: Device, how: dict[str, float], calls: int, passes: bool
) -> None:
    device.update(images.signed(replace(NET.image(9, **how), selftest_calls=calls), SIGNER, 2))
    assert device.standing() == ((2, 0, 0) if passes else (LINKED_VERSION, SELF_TEST, 2))


@pytest.mark.parametrize(
    ("answers", "bound", "passes"),
    [
        ([18, 19, 20], 0, True),
        ([18, 20, 20], 0, False),
        ([18, 19, 22], 2, True),
        ([18, 19, 17], 2, False),
    ],
)
def test_each_answer_of_a_test_sequence_is_compared(
    device: Device, answers: list[int], bound: int, passes: bool
) -> None:
    calls = [bytes([2, 0, 0, 1, answer]) for answer in answers]
    device.update(images.signed(with_sequence(NET.image(9, step=1), [bound], calls), SIGNER, 2))
    assert device.standing() == ((2, 0, 0) if passes else (LINKED_VERSION, SELF_TEST, 2))


def test_encrypted_flash_needs_no_erase_for_each_record(library: ctypes.CDLL) -> None:
    counts = []
    for encrypted in (False, True):
        device = Device(library, encrypted=encrypted)
        before = device.count_work()[1]
        device.update(weights(2, 9))
        counts.append(device.count_work()[1] - before)
    assert counts[0] == counts[1]
