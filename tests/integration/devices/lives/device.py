"""The agent's C with a compiled module, on the flash of any board (firmware/long_run.c)."""

from __future__ import annotations

import ctypes
import mmap
import subprocess
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import cache
from pathlib import Path

import numpy as np

from tinymlaas.devices.flash_layout import Layout, find_firmware_room, layout_for_board
from tinymlaas.targets import catalog

Action = IntEnum("Action", "START WRITE ACTIVATE TRUST RETURN REPORT TICK TURN", start=0)
Cause = IntEnum("Cause", "POWER_ON CRASH WAKE", start=0)
POWER_CUT = -3
HANG = -4

_LAYOUT = "slot_0 slot_1 slot_bytes erase_bytes journal page_bytes write_bytes"
_FIRMWARE = (
    "has_ecc has_small_arena knows_crashes follows_resets bridges trial_inferences "
    "is_other_firmware"
)
_WORLD = "seconds operations_left noise hanging_version rejected_version"
_OBSERVED = "broken_rules events runs answering_version version is_settled fault errors"


class Shared(ctypes.Structure):
    """What a test and the firmware tell each other.

    Attributes:
        torn: For each byte of `flash`, whether ECC makes it unreadable.
        follows_resets: The firmware reads `state_was_reset`; otherwise it starts its detector once.
        bridges: It uses `tinymlaas_feed_readings`.
        is_other_firmware: It can run none of the product's images.
        operations_left: The power is cut in the erase or write that brings this to 0.
        noise: The seed for the bits that such a cut leaves.
        broken_rules: Counts writes that are misaligned, on used flash, or outside the agent's.
        runs: Inferences in the last turn; only those of weights are counted.
    """

    _fields_ = (
        ("flash", ctypes.c_void_p),
        ("torn", ctypes.c_void_p),
        *(
            (name, ctypes.c_uint32)
            for name in f"{_LAYOUT} {_FIRMWARE} {_WORLD} {_OBSERVED}".split()
        ),
        ("scores", ctypes.c_float * 4),
    )


@dataclass(frozen=True)
class Chip:
    """A flash, with addresses that count from its start."""

    layout: Layout
    has_ecc: bool = False

    @property
    def firmware_room(self) -> list[range]:
        return find_firmware_room(self.layout, 0)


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
    sources += [*agent.glob("updatable/*.c"), Path(__file__).parents[1] / "firmware/long_run.c"]
    command = ["gcc", "-O1", "-shared", "-fPIC", "-DTINYMLAAS_WITHOUT_LWM2M", "-I.", "-Iupdatable"]
    subprocess.run([*command, *sources, "-lm", "-o", "device.so"], cwd=agent, check=True)
    return ctypes.CDLL(str(agent / "device.so"))


class Device:
    """An erased chip. A firmware serves one device at a time."""

    def __init__(self, firmware: ctypes.CDLL, chip: Chip, **settings: int) -> None:
        layout = chip.layout
        second_slot = layout.slots + (layout.former_slot_bytes or layout.slot_bytes)
        self._firmware = firmware
        self.power_cuts = 0
        access = mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC  # for images of code
        memory = mmap.mmap(-1, second_slot + layout.slot_bytes, mmap.MAP_PRIVATE, access)
        self.flash = np.frombuffer(memory, np.uint8)
        self.flash.fill(0xFF)
        self._torn = np.zeros(self.flash.size, np.uint8)
        self.shared = Shared.in_dll(firmware, "shared")
        ctypes.pointer(self.shared)[0] = Shared(
            flash=self.flash.ctypes.data,
            torn=self._torn.ctypes.data,
            slot_0=layout.slots,
            slot_1=second_slot,
            slot_bytes=layout.slot_bytes,
            erase_bytes=layout.erase_bytes,
            journal=layout.journal,
            page_bytes=layout.page_bytes,
            write_bytes=layout.write_bytes,
            has_ecc=chip.has_ecc,
            **settings,
        )

    def try_to_start(self, cause: Cause = Cause.POWER_ON) -> bool:
        """Start once; return False if the power is cut meanwhile."""
        is_cut = self._firmware.act(Action.START, None, cause) == POWER_CUT
        self.power_cuts += is_cut
        return not is_cut

    def start(self, cause: Cause = Cause.POWER_ON) -> None:
        if not self.try_to_start(cause):
            self.start()

    def act(self, action: Action, data: bytes = b"") -> int:
        """Return the call's result. After a power cut or a hang, the device starts again."""
        result = self._firmware.act(action, data, len(data))
        if result == POWER_CUT:
            self.power_cuts += 1
            self.start()
        elif result == HANG:
            self.start(Cause.CRASH)
        return result

    def install(self, image: bytes) -> int:
        """Send and activate an image, and again after a power cut."""
        result = self.act(Action.WRITE, image) or self.act(Action.ACTIVATE)
        return self.install(image) if result == POWER_CUT else result
