"""Chooses the flash sectors that a run may borrow.

Erased is not the same as unused. Firmware may have a *store* in flash, for settings or files. A
wear-levelled store keeps erased sectors in reserve, and one that finds foreign bytes there may
discard its data.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from tinymlaas.module.verify.probe.errors import WrongBoard
from tinymlaas.module.verify.probe.firmware_layout import FirmwareLayout
from tinymlaas.targets.address_ranges import overlap, subtract

_TOP_SHARE = 4  # most stores, and many boot loaders and radio stacks, lie in the top quarter
# A sixteenth of the flash is left alone beside any data, as a store's spare sectors adjoin it.
_MARGIN_SHARE = 16


@dataclass(frozen=True)
class FreeFlash:
    """What is known to be free: the `user_range`, or what `firmware` leaves."""

    user_range: range | None = None
    firmware: FirmwareLayout | None = None

    def describe(self) -> str:
        """Say where an image will go, and what is assumed."""
        if self.user_range is not None:
            return (
                f"erased sectors between {self.user_range.start:#x} and {self.user_range.stop:#x}"
            )
        if self.firmware is not None:
            return (
                f"the erased sectors just behind the sections of {self.firmware.name}, assuming "
                "that the firmware stores nothing there"
            )
        return (
            "erased sectors far from all data and below the flash's top quarter, assuming that the "
            "firmware stores nothing there (--firmware or --flash-range say what is free)"
        )

    def choose_sectors(
        self, sectors: Sequence[range], erased: Collection[range], size: int
    ) -> list[range]:
        """Return adjacent `erased` ones of the flash's `sectors` that hold `size` bytes.

        Raises:
            WrongBoard: there are none that may be borrowed.
        """
        flash = range(sectors[0].start, sectors[-1].stop)
        used = [sector for sector in sectors if sector not in erased]
        if self.user_range is not None:
            spans = [self.user_range]
        elif self.firmware is not None:
            spans = _spans_behind_firmware(self.firmware, sectors, erased)
        else:
            margin = len(flash) // _MARGIN_SHARE
            near_data = (range(sector.start - margin, sector.stop + margin) for sector in used)
            spans = subtract([_below_top(flash)], near_data)
        runs = [run for span in spans for run in _erased_runs_within(span, sectors, erased)]
        if self.user_range is None and self.firmware is not None:
            # What follows other data may be that data's reserve.
            first = next((sector for sector in sectors if sector.start >= spans[0].start), None)
            runs = [run for run in runs if run[0] == first]
        run = max(runs, key=_bytes_of, default=[])
        if _bytes_of(run) < size:
            raise WrongBoard(
                f"the image needs {size:,} bytes of flash in one piece, but only "
                f"{_bytes_of(run):,} are erased and safe to borrow. Name unused sectors with "
                "--flash-range, or leave --flash out to run from RAM"
            )
        if (
            self.user_range is None and self.firmware is None
        ):  # the middle is farthest from any store
            centred_start = run[0].start + (_bytes_of(run) - size) // 2
            run = [sector for sector in run if sector.stop > centred_start]
        return [sector for sector in run if sector.start < run[0].start + size]


def _spans_behind_firmware(
    firmware: FirmwareLayout, sectors: Sequence[range], erased: Collection[range]
) -> list[range]:
    """Return the flash that the firmware would grow into, up to where a store may begin."""
    flash = range(sectors[0].start, sectors[-1].stop)
    flash_sections = [section for section in firmware.taken if overlap(section, flash)]
    if not flash_sections or any(flash_sections[0].start in sector for sector in erased):
        raise WrongBoard(
            f"{firmware.name} does not match the firmware in this board's flash: give --firmware "
            "the file of the build that was loaded"
        )
    # Sections near the top are a store or a signature, and not the program's end.
    program = [
        section for section in flash_sections if section.start in _below_top(flash)
    ] or flash_sections
    end = max(section.stop for section in program)
    gap = next((span for span in firmware.find_gaps([flash]) if span.start == end), range(0))
    if gap.stop == flash.stop:  # Zephyr gives the linker all flash, also its storage partition
        return [overlap(gap, _below_top(flash))]
    return [range(gap.start, gap.stop - 1)]  # a boot loader keeps a trailer in the last sector


def _below_top(flash: range) -> range:
    return range(flash.start, flash.stop - len(flash) // _TOP_SHARE)


def _erased_runs_within(
    span: range, sectors: Sequence[range], erased: Collection[range]
) -> list[list[range]]:
    """Return each run of adjacent erased sectors that lie wholly in `span`."""
    runs: list[list[range]] = []
    for sector in sectors:
        if sector in erased and overlap(sector, span) == sector:
            if not runs or runs[-1][-1].stop != sector.start:
                runs.append([])
            runs[-1].append(sector)
    return runs


def _bytes_of(run: Sequence[range]) -> int:
    return sum(map(len, run))
