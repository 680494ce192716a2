"""Applies --clock, --flash-size and --ram-size to a profile.

With `--clock`, the wait states of an STM32 or SAM D21 follow the clock; other flash keeps them at a
lower clock, and gets more at a higher one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from tinymlaas.contract.compiler_names import EXTERNAL_FLASH, EXTERNAL_RAM
from tinymlaas.contract.device import DeviceProfile, MemoryKind, MemoryRegion, Timing
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import parse
from tinymlaas.contract.requests.options import OPTIONS
from tinymlaas.targets import families

if TYPE_CHECKING:
    from tinymlaas.contract.requests.options import Options


@dataclass(frozen=True)
class Overrides:
    """Replacements for a profile's clock (Hz), flash and RAM (bytes). None keeps its value."""

    clock: int | None = None
    flash: int | None = None
    ram: int | None = None

    @staticmethod
    def of(options: Options) -> Overrides:
        """Read the clock, flash and RAM overrides for the board from a compile job's options.

        Raises:
            UsageError: one is malformed.
        """
        return Overrides(
            *(
                None if options[name] is None else parse(OPTIONS[name].read, options[name], name)
                for name in ("clock", "flash_size", "ram_size")
            )
        )

    def given_fields(self) -> set[str]:
        """Return which of a board's ``clock``, ``flash`` and ``ram`` the user has overridden."""
        return {name for name, value in vars(self).items() if value is not None}

    def merge_over(self, other: Overrides) -> Overrides:
        """Merge two sets of clock and memory overrides; these take precedence over `other`."""
        return Overrides(
            self.clock or other.clock, self.flash or other.flash, self.ram or other.ram
        )


NONE = Overrides()


def apply(profile: DeviceProfile, overrides: Overrides) -> tuple[DeviceProfile, list[str]]:
    """Apply clock and memory `overrides` to a board profile; return it with any warnings.

    Raises:
        UsageError: the board has no memory map to change.
    """
    remarks: list[str] = []
    for kind, size in ((MemoryKind.FLASH, overrides.flash), (MemoryKind.RAM, overrides.ram)):
        if size is not None:
            profile = _resize_memory(profile, kind, size, remarks)
    if overrides.clock not in (None, profile.clock_hz):
        profile = _override_clock(profile, overrides.clock or 0, remarks)
    return profile, remarks


def _resize_memory(
    profile: DeviceProfile, kind: MemoryKind, size: int, remarks: list[str]
) -> DeviceProfile:
    """Replace the chip's regions of `kind` by one of `size` bytes; add warnings to `remarks`.

    The region that is kept is the first flash, where the core starts, or the largest RAM.
    """
    outside = (EXTERNAL_RAM, EXTERNAL_FLASH)
    regions = [
        region for region in profile.memory if region.kind is kind and region.name not in outside
    ]
    if not regions:
        raise UsageError(
            f"--{kind}-size: {profile.name} has no memory map whose size could be changed. To "
            f"limit the module's size, use --max-{kind}"
        )
    main_region = (
        regions[0] if kind is MemoryKind.FLASH else max(regions, key=lambda region: region.length)
    )
    if size > main_region.length and len(regions) > 1:
        remarks.append(
            f"--{kind}-size makes one region of {size:,} B, but the largest of {profile.name} has "
            f"{main_region.length:,} B, and a module's {kind} cannot span two"
        )
    memory: list[MemoryRegion] = [
        region.model_copy(update={"length": size}) if region is main_region else region
        for region in profile.memory
        if region is main_region or region not in regions
    ]
    return with_memory(profile, tuple(memory))


def with_memory(profile: DeviceProfile, memory: tuple[MemoryRegion, ...]) -> DeviceProfile:
    """Return `profile` with this `memory`, and without its fast RAM if that region is gone."""
    timing = profile.timing
    if timing is not None and timing.fast_ram not in (region.name for region in memory):
        timing = timing.model_copy(update={"fast_ram": ""})
    return profile.model_copy(update={"memory": memory, "timing": timing})


def _override_clock(profile: DeviceProfile, hertz: int, remarks: list[str]) -> DeviceProfile:
    """Return `profile` at a clock of `hertz`, with its wait states adjusted; add to `remarks`."""
    former_hertz = profile.clock_hz
    timing = profile.timing
    if former_hertz is not None and hertz > former_hertz:
        remarks.append(
            f"{hertz / 1e6:g} MHz is above the {former_hertz / 1e6:g} MHz of {profile.name}; "
            "check that your chip can run at it"
        )
    if former_hertz is not None and timing is not None:
        waits = _wait_states(profile, timing, former_hertz, hertz, remarks)
        # Power was measured at the other clock, and does not follow it in proportion.
        timing_changes = {"wait_states": waits, "milliwatts": None, "milliwatts_source": ""}
        if timing.wait_states:
            first = timing.first_word_wait_states * waits // timing.wait_states
            timing_changes["first_word_wait_states"] = first
        timing = timing.model_copy(update=timing_changes)
    return profile.model_copy(update={"clock_hz": hertz, "timing": timing})


def _wait_states(
    profile: DeviceProfile, timing: Timing, before: int, hertz: int, remarks: list[str]
) -> int:
    """Return the flash's wait states at `hertz`; those in `timing` are for the clock `before`.

    They follow the chip family's table if it has one. Otherwise they never fall.
    """
    part = families.find_supported(profile.mcu)
    if part is not None and part.family.wait_state_mhz:
        family = part.family
        return max(0, timing.wait_states + family.wait_states(hertz) - family.wait_states(before))
    if hertz > before:  # the flash's access time is fixed, so it takes more cycles
        return -(-timing.wait_states * hertz // before)
    if timing.wait_states:
        remarks.append(
            f"the flash keeps the {timing.wait_states} wait states that it has at {before / 1e6:g} "
            "MHz, so the time may be overestimated"
        )
    return timing.wait_states
