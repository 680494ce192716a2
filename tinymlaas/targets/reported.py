"""Builds a device profile from what a device reports about itself, and the reverse."""

from __future__ import annotations

import functools
from collections.abc import Mapping

from tinymlaas.contract.device import DeviceProfile, FloatAbi, Fpu, MemoryKind
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.targets import catalog

# A device reports only its slot (the flash for a module) and its arena (the RAM). A profile is of
# a whole firmware, so this much is added for start-up code and stack. The finished image is checked
# against the device's exact sizes.
_FIRMWARE_BYTES = 16 << 10
_UNLIMITED = (1 << 31) - 1


def facts_from_profile(board: str) -> Mapping[str, object]:
    """Return the core and memory facts that a device of type `board` would report.

    They assume that a module may use all of the board's memory. The result is empty for an unknown
    board.
    """
    return _facts_by_board().get(board, {})


@functools.cache
def _facts_by_board() -> dict[str, Mapping[str, object]]:
    def largest(board: DeviceProfile, kind: MemoryKind) -> int:
        return max(
            (region.length for region in board.memory if region.kind is kind), default=_UNLIMITED
        )

    return {
        board.name: {
            **board.model_dump(include={"fpu", "mve", "dsp", "float_abi"}),
            "core": board.core.value,
            "arena_bytes": largest(board, MemoryKind.RAM),
            "slot_bytes": largest(board, MemoryKind.FLASH),
        }
        for board in catalog.all_boards()
    }


def profile_of(facts: DeviceFacts) -> DeviceProfile:
    """Return a board profile for a device, from the facts that the device reports.

    This is the profile of the device's board if its core and extensions match. Otherwise one is
    generated, with the addresses and the clock of the most similar board.

    Raises:
        Rejection: no board has such a core.
    """
    boards = [profile for profile in catalog.all_boards() if profile.core.value == facts.core]
    # An image that is installed over the air cannot call an accelerator's driver.
    boards = [profile for profile in boards if not profile.accelerator]
    if not boards:
        raise Rejection(
            f"the device {facts.name} reports the core {facts.core!a}, which no board has. "
            "Correct the core in its firmware's port.c, or choose other devices with --to"
        )

    def likeness(board: DeviceProfile) -> tuple[bool, bool]:
        same = (board.fpu, board.mve, board.dsp) == (facts.fpu, facts.mve, facts.dsp)
        return same, board.name == facts.board

    nearest = max(boards, key=likeness)
    if all(likeness(nearest)):
        return nearest
    sizes = {MemoryKind.FLASH: facts.slot_bytes, MemoryKind.RAM: facts.arena_bytes}
    first = {region.kind: region for region in reversed(nearest.memory)}
    memory = tuple(
        first[kind].model_copy(update={"length": max(size, 0) + _FIRMWARE_BYTES})
        for kind, size in sizes.items()
        if kind in first
    )
    return nearest.model_copy(
        update={
            "name": facts.core,
            "title": f"Devices with the core {facts.core}",
            "fpu": facts.fpu,
            "mve": facts.mve,
            "dsp": facts.dsp,
            "float_abi": FloatAbi.SOFT if facts.fpu is Fpu.NONE else FloatAbi.HARD,
            "memory": memory,
            "peripherals": (),
        }
    )
