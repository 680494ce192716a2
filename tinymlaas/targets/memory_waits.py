"""Compares the waits in a board's profile with what is known of its chip's memories.

A chip whose flash is serial always waits for it, so a profile without `[timing]` gets its family's.
Where a memory's waits are still missing, a time can be many times too low, and has no error band.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import EXTERNAL_FLASH, EXTERNAL_RAM
from tinymlaas.contract.device import DeviceProfile, MemoryKind, Timing
from tinymlaas.contract.module.timing import Work
from tinymlaas.targets import families

MAX_HZ_WITHOUT_WAITS = 24_000_000
"""Up to this clock, most flash within a chip needs no wait states."""
_EXTERNAL_ORIGIN = 0x6000_0000  # from here on, a Cortex-M maps memories outside the chip
# The timing that earlier versions gave the chips of these product lines. Any other values in a
# profile are the user's.
_FORMER_TIMINGS: dict[str, dict[str, float]] = {
    "2040": {"wait_states": 56, "line_bytes": 8, "correction": 1.0},
    "32c5": {"wait_states": 304, "first_word_wait_states": 80},
}


def with_serial_flash_timing(profile: DeviceProfile) -> DeviceProfile:
    """Return `profile` with its family's timing, if it has none and the chip's flash is serial."""
    if profile.timing is not None or profile.clock_hz is None:
        return profile
    part = families.find_supported(profile.mcu)
    # Another core of the chip, such as a low-power one, reaches its memory in another way.
    if part is None or not part.family.external_flash or part.family.core is not profile.core:
        return profile
    return profile.model_copy(update={"timing": part.family.timing_at(profile.clock_hz)})


def replace_former_timing(board: DeviceProfile) -> DeviceProfile:
    """Correct a profile that an earlier version has derived, as from a part number."""
    part = families.find_supported(board.mcu)
    former = _FORMER_TIMINGS.get(part.line) if part else None
    timing = board.timing
    if not (part and former and timing and timing == timing.model_copy(update=former)):
        return with_serial_flash_timing(board)
    current = part.family.timing_at(board.clock_hz or 0) or timing
    corrected = timing.model_copy(update={name: getattr(current, name) for name in former})
    return board.model_copy(update={"timing": corrected})


def leaves_out_memory(work: Work, board: DeviceProfile) -> bool:
    """Return whether the time of `work` on `board` lacks the waits of a memory that it reads."""
    return _leaves_out_flash(board) or _leaves_out_external_ram(work, board)


def _leaves_out_flash(board: DeviceProfile) -> bool:
    timing = board.timing or Timing()
    clock_hz = board.clock_hz or 0
    part = families.find_supported(board.mcu)
    if _has_external_flash(board, part):
        # Such a flash takes a cycle or more for each byte. Fewer waits are those of the chip's own.
        return timing.wait_states < timing.line_bytes
    if timing.wait_states:
        return False
    if part and (family_timing := part.family.timing_at(clock_hz)):
        return family_timing.wait_states > 0
    return board.timing is None and clock_hz > MAX_HZ_WITHOUT_WAITS


def _has_external_flash(board: DeviceProfile, part: families.Part | None) -> bool:
    """Return whether a flash of `board` is outside its chip, by its name, address or size."""
    regions = [region for region in board.memory if region.kind is MemoryKind.FLASH]
    if any(region.name == EXTERNAL_FLASH for region in regions):
        return True
    if part is None:
        return False
    chip_bytes = families.find_largest(part).flash_kib << 10
    return bool(part.family.external_flash) or any(
        region.origin >= _EXTERNAL_ORIGIN or region.length > chip_bytes for region in regions
    )


def _leaves_out_external_ram(work: Work, board: DeviceProfile) -> bool:
    """Return whether the arena, which may hold weights, is in an external RAM that is not timed."""
    regions = [region for region in board.memory if region.kind is MemoryKind.RAM]
    largest = max(regions, key=lambda region: region.length, default=None)
    if largest is None or largest.name != EXTERNAL_RAM:
        return False
    # The arena's reads are traced only in a module with two memories.
    return work.arena_lines is None or not (board.timing and board.timing.ram_wait_states)
