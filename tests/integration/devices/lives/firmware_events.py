"""What other people's firmware and programmers do to a device."""

from __future__ import annotations

import math

from tests.integration.devices.lives.device import Action, Cause, OtherFirmware
from tests.integration.devices.lives.life import LINKED, NONE, Fault, Life, Result, require
from tests.integration.devices.lives.product import Keyring
from tinymlaas.devices.tally import decode_counters

MAX_OPERATIONS_A_RECORD = 4  # a write that fails, an erase, the key list, and the record


def build_in_keys(life: Life, keyring: Keyring) -> None:
    keys = [life.product.keys[key].public_key for key in keyring.trusted]
    root = life.product.roots[keyring.root].public_key
    life.device.set_firmware_keys(keys, root, keyring.version)


def write_firmware(life: Life, *, may_cover_journal: bool = True) -> bool:
    """Write a firmware as one of many programmers does; return whether the journal is lost."""
    chip = life.chip
    ways = ["HEX file"]
    if may_cover_journal and life.may_lose_journal:
        ways += [".bin file", "padded file", "erase of all sectors below the slots"]
    way = life.random.choice(ways)
    filling = life.random.choice((b"\0", b"\xff", b"\xff"))
    life.note(f"{way}, with {filling.hex()} in any gap")
    if way == ".bin file":
        life.device.program(0, filling * chip.firmware_room[-1].stop)
    elif way == "padded file":
        life.device.program(0, filling * chip.slots[0])
    elif way != "HEX file":
        life.device.erase(0, chip.slots[0])
    for part in chip.firmware_room:
        life.device.flash[part.start : part.stop] = 0x5A
    is_lost = chip.has_gap if way == ".bin file" else way != "HEX file"
    if is_lost:
        life.expect_new_journal()
    return is_lost


def brown_out(life: Life) -> None:
    """Start on a weak supply, which fails whenever the first few flash operations load it."""
    planned_cut = life.shared.operations_left
    for _ in range(life.random.choice((0, 0, 1, 5, 12))):
        life.shared.operations_left = life.random.randint(1, 4)
        life.device.try_to_start()
    life.shared.operations_left = planned_cut
    life.device.start()


def crash_in_start_up(life: Life) -> None:
    """Have the firmware crash or lose its power again and again, before it calls any module."""
    cause = life.random.choice((Cause.CRASH, Cause.CRASH, Cause.POWER_ON))
    count = life.random.choice((1, 2, 3, life.random.randrange(4, 30)))
    work = life.random.choice(((), (Action.TICK,), (Action.REPORT, Action.TICK)))
    life.note(f"{count} starts by {cause.name}, each with {[action.name for action in work]}")
    for _ in range(count):
        life.device.start(cause)
        for action in work:
            life.device.act(action)
    life.device.start(cause)


def start_on_production_line(life: Life) -> None:
    """Switch on and off: often, and seldom long enough to infer."""
    brown_out(life)
    for _ in range(life.random.choice((0, 0, life.random.randrange(16)))):
        work = life.random.choice(("nothing", "nothing", "a report", "a dead sensor"))
        life.note(f"a start after {work}")
        if work == "a dead sensor":
            life.turn(math.nan)
        if work == "a report":
            life.device.act(Action.REPORT)
        if work != "nothing":
            life.device.act(Action.TICK)
        life.device.start()
    if life.random.randrange(2):
        crash_in_start_up(life)


def replace_firmware(life: Life) -> None:
    """Write a firmware with its predecessor's keys, or with today's. It may crash at first."""
    if life.random.randrange(2):
        life.note("with today's keys")
        build_in_keys(life, life.keyring)
    if write_firmware(life):
        start_on_production_line(life)
    else:
        life.random.choice((brown_out, crash_in_start_up))(life)


def revert_other_firmware(life: Life) -> None:
    """Run a firmware that has no use for the images, and then the product's again."""
    write_firmware(life)
    faults = {
        OtherFirmware.OTHER_MODULE: (Fault.OTHER_CODE, Fault.OTHER_INTERFACE),
        OtherFirmware.SMALL_STACK: (Fault.TOO_MUCH_STACK,),
    }
    life.shared.other_firmware = life.random.choice(list(faults))
    life.device.start()
    life.device.act(Action.REPORT)
    life.device.act(Action.TICK)
    require(life.shared.version == life.fallback, "a firmware runs an image for another")
    if life.running != life.fallback:
        life.require_fault(life.running, *faults[life.shared.other_firmware])
    life.shared.other_firmware = 0
    replace_firmware(life)
    life.settle()
    require(life.shared.version == life.running, "another firmware has cost the module")


def revert_other_weights(life: Life) -> None:
    """A firmware's new linked weights replace the stored ones, until it is reverted."""
    if not life.product.updatable or life.running == LINKED:
        return
    life.shared.other_firmware = OtherFirmware.OTHER_WEIGHTS
    life.allowed = {LINKED}
    for _ in range(2):
        life.device.start()
        life.settle()
        # Weights whose download the journal still has open are superseded too.
        is_open = life.running < life.shared.fault_version <= life.newest
        life.require_fault(life.shared.fault_version if is_open else life.running, Fault.SUPERSEDED)
    life.shared.other_firmware = 0
    life.allowed = {life.running}
    life.device.start()


def crash_after_each_answer(life: Life) -> None:
    """Have a new firmware crash right after it has called the module, and then mend it.

    The agent may hold that against a module on trial, but must not erase the last one.
    """
    if life.running == life.fallback:
        return
    write_firmware(life)
    life.device.start()
    for _ in range(life.random.randrange(1, 20)):
        life.device.act(Action.HOLD)
        life.device.start(Cause.CRASH)
    life.settle()
    require(life.shared.version, "the firmware's crashes have cost the last module")


def erase_slots(life: Life) -> None:
    """Erase the sectors of the slots, and leave the journal."""
    if life.running == life.fallback:
        return
    life.device.erase(life.chip.slots[0], life.device.flash.size)
    life.may_lose_journal = life.keyring.version == 0
    life.allowed.add(life.fallback)
    life.device.start()
    life.settle()
    require(life.shared.version == life.fallback, "an erased module runs")
    life.former = NONE
    life.floor_in_slots = life.running
    restore_lost_module(life)


def restore_lost_module(life: Life) -> None:
    """Send the version that should be running again, which the device must ask for."""
    life.shared.operations_left = 0
    life.require_fault(life.running, Fault.DAMAGED)
    life.key_of[life.running] = life.keyring.trusted[-1]
    result = life.device.install(life.image_of(life.running))
    require(result == Result.OK, "a module that was lost is refused")


def erase_chip(life: Life) -> None:
    """Make the device new, with today's keys, and perhaps with an image from the factory."""
    life.device.erase(0, life.device.flash.size)
    life.running = life.floor = life.floor_in_slots = life.fallback
    life.former = NONE
    life.allowed = {life.fallback}
    life.may_lose_journal = True
    life.expect_new_journal()
    build_in_keys(life, life.keyring)
    write_firmware(life)
    if life.random.randrange(3):
        write_factory_image(life, life.sign_next_image())
        life.expect_update(life.newest)
    start_on_production_line(life)


def write_factory_image(life: Life, image: bytes) -> None:
    """Write slot 0, with a file that may be padded to the end of the flash."""
    start = life.chip.slots[0]
    padded_bytes = life.random.choice((0, life.device.flash.size - start))
    life.note(f"from the factory, padded to {padded_bytes} bytes")
    life.device.program(start, image.ljust(padded_bytes, b"\xff"))
    life.allowed.add(life.newest)
    life.factory_version = life.newest


def start_often(life: Life) -> None:
    """Start until both pages of the journal have been erased, or 2,500 times."""
    for _ in range(min(life.chip.layout.page_bytes // 16 + 300, 2500)):
        life.device.start()
        life.device.act(Action.REPORT)


def sleep(life: Life) -> None:
    """Sleep by a reset. With `woke`, that loses no count and wears no flash."""
    life.shared.operations_left = 0
    life.device.act(Action.TICK)
    counters = life.device.report().state.counters
    operations = life.shared.operations
    life.sleep()
    if life.shared.knows_wakes:
        require(life.device.report().state.counters == counters, "a wake loses the counters")
        require(life.shared.operations == operations, "a wake writes flash")


def wake_badly(life: Life) -> None:
    """A wake is an ordinary reset if a module was running, or if the retained RAM is damaged."""
    life.shared.operations_left = 0
    if life.running == NONE:
        return
    resets = decode_counters(life.device.report().state.counters, {}).resets
    if life.random.randrange(2):
        life.device.act(Action.HOLD)
        life.device.start(Cause.WAKE)
    else:
        life.device.start(Cause.WAKE_WITH_DAMAGED_RAM)
    counters = decode_counters(life.device.report().state.counters, {})
    require(counters.resets == min(resets + 1, 255), "a reset is taken for a wake")


def rest(life: Life) -> None:
    """A device that only infers writes at most the record that ends a comparison."""
    life.shared.operations_left = 0
    operations = life.shared.operations
    for _ in range(3):
        life.wait_an_hour()
        life.settle()
    require(life.shared.operations - operations <= MAX_OPERATIONS_A_RECORD, "rest wears the flash")


def count_resets(life: Life) -> None:
    """After its trial a module stays, whatever crashes, and the device reports the numbers."""
    if life.running == life.fallback:
        return
    life.shared.operations_left = 0
    before = decode_counters(life.device.report().state.counters, {})
    for _ in range(crashes := life.random.randint(1, 8)):
        life.device.start(Cause.CRASH)
        require(life.turn() == 0, "a confirmed module is paused")
    after = decode_counters(life.device.report().state.counters, {})
    require(after.resets == min(before.resets + crashes, 255), "resets are counted wrongly")
    expected_crashes = before.crashes + crashes if life.shared.knows_crashes else 0
    require(after.crashes == min(expected_crashes, 255), "crashes are counted wrongly")
    inferences = before.inferences + crashes if life.shared.retains else 1
    require(after.inferences == inferences, "inferences are counted wrongly")


def live_with_neighbour(life: Life) -> None:
    """Put somebody else's bytes where the port says that the journal is."""
    layout = life.chip.layout
    build_in_keys(life, life.keyring)
    write_firmware(life)
    size = life.random.choice((64, 256, layout.page_bytes // 2))
    offset = life.random.choice((0, life.random.randrange(layout.page_bytes - size - 512 + 1)))
    page = layout.journal + life.random.randrange(2) * layout.page_bytes
    life.note(f"{size} foreign bytes at {page + offset:#x}")
    life.device.erase(page, page + layout.page_bytes)
    life.device.program(page + offset, life.random.randbytes(size))
    before = life.device.flash.copy()
    for _ in range(life.random.randrange(1, 20)):
        life.device.start(life.random.choice(list(Cause)))
        life.device.act(Action.REPORT)
    life.allowed.add(2)  # if it runs, the fault is the write that is checked below
    life.device.install(life.product.sign_image(2))
    life.device.act(Action.TRUST, life.product.sign_key_list(Keyring(1, (1,)), LINKED))
    life.settle()
    require((life.device.flash == before).all(), "flash that is not the agent's was changed")
    require(life.shared.fault == Fault.OVERLAP, "an overlap is not reported")
