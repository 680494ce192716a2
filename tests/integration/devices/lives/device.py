"""The agent's C with a compiled module, on the flash of any board (firmware/long_run.c)."""

from __future__ import annotations

import ctypes
import mmap
import subprocess
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import cache
from pathlib import Path

import numpy as np

from tinymlaas.contract.fleets.device_report import DeviceReport, decode_report
from tinymlaas.devices.flash_layout import Layout, find_firmware_room, layout_for_board
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.targets import catalog

Action = IntEnum(
    "Action", "START WRITE ACTIVATE TRUST RETURN REPORT TICK TURN HOLD RELEASE", start=0
)
Cause = IntEnum("Cause", "POWER_ON CRASH WAKE WAKE_WITH_DAMAGED_RAM", start=0)
OtherFirmware = IntEnum("OtherFirmware", "OTHER_MODULE OTHER_WEIGHTS SMALL_STACK")
Cell = IntEnum("Cell", "WRITABLE TORN PADDED WRITTEN", start=0)
Rule = IntEnum(
    "Rule", "OWN_FLASH_ONLY ERASED_FLASH_ONLY HELD_MODULE_STAYS SHORT_LOCKS FED_WATCHDOG"
)
NO_MODULE = -2
POWER_CUT = -3
HANG = -4
SELF_TEST = -1  # in the place of a version
FIRMWARE = Path(__file__).parents[1] / "firmware"

_LAYOUT = "slot_0 slot_1 slot_bytes erase_bytes journal page_bytes write_bytes has_ecc"
_PORT = (
    "has_small_arena knows_crashes knows_wakes retains follows_resets bridges trial_inferences "
    "check_seconds has_no_clock other_firmware key_count keys_version"
)
_WORLD = "tears_padding seconds operations_left operations_to_failure hides_failure noise offset"
_MODULES = (
    "hanging_version hangs_in_test failing_version fails_in_test rejected_version confirmed_version"
)
_OBSERVED = "broken_rule operations events runs answering_version"
_STATUS = "version is_settled is_testing fault fault_version received received_version errors"


class Shared(ctypes.Structure):
    """What a test and the firmware tell each other.

    Attributes:
        cells: A `Cell` for each byte of `flash`. Only ECC makes any but writable ones.
        tears_padding: A write on padding succeeds and cannot be read; otherwise it is refused.
        knows_crashes: The port has `crashed`.
        knows_wakes: It has `woke` and `retained_state`.
        retains: It has the other retained fields.
        follows_resets: The firmware reads `state_was_reset`; otherwise it starts its detector once.
        bridges: It uses `tinymlaas_feed_readings`.
        other_firmware: 0, or the `OtherFirmware` reason why it runs none of the product's images.
        key_count: How many `keys` it trusts; with 0, those of ``keys.h``.
        operations_left: The power is cut in the erase or write that brings this to 0.
        operations_to_failure: The erase or write that brings this to 0 is not done.
        hides_failure: Such a write claims success.
        noise: The seed for the bits that a cut leaves.
        offset: Where in its image the next piece belongs.
        hanging_version: This module hangs when it runs; with `hangs_in_test`, in its test too.
        failing_version: This one returns errors; with `fails_in_test`, it fails its test too.
        rejected_version: The firmware rejects this one.
        confirmed_version: It confirms this one.
        broken_rule: A `Rule` that the agent has broken, or 0.
        operations: Counts erases and writes.
        runs: Inferences in the last turn, also those of a self-test.
    """

    _fields_ = (
        ("flash", ctypes.c_void_p),
        ("cells", ctypes.c_void_p),
        *(
            (name, ctypes.c_uint32)
            for name in f"{_LAYOUT} {_PORT} {_WORLD} {_MODULES} {_OBSERVED} {_STATUS}".split()
        ),
        ("scores", ctypes.c_float * 4),
        ("keys", ctypes.c_uint8 * 256),
        ("root", ctypes.c_uint8 * 64),
        ("report", ctypes.c_uint8 * 1024),
    )


@dataclass(frozen=True)
class Chip:
    """A flash, with addresses that count from its start."""

    layout: Layout
    has_ecc: bool = False

    @property
    def firmware_room(self) -> list[range]:
        return find_firmware_room(self.layout, 0)

    @property
    def has_gap(self) -> bool:
        """Whether the journal lies within the firmware, so that every .bin file covers it."""
        return len(self.firmware_room) > 1

    @property
    def slots(self) -> tuple[int, int]:
        layout = self.layout
        return layout.slots, layout.slots + (layout.former_slot_bytes or layout.slot_bytes)


@cache
def list_chips() -> dict[str, Chip]:
    """Return each distinct flash layout, by the first board that has it."""
    names: dict[Chip, str] = {}
    for board in map(catalog.get, catalog.builtin_board_names()):
        for bin_safe in (False, True) if board.flash else ():
            layout = layout_for_board(board, bin_safe=bin_safe)
            origin = board.memory[0].origin
            layout = replace(layout, slots=layout.slots - origin, journal=layout.journal - origin)
            names.setdefault(Chip(layout, board.flash.ecc), board.name + " --bin-safe" * bin_safe)
    return {name: chip for chip, name in names.items()}


def build_firmware(agent: Path) -> ctypes.CDLL:
    """Compile the folder that ``tinymlaas agent`` has written, and that has the module's header."""
    sources = [f"{name}.c" for name in ("module", "slots", "updater", "p256", "sha256")]
    sources += [*agent.glob("updatable/*.c"), FIRMWARE / "long_run.c"]
    command = ["gcc", "-O1", "-shared", "-fPIC", "-DTINYMLAAS_WITHOUT_LWM2M", "-I.", "-Iupdatable"]
    command.append("-DTINYMLAAS_FEED_WATCHDOG=feed_watchdog")
    run = "weights_run" if (agent / "updatable").exists() else "module_run"
    command += [f"-Wl,--wrap=tinymlaas_{name}" for name in (run, "selftest_step")]
    subprocess.run([*command, *sources, "-lm", "-o", "device.so"], cwd=agent, check=True)
    return ctypes.CDLL(str(agent / "device.so"))


class SuspiciousResets:
    """Counts what docs/reference/agent-port.md calls suspicious, from what the firmware does.

    The counts are upper bounds, since a start that the power cuts may or may not be recorded.
    """

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._counts = Counter[int]()
        self._peaks = Counter[int]()
        self._cut_starts = 0
        self._ticks_since_answer: int | None = None

    def count(self, version: int) -> int:
        """Return the highest count that the trial of `version`, or any SELF_TEST, has reached."""
        return self._peaks[version] + self._cut_starts

    def list_subjects(self) -> set[int]:
        """Return what the device is testing or trying now."""
        if self._shared.is_testing:
            return {SELF_TEST}
        return set() if self._shared.is_settled else {self._shared.version}

    def note_start(self, cause: Cause, former_subjects: set[int], *, is_cut: bool) -> None:
        shared = self._shared
        if cause == Cause.WAKE and shared.knows_wakes and not is_cut:
            return
        is_suspicious = cause == Cause.CRASH if shared.knows_crashes else not self._is_recorded
        self._ticks_since_answer = None
        if is_cut:
            self._cut_starts += is_suspicious or not shared.knows_crashes
            return
        subjects = former_subjects | self.list_subjects()
        if is_suspicious or (SELF_TEST in subjects and not shared.knows_crashes):
            self._counts.update(subjects)
        self._peaks |= self._counts

    def note_answer(self) -> None:
        is_on_trial = self.list_subjects() == {self._shared.answering_version}
        if is_on_trial and self._ticks_since_answer is None:
            self._ticks_since_answer = 0

    def note_tick(self, former_subjects: set[int]) -> None:
        if former_subjects != self.list_subjects():
            self._ticks_since_answer = None
        elif self._ticks_since_answer is not None:
            self._ticks_since_answer += 1
        if self._is_recorded and not self._shared.knows_crashes:
            self._counts[self._shared.version] = 0

    @property
    def _is_recorded(self) -> bool:
        """Whether a tick has followed an answer. One may be spent on the periodic check."""
        return (self._ticks_since_answer or 0) > bool(self._shared.check_seconds)


class Device:
    """An erased chip. A firmware serves one device at a time.

    Attributes:
        power_cuts: How often the power has failed during an erase or write.
        hangs: How often a module has hung, and the watchdog has started the device again.
        starts: Counts all starts, also those and the ones that were cut.
    """

    def __init__(self, firmware: ctypes.CDLL, chip: Chip, **settings: int) -> None:
        layout = chip.layout
        self.chip = chip
        self.power_cuts = 0
        self.hangs = 0
        self.starts = 0
        access = mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC  # for images of code
        memory = mmap.mmap(-1, chip.slots[1] + layout.slot_bytes, mmap.MAP_PRIVATE, access)
        self.flash = np.frombuffer(memory, np.uint8)
        self.flash.fill(0xFF)
        self._cells = np.zeros(self.flash.size, np.uint8)
        self.shared = Shared(
            flash=self.flash.ctypes.data,
            cells=self._cells.ctypes.data,
            slot_0=chip.slots[0],
            slot_1=chip.slots[1],
            slot_bytes=layout.slot_bytes,
            erase_bytes=layout.erase_bytes,
            journal=layout.journal,
            page_bytes=layout.page_bytes,
            write_bytes=layout.write_bytes,
            has_ecc=chip.has_ecc,
            **settings,
        )
        self.resets = SuspiciousResets(self.shared)
        self.load_firmware(firmware)

    def load_firmware(self, firmware: ctypes.CDLL) -> None:
        """Choose the code that runs from the next start on."""
        self.firmware = firmware
        firmware.attach(ctypes.byref(self.shared))

    def set_firmware_keys(self, keys: Sequence[PublicKey], root: PublicKey, version: int) -> None:
        points = b"".join(key.point for key in keys)
        self.shared.keys[: len(points)] = points
        self.shared.root[:] = root.point
        self.shared.key_count = len(keys)
        self.shared.keys_version = version

    def erase(self, start: int, stop: int) -> None:
        """Erase as a programmer does."""
        self.flash[start:stop] = 0xFF
        self._cells[start:stop] = Cell.WRITABLE

    def program(self, start: int, content: bytes) -> None:
        """Erase and write as a programmer does: every byte, whatever its value."""
        stop = start + len(content)
        self.flash[start:stop] = np.frombuffer(content, np.uint8)
        self._cells[start:stop] = Cell.PADDED if self.chip.has_ecc else Cell.WRITABLE

    def find_image(self, image: bytes) -> int | None:
        """Return the address of the slot that holds all of `image`."""
        slots = self.chip.slots
        return next((s for s in slots if self.flash[s : s + len(image)].tobytes() == image), None)

    def try_to_start(self, cause: Cause = Cause.POWER_ON) -> bool:
        """Start once; return False if the power is cut meanwhile."""
        self.starts += 1
        subjects = self.resets.list_subjects()
        is_cut = self.firmware.act(Action.START, None, cause) == POWER_CUT
        self.resets.note_start(cause, subjects, is_cut=is_cut)
        self.power_cuts += is_cut
        return not is_cut

    def start(self, cause: Cause = Cause.POWER_ON) -> None:
        if not self.try_to_start(cause):
            self.start()

    def act(self, action: Action, data: bytes = b"") -> int:
        """Return the call's result. After a power cut or a hang, the device starts again."""
        subjects = self.resets.list_subjects()
        result = self.firmware.act(action, data, len(data))
        if result == POWER_CUT:
            self.power_cuts += 1
            self.start()
        elif result == HANG:
            self.hangs += 1
            self.start(Cause.CRASH)
        elif action == Action.TICK:
            self.resets.note_tick(subjects)
        elif action == Action.TURN and result == 0:
            self.resets.note_answer()
        return result

    def insist(self, action: Action, data: bytes = b"") -> int:
        """Act, and again after a power cut."""
        result = self.act(action, data)
        return self.insist(action, data) if result == POWER_CUT else result

    def install(self, image: bytes) -> int:
        """Send and activate an image, and again after a power cut."""
        result = self.act(Action.WRITE, image) or self.act(Action.ACTIVATE)
        return self.install(image) if result == POWER_CUT else result

    def report(self) -> DeviceReport:
        length = self.insist(Action.REPORT)
        return decode_report(bytes(self.shared.report)[:length])
