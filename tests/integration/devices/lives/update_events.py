"""Images that a server sends: good, bad and forbidden ones, and what may disturb them."""

from __future__ import annotations

import math
import struct

from tests.integration.devices.lives import firmware_events
from tests.integration.devices.lives.device import POWER_CUT, SELF_TEST, Action
from tests.integration.devices.lives.life import (
    MAX_RESETS,
    MAX_SETTLING_TURNS,
    NONE,
    PRESSURE,
    Fault,
    Life,
    Result,
    require,
)
from tests.integration.devices.lives.product import KEY_COUNT
from tinymlaas.module.image import HEADER_BYTES

SENSOR_DEAD = -1001
USUAL_TRIAL_INFERENCES = 10
MAX_ERRORS = 3
MIN_CHECKPOINT_BYTES = 2048
WEIGHTS_HEAD_BYTES = 48  # struct tinymlaas_weights, which the agent judges with the header
WRITE_BYTES = 512  # the agent's buffer


def disturb(life: Life) -> None:
    disturbance = life.random.choice(
        (
            Life.sleep,
            firmware_events.brown_out,
            firmware_events.crash_in_start_up,
            firmware_events.replace_firmware,
        )
    )
    life.note(disturbance.__name__)
    disturbance(life)


def send_pieces(life: Life, image: bytes, start: int = 0) -> int:
    """Send an image from `start` on, in pieces of which some come twice; return the result."""
    size = life.random.choice((100, 256, 1000, len(image)))
    result = 0
    for offset in range(start, len(image), size):
        for _ in range(life.random.choice((1, 1, 2))):
            life.shared.offset = offset
            result = result or life.device.act(Action.WRITE, image[offset : offset + size])
    life.shared.offset = 0
    return result


def interrupt_download(life: Life, image: bytes) -> int:
    """Send a part of the newest image, disturb the device, and return where to go on.

    As updater.h says, `received` holds only for `received_version`. That may be an earlier
    image's, if the device was reset before it had recorded this one's header.
    """
    sent = life.random.randrange(1, len(image))
    result = send_pieces(life, image[:sent])
    disturb(life)
    life.settle()
    if life.shared.received_version in (0, life.newest):
        return life.shared.received
    has_header = sent >= HEADER_BYTES + WEIGHTS_HEAD_BYTES * life.product.updatable
    require(result == POWER_CUT or not has_header, "a download that was replaced is resumed")
    return 0


def deliver(life: Life, image: bytes) -> None:
    """Send an image as a server does, with at most one disturbance, and wait for the outcome."""
    moment = life.random.choice(("never", "download", "trial"))
    life.note(f"disturbed: {moment}")
    start = interrupt_download(life, image) if moment == "download" else 0
    # It goes on where the device says, and begins anew only after a further power cut.
    result = send_pieces(life, image, start)
    result = result or life.device.act(Action.ACTIVATE)
    if result == POWER_CUT:
        result = life.device.install(image)
    require(result == Result.OK or life.device.power_cuts, "a valid image is refused")
    if moment == "trial":
        for _ in range(life.random.choice((0, 1, 3, life.random.randrange(150)))):
            life.turn()
        disturb(life)
    life.settle()


def expect_good_update(life: Life) -> None:
    """The newest image runs, unless suspicious resets have cost it its self-test or trial."""
    if life.shared.version == life.newest:
        life.expect_update(life.newest)
    else:
        require(life.may_lose(SELF_TEST) or life.may_lose(life.newest), "a good update is lost")
        life.former = NONE


def send_good_image(life: Life) -> None:
    image = life.sign_next_image()
    life.allowed.add(life.newest)
    life.most_runs = 0
    deliver(life, image)
    former = life.running
    expect_good_update(life)
    if life.running != life.newest:
        return
    require(life.shared.fault == Fault.NONE, "a good update is reported as a fault")
    require(not life.shared.errors, "a good update counts errors")
    if life.is_undisturbed and not life.shared.has_small_arena and former != NONE:
        require(life.hop_ms > 1000 or life.most_runs <= 2, "a turn takes more than two inferences")
        comparison = life.device.report().state.comparison
        require(comparison and comparison.former == former, "an update is not compared")
        require(comparison.compared + comparison.skipped, "the former module does not run")


def activate_next_image(life: Life) -> int:
    """Take a good image to the start of its trial, without a power cut; return its version."""
    life.shared.operations_left = 0
    require(life.device.install(life.sign_next_image()) == Result.OK, "a valid image is refused")
    life.allowed.add(life.newest)
    life.device.start()  # so that the whole self-test runs in the next call
    life.device.act(Action.TURN, struct.pack("f", PRESSURE))
    require(life.device.act(Action.RETURN) == Result.BUSY, "a rollback interrupts a self-test")
    has_news = life.device.act(Action.TICK)
    require(life.shared.version == life.newest, "a good update is lost")
    require(has_news, "an activation is no news")
    return life.newest


def infer_and_tick(life: Life) -> int:
    """Return the status of one inference."""
    status = life.device.act(Action.TURN, struct.pack("f", PRESSURE))
    life.device.act(Action.TICK)
    return status


def watch_trial(life: Life) -> None:
    """A trial takes as many inferences as the port says, and keeps the former module safe."""
    version = activate_next_image(life)
    life.expect_update(version)
    if life.former or life.product.updatable:
        result = life.device.install(life.product.sign_image(version + 1, life.key_of[version]))
        require(result == Result.BUSY, "an image overwrites the former module during a trial")
    length = life.shared.trial_inferences or USUAL_TRIAL_INFERENCES
    if life.random.randrange(3) == 0:
        life.shared.confirmed_version = version
        length = 1
    for _ in range(length):
        require(not life.shared.is_settled, "a trial ends early")
        require(infer_and_tick(life) == 0, "a module on trial does not answer")
    require(life.shared.is_settled, "a trial does not end")


def send_flaky_image(life: Life) -> None:
    """A module stays if it hangs or fails once less than its limit."""
    version = activate_next_image(life)
    life.expect_update(version)
    if life.random.randrange(2):
        life.shared.hanging_version = version
        for _ in range(MAX_RESETS - 1):
            infer_and_tick(life)
    else:
        life.shared.failing_version = version
        for _ in range(MAX_ERRORS - 1):
            infer_and_tick(life)
    life.shared.hanging_version = life.shared.failing_version = 0
    life.settle()
    require(life.shared.version == version, "a module is given up too early")


def fail_sensor_on_trial(life: Life) -> None:
    """Readings that are not numbers reach the module, and are not its fault."""
    version = activate_next_image(life)
    life.expect_update(version)
    life.shared.bridges = 0
    for _ in range(2 * MAX_ERRORS):
        life.turn(life.random.choice((math.nan, math.inf)))
        life.device.act(Action.TICK)
    life.shared.bridges = 1
    require(life.shared.version == version, "a broken sensor costs a good update")
    life.device.start()
    life.shared.events = 0


def send_image_that_hangs_later(life: Life) -> None:
    """With `crashed`, good inferences between the hangs do not save a module."""
    if not life.shared.knows_crashes or life.running == NONE:
        return
    version = activate_next_image(life)
    for _ in range(3):
        require(life.shared.version == version, "a module is given up too early")
        for _ in range(2):
            infer_and_tick(life)
        life.shared.hanging_version = version
        infer_and_tick(life)
        life.shared.hanging_version = 0
    life.require_fault(version, Fault.CRASHED)
    life.former = NONE
    life.floor = life.floor_in_slots = version


def replace_module_that_hangs(life: Life) -> None:
    """A confirmed module that has begun to hang must not take its replacement with it."""
    if life.running == life.fallback:
        return
    life.shared.operations_left = 0
    life.shared.hanging_version = life.running
    life.device.install(life.sign_next_image())
    life.allowed.add(life.newest)
    life.settle()
    life.shared.hanging_version = 0
    require(life.shared.version == life.newest, "a good update is lost")
    life.expect_update(life.newest)


def send_bad_image(life: Life) -> None:
    shared = life.shared
    flaw = life.random.choice(
        ("wrong answer", "hang in test", "hang", "hang", "errors", "rejected")
    )
    life.note(flaw)
    image = life.sign_next_image(is_wrong=flaw == "wrong answer")
    version = life.newest
    shared.hanging_version = version if "hang" in flaw else 0
    shared.hangs_in_test = flaw == "hang in test"
    shared.failing_version = version if flaw == "errors" else 0
    shared.rejected_version = version if flaw == "rejected" else 0
    if flaw not in ("wrong answer", "hang in test"):
        life.allowed.add(version)
    deliver(life, image)
    life.former = NONE
    keeps_running = flaw == "hang" and life.running == NONE and not shared.knows_crashes
    if life.is_undisturbed and not keeps_running:
        # With no module beside it, it may answer and hang before the tick that ends its self-test.
        is_alone = shared.has_small_arena or life.running == NONE
        faults = {
            "hang": (life.crash_fault, *[Fault.FAILED_SELFTEST] * is_alone),
            "errors": (Fault.ERRORS,),
            "rejected": (Fault.REJECTED,),
        }
        life.require_fault(version, *faults.get(flaw, (Fault.FAILED_SELFTEST,)))
        require(
            life.device.hangs == MAX_RESETS * ("hang" in flaw), "a module is given up too early"
        )
    is_activated = flaw in ("errors", "rejected") or ("hang" in flaw and shared.knows_crashes)
    if life.device.power_cuts or (life.may_lose(SELF_TEST) and not life.is_undisturbed):
        life.floor = life.running
    elif is_activated and (life.is_undisturbed or flaw != "hang in test"):
        life.floor = life.floor_in_slots = version
    if life.takes_hanging_image_for_factorys:
        life.factory_version = version
    has_no_fallback = life.running == NONE or life.factory_version == version
    is_kept = has_no_fallback and life.device.find_image(image)
    if is_kept and flaw in ("wrong answer", "rejected"):
        require(life.has_lost_journal, "a dropped image stays in its slot")
        life.require_fault(version, Fault.REJECTED if flaw == "rejected" else Fault.FAILED_SELFTEST)
        overwrite_suspended_module(life)
    elif is_kept:
        mend_last_module(life, version)
    elif life.running == NONE and life.is_undisturbed:
        require(shared.fault not in (life.crash_fault, Fault.ERRORS), "the last module is erased")
    shared.hangs_in_test = shared.hanging_version = shared.failing_version = 0


def mend_last_module(life: Life, version: int) -> None:
    """The only module is kept, gets tries, and runs once the cause is gone or is replaced."""
    shared = life.shared
    is_stopped = bool(shared.knows_crashes or not shared.hanging_version)
    life.note("it is suspended" if is_stopped else "it keeps hanging")
    shared.operations_left = 0
    life.floor = max(life.floor, version)
    for _ in range(life.random.randrange(4)):
        if is_stopped:
            life.require_fault(version, Fault.CRASHED, Fault.ERRORS)
        life.random.choice((life.wait_an_hour, life.device.start))()
        life.settle()
        require(life.device.find_image(life.image_of(version)), "the last module is erased")
    if life.random.randrange(2):
        hangs = life.device.hangs
        life.device.install(life.sign_next_image())
        life.allowed.add(life.newest)
        life.settle()
        require(life.device.hangs <= hangs + (not is_stopped), "a suspended module runs")
        life.running = version
        life.expect_update(life.newest)
        return
    shared.hangs_in_test = shared.hanging_version = shared.failing_version = 0
    life.allowed.add(version)
    life.random.choice((life.wait_an_hour, life.device.start))()
    require(shared.version == version, "the last module gets no further try")
    life.settle()
    require(shared.fault == Fault.NONE, "a module that works is reported as faulty")
    life.expect_update(version)


def overwrite_suspended_module(life: Life) -> None:
    """Send two good images. The first goes to the other slot."""
    life.shared.operations_left = 0
    for _ in range(2):
        result = life.device.install(life.sign_next_image())
        require(result == Result.OK, "a valid image is refused")
        life.allowed.add(life.newest)
        life.settle()
        require(life.shared.version == life.newest, "a good update is lost")
        life.expect_update(life.newest)


def blame_module(life: Life, version: int) -> None:
    """Have the firmware reject a module or spoil its self-test, until the device is at rest."""
    shared = life.shared
    shared.fails_in_test = life.random.randrange(2)
    shared.failing_version = version if shared.fails_in_test else 0
    shared.rejected_version = 0 if shared.fails_in_test else version
    life.note(f"version {version} {'fails its test' if shared.fails_in_test else 'is rejected'}")
    life.device.start()
    life.settle()
    require(shared.version != version, "a rejected or older module has returned")
    life.require_fault(version, Fault.FAILED_SELFTEST if shared.fails_in_test else Fault.REJECTED)


def blame_last_module(life: Life) -> None:
    """A faulty firmware finds the module that has worked, and blames it. A mended one runs it."""
    if life.product.updatable or life.running == NONE or life.former:
        return
    shared = life.shared
    shared.operations_left = 0
    if not firmware_events.write_firmware(life):
        life.device.start()
        return
    for _ in range(life.random.randint(1, 3)):
        blame_module(life, life.running)
        require(life.device.find_image(life.image_of(life.running)), "the last module is erased")
    if shared.rejected_version:
        operations = shared.operations
        life.wait_an_hour()
        life.settle()
        require(not shared.version, "a rejected module runs before the next start")
        require(shared.operations == operations, "rest wears the flash")
    if life.random.randrange(2):  # its replacement fares no better
        require(
            life.device.install(life.sign_next_image()) == Result.OK, "a valid image is refused"
        )
        life.allowed.add(life.newest)
        shared.fails_in_test = shared.failing_version = 0
        shared.rejected_version = life.newest
        for _ in range(MAX_SETTLING_TURNS):  # but not so far that the former module runs
            if shared.fault_version == life.newest:
                break
            infer_and_tick(life)
        life.require_fault(life.newest, Fault.REJECTED)
        life.floor = life.floor_in_slots = life.newest
        blame_module(life, life.running)
    shared.fails_in_test = shared.failing_version = shared.rejected_version = 0
    life.device.start()
    life.settle()
    require(shared.version == life.running, "the last module gets no further try")


def flip_bit(life: Life, content: bytes, places: range) -> bytes:
    changed = bytearray(content)
    changed[life.random.choice(places)] ^= 1 << life.random.randrange(8)
    return bytes(changed)


def send_forbidden_images(life: Life) -> None:
    """Each is refused by its header, which must not cost the former module."""
    sign = life.product.sign_image
    key = life.keyring.trusted[-1]
    version = life.newest + 1
    untrusted_keys = set(range(KEY_COUNT)) - set(life.keyring.trusted)
    old_versions = {life.floor, life.random.randint(life.fallback, life.floor), life.former}
    too_much = life.chip.layout.slot_bytes
    refusals = {
        "a rejected or older version": [sign(old, key) for old in old_versions],
        "a key that is not trusted": [sign(version, other) for other in untrusted_keys],
        "a changed header": [flip_bit(life, sign(version, key), range(HEADER_BYTES))],
        "an image for another firmware": [life.product.sign_foreign_image(version, key)],
        "an image that needs too much RAM": [
            sign(version, key, arena_bytes=1 << 20),
            sign(version, key, stack_bytes=1 << 20),
        ],
        "an image that is too large": [life.product.sign_large_image(version, key, too_much)],
    }
    for name, images in refusals.items():
        for image in images:
            require(life.device.insist(Action.WRITE, image), f"{name} is accepted")
    require(life.device.insist(Action.ACTIVATE), "an image that was refused is activated")


def send_damaged_image(life: Life) -> None:
    """Send one whose content has changed on its way, or of which the end is missing."""
    image = life.sign_next_image()
    if life.random.randrange(2):
        image = flip_bit(life, image, range(WRITE_BYTES, len(image)))
    else:
        image = image[: life.random.randrange(WRITE_BYTES, len(image))]
    require(life.device.install(image), "a damaged image is activated")
    life.former = NONE


def send_image_with_other_tensors(life: Life) -> None:
    """Unless the server asks for a change, a module must have the running one's interface."""
    if life.product.updatable or life.running == NONE:
        return
    life.shared.operations_left = 0
    life.newest += 1
    image = life.product.sign_image(life.newest, life.keyring.trusted[-1], outputs=0)
    require(life.device.install(image) == Result.UNSUITABLE, "other tensors are accepted")
    life.require_fault(life.newest, Fault.OTHER_INTERFACE)
    life.former = NONE
    life.device.act(Action.TICK)


def abandon_download(life: Life) -> None:
    """A reset keeps what has come up to a checkpoint. The rest never comes."""
    life.shared.operations_left = 0
    if life.running != NONE and life.random.randrange(2):  # so that it overwrites a tombstone
        life.expect_update(activate_next_image(life))
        life.settle()
        roll_back(life)
    image = life.sign_next_image()
    sent = life.random.randrange(WRITE_BYTES, len(image) - 1)
    send_pieces(life, image[:sent])
    life.former = NONE
    require(life.shared.received == sent, "a piece is lost")
    require(send_pieces(life, image, sent + 1) == Result.OUT_OF_TURN, "a gap is accepted")
    life.device.start()
    checkpoint = max(life.chip.layout.erase_bytes, MIN_CHECKPOINT_BYTES)
    require(life.shared.received == sent - sent % checkpoint, "a download does not resume")
    firmware_events.replace_firmware(life)
    life.settle()
    send_forbidden_images(life)


def send_image_to_failing_flash(life: Life) -> None:
    """One erase or write fails. The device says so, or has the new module, also after a reset."""
    life.shared.operations_left = 0
    life.shared.operations_to_failure = life.random.randint(1, 20)
    life.shared.hides_failure = life.random.randrange(2)
    image = life.sign_next_image()
    life.allowed.add(life.newest)
    result = life.device.install(image)
    life.settle()
    life.shared.operations_to_failure = 0
    if life.shared.version != life.newest:
        life.require_fault(life.newest, Fault.FLASH_ERROR)
        require(result in (Result.OK, Result.NOT_WRITTEN), "a failed write is blamed on the image")
        require(life.device.install(image) == Result.OK, "a valid image is refused")
        life.settle()
    life.expect_update(life.newest)
    life.device.start()


def hold_module(life: Life) -> None:
    """A second thread is within a module during a rollback or two updates. Its slot must wait."""
    if life.running == life.fallback:
        return
    life.shared.operations_left = 0
    require(life.device.act(Action.HOLD) == life.running, "a second thread gets no module")
    if life.random.randrange(2):
        roll_back(life)
        life.device.act(Action.RELEASE)
        return
    life.device.install(life.sign_next_image())
    life.allowed.add(life.newest)
    life.settle()
    life.expect_update(life.newest)
    image = life.product.sign_image(life.newest + 1, life.keyring.trusted[-1])
    require(life.device.install(image) == Result.BUSY, "an image overwrites a module in use")
    life.device.act(Action.RELEASE)


def roll_back(life: Life) -> None:
    result = life.device.act(Action.RETURN)
    while result == POWER_CUT and life.shared.version == life.running and life.shared.is_settled:
        result = life.device.act(Action.RETURN)
    if (life.former or life.fallback) in (NONE, life.running):
        require(result == Result.OUT_OF_TURN, "a device returns to a module that is gone")
        return
    require(result in (Result.OK, POWER_CUT), "the former module is lost")
    life.expect_rollback()
    life.settle()


def damage_image(life: Life, version: int) -> None:
    image = life.image_of(version)
    address = life.device.find_image(image) + life.random.randrange(len(image))
    life.device.flash[address] ^= 1 << life.random.randrange(8)


def damage_former_module(life: Life) -> None:
    if life.former:
        damage_image(life, life.former)
        life.former = NONE
        life.device.start()
        life.settle()
        roll_back(life)


def damage_running_module(life: Life) -> None:
    """Flip a bit in its slot. The former module answers until the lost one has come again."""
    if life.running == life.fallback:
        return
    damage_image(life, life.running)
    life.allowed = {life.former or life.fallback}
    if life.shared.check_seconds:
        life.wait_an_hour()
    else:
        life.device.start()
    life.settle()
    require({life.shared.version} == life.allowed, "the former module does not take over")
    life.allowed.add(life.running)
    firmware_events.restore_lost_module(life)


def fail_sensor(life: Life) -> None:
    if life.running == NONE:
        return
    life.shared.operations_left = 0
    bad = life.random.choice((math.nan, math.inf, -math.inf))
    require(life.turn(bad) == 0, "one bad reading costs an answer")
    for _ in range(life.random.choice((0, 1, 50)) if life.shared.follows_resets else 0):
        require(life.turn(bad) == SENSOR_DEAD, "a dead sensor is not reported")


def jolt(life: Life) -> None:
    if life.running == NONE:
        return
    life.turn(PRESSURE + 50)
    require(life.shared.events == 1, "a real event is missed")
    life.shared.events = 0
