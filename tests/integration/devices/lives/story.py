"""Draws a device's life from a seed: how it begins, and which events follow."""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Iterator

from tests.integration.devices.lives import (
    dependent_firmware,
    firmware_events,
    key_events,
    update_events,
)
from tests.integration.devices.lives.device import Action
from tests.integration.devices.lives.life import (
    NONE,
    PRESSURE,
    BrokenProperty,
    Fault,
    Life,
    Result,
    require,
)
from tests.integration.devices.lives.product import Product

EVENT_COUNT = 30
_WEIGHTS = {
    update_events.send_good_image: 5,
    update_events.send_bad_image: 6,
    update_events.watch_trial: 0.7,
    update_events.send_flaky_image: 0.7,
    update_events.send_image_that_hangs_later: 0.7,
    update_events.replace_module_that_hangs: 0.5,
    update_events.blame_last_module: 1,
    update_events.send_forbidden_images: 3,
    update_events.send_damaged_image: 0.7,
    update_events.send_image_to_failing_flash: 0.7,
    update_events.send_image_with_other_tensors: 0.4,
    update_events.abandon_download: 0.7,
    update_events.fail_sensor_on_trial: 0.4,
    update_events.damage_former_module: 0.5,
    update_events.hold_module: 0.6,
    update_events.roll_back: 2,
    update_events.damage_running_module: 0.7,
    update_events.fail_sensor: 0.7,
    update_events.jolt: 0.7,
    dependent_firmware.try_module: 4,
    firmware_events.replace_firmware: 5,
    firmware_events.revert_other_firmware: 1,
    firmware_events.crash_in_start_up: 0.5,
    firmware_events.crash_after_each_answer: 1,
    firmware_events.count_resets: 0.5,
    firmware_events.erase_slots: 0.2,
    firmware_events.erase_chip: 0.5,
    firmware_events.revert_other_weights: 0.5,
    firmware_events.sleep: 0.7,
    firmware_events.wake_badly: 0.5,
    firmware_events.rest: 0.3,
    firmware_events.start_often: 0.05,
    key_events.rotate_key: 2,
    key_events.retire_key_by_firmware: 0.7,
    key_events.revoke_key: 1,
    key_events.recover_from_thief: 0.3,
    key_events.hand_over_root: 0.4,
    key_events.replace_root_by_firmware: 0.2,
    key_events.send_forbidden_key_lists: 0.7,
    key_events.plant_key_list: 0.3,
}


def live(product: Product, firmware: ctypes.CDLL, seed: int) -> None:
    """Raise BrokenProperty if the device goes wrong."""
    life = Life(product, firmware, seed)
    try:
        if life.random.random() < 0.08:
            firmware_events.live_with_neighbour(life)
            return
        (beginning,) = life.random.choices(list(_BEGINNINGS), list(_BEGINNINGS.values()))
        life.history.append(beginning.__name__)
        beginning(life)
        life.check_at_rest()
        for event in life.random.choices(list(_WEIGHTS), list(_WEIGHTS.values()), k=EVENT_COUNT):
            cut = life.random.choice((0, 0, life.random.randint(1, 6), life.random.randint(1, 24)))
            life.history.append(f"{event.__name__}, power cut in operation {cut or None}")
            life.begin_event(cut)
            event(life)
            life.check_at_rest()
    except BrokenProperty as broken:
        broken.add_note("\n".join(life.history))
        raise


def find_broken_properties(product: Product, firmware: ctypes.CDLL, lives: int) -> Iterator[str]:
    """Yield the first property that each of so many lives breaks, if it breaks any."""
    for seed in range(lives):
        try:
            live(product, firmware, seed)
        except BrokenProperty as broken:
            yield str(broken)


def find_image_that_hangs(life: Life) -> None:
    """Begin with what an earlier agent has rolled back, which looks like the factory's image."""
    firmware_events.build_in_keys(life, life.keyring)
    firmware_events.write_firmware(life)
    firmware_events.write_factory_image(life, life.sign_next_image())
    if life.fallback != NONE and life.outlasts_resets(life.newest):  # a hang would not end
        life.expect_update(life.newest)
        firmware_events.start_on_production_line(life)
        return
    life.shared.hanging_version = life.newest
    firmware_events.brown_out(life)
    life.settle()
    if life.fallback == NONE:
        update_events.mend_last_module(life, life.newest)
    life.shared.hanging_version = 0


def find_wrong_images(life: Life) -> None:
    """Begin with two images that fail their self-tests, of which neither may answer."""
    firmware_events.build_in_keys(life, life.keyring)
    firmware_events.write_firmware(life)
    for slot in life.random.sample(life.chip.slots, 2):
        life.device.program(slot, life.sign_next_image(is_wrong=True))
    life.device.start()
    if life.fallback == NONE:  # the last is kept, and is tested again
        for wait in (life.device.start, life.wait_an_hour, life.device.start):
            wait()
            life.settle()
            life.require_fault(life.newest - 1, Fault.FAILED_SELFTEST)
        update_events.overwrite_suspended_module(life)


def work_with_released_agent(life: Life, inferences: int) -> int:
    """Return the version that answers last."""
    for _ in range(inferences):
        life.device.act(Action.TURN, struct.pack("f", PRESSURE))
        life.shared.seconds += 1
        life.device.act(Action.TICK)
    return life.shared.answering_version


def upgrade_released_agent(life: Life) -> None:
    """Begin with a released agent, which takes today's images, and write today's over it."""
    firmwares = life.product.earlier_firmwares
    releases = [release for release in firmwares if release.runs_on(life.chip)]
    if not releases:
        firmware_events.erase_chip(life)
        return
    release = life.random.choice(releases)
    life.note(f"from {release.commit}")
    firmware_events.build_in_keys(life, life.keyring)
    life.device.load_firmware(firmwares[release])
    life.device.start()
    may_cover_journal = True
    steps = life.random.choices(("update", "rollback", "rotation"), (3, 1, 1), k=4)
    for step in ("update", *steps[: life.random.randrange(5)]):
        life.note(step)
        if step == "update":
            result = life.device.install(life.sign_next_image())
            require(result == Result.OK, "a released agent refuses today's image")
            life.expect_update(life.newest)
        elif step == "rollback" and life.former:
            life.device.act(Action.RETURN)
            life.expect_rollback()
            may_cover_journal &= release.survives_bin_files
        elif step == "rotation" and release.has_key_lists:
            key_events.rotate_key(life)
            life.may_lose_journal = release.survives_bin_files and life.chip.has_gap
        version = work_with_released_agent(life, 50)
        require(version == life.running, "a released agent does not run today's image")
    life.allowed = {life.running}
    unfinished = life.random.choice(("nothing", "a download", "a self-test", "a trial"))
    life.note(f"{unfinished} is under way")
    if unfinished == "a download":
        life.device.act(Action.WRITE, life.sign_next_image()[:-1])
        life.former = NONE
    elif unfinished != "nothing":
        life.device.install(life.sign_next_image())
        work_with_released_agent(life, 2 * (unfinished == "a trial"))
        life.former = NONE
        life.allowed.add(life.newest)
    life.device.load_firmware(life.firmware)
    firmware_events.write_firmware(life, may_cover_journal=may_cover_journal)
    firmware_events.crash_in_start_up(life)
    if unfinished in ("a self-test", "a trial"):
        life.settle()
        update_events.expect_good_update(life)


_BEGINNINGS = {
    firmware_events.erase_chip: 5,
    upgrade_released_agent: 3,
    find_image_that_hangs: 1,
    find_wrong_images: 0.5,
    dependent_firmware.try_factory_image: 2,
    dependent_firmware.try_factory_image_for_days: 2,
}
