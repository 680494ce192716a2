"""Places the update agent's two slots and its journal in a board's flash.

A *slot* holds one downloaded image. The *journal* is two pages in which the agent records which
image runs. A *page* is the unit in which the flash is erased.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import accumulate

from tinymlaas.contract.device import DeviceProfile, MemoryKind
from tinymlaas.contract.errors import UsageError

_MAX_WRITE_BYTES = 512  # TINYMLAAS_WRITE_BYTES in agent_port.h
_MIN_JOURNAL_PAGE_BYTES = 1024  # smaller pages are joined, or few records would wear them out


@dataclass(frozen=True)
class Layout:
    """The flash addresses and sizes of the update agent's two module slots and its journal.

    The two slots are adjacent, and so are the journal's two pages. If the slots have been made
    smaller, they still begin `former_slot_bytes` apart.
    """

    slots: int
    slot_bytes: int
    erase_bytes: int
    journal: int
    page_bytes: int
    write_bytes: int
    former_slot_bytes: int = 0

    @property
    def has_partial_page(self) -> bool:
        """Whether the journal's second page is only the start of the last page before the slots."""
        second = self.journal + self.page_bytes
        return self.page_bytes < self.erase_bytes == self.slots - second


# The layout for a board whose flash is not known: slots of 128 KiB, and pages of 4 KiB.
EXAMPLE = Layout(0x0808_0000, 0x2_0000, 0x1000, 0x080C_0000, 0x1000, 8)
EXAMPLE_ORIGIN = 0x0800_0000
# Devices keep their slots where they were before these profiles left out the boot loader. The
# numbers are the bytes that it has at the end of the flash.
_LAID_OUT_OVER_BOOT_LOADER = {
    "nano33ble-sense": 0,
    "nano33ble": 0,  # the same board in a platformio.ini
    "nrf52840dongle": 0x2_0000,
    "nrf52840-mdk-usb-dongle": 0x2_0000,
    "nrf52840-dk-adafruit": 0x1_3000,
}


def layout_for_board(device: DeviceProfile, *, bin_safe: bool = False) -> Layout:
    """Return a layout whose slots are the upper half of the flash, or one page each.

    The journal lies below them or, where the first pages are smaller, in the last two equal ones.
    With `bin_safe` it always lies behind the firmware, whose .bin file then cannot cover it.

    Raises:
        UsageError: the flash cannot hold them, or is written in too large units.
    """
    region = next((memory for memory in device.memory if memory.kind is MemoryKind.FLASH), None)
    if device.flash is None or region is None:
        raise UsageError(
            f"the profile of {device.name} describes no flash. Add that to the profile, or name "
            "another board"
        )
    boot_loader_bytes = _LAID_OUT_OVER_BOOT_LOADER.get(device.name)
    # A region at address 0 is a user's own profile, which has all of the flash already.
    if boot_loader_bytes is not None and region.origin:
        flash_bytes = region.origin + region.length + boot_loader_bytes
        region = region.model_copy(update={"origin": 0, "length": flash_bytes})
    # The last page size repeats to the end of the flash. Offsets count from the region's origin.
    (*first_pages, page) = device.flash.pages
    write_bytes = device.flash.write_bytes
    if write_bytes > min(_MAX_WRITE_BYTES, *device.flash.pages):
        raise UsageError(
            f"{device.name} writes {write_bytes:,} bytes at once, but the agent at most "
            f"{_MAX_WRITE_BYTES} and at most a page. Choose another board, or correct write_bytes "
            "in its profile"
        )
    page_offsets = list(accumulate(first_pages, initial=0))
    end = region.length - (region.length - page_offsets[-1]) % page
    slot_bytes = max(region.length // 4 // page, 1) * page
    slots_offset = end - 2 * slot_bytes
    journal_page = max(page, _MIN_JOURNAL_PAGE_BYTES)
    journal_offset = slots_offset - 2 * journal_page
    lowest_journal = max(page_offsets[-1], page)
    # Move the journal into the last two adjacent small pages of equal size, if there are any.
    if not bin_safe:
        for index in range(1, len(first_pages) - 1):  # the first page has the firmware's vectors
            if first_pages[index] == first_pages[index + 1]:
                journal_offset = page_offsets[index]
                journal_page = first_pages[index]
                lowest_journal = 0
    elif len(first_pages) > 1 and slots_offset - page == page_offsets[-1]:
        # One large page is left. The journal has the page before it, and as much of that one.
        journal_offset = lowest_journal = page_offsets[-2]
        journal_page = first_pages[-1]
    if journal_offset < lowest_journal or slots_offset < page_offsets[-1]:
        raise UsageError(
            f"the flash of {device.name} has too few pages for updates, which need a firmware, "
            "two slots for modules and a journal of the updates. Choose a board with more flash"
        )
    layout = Layout(
        region.origin + slots_offset,
        slot_bytes,
        page,
        region.origin + journal_offset,
        journal_page,
        write_bytes,
    )
    if boot_loader_bytes and boot_loader_bytes < slot_bytes:
        return replace(
            layout, slot_bytes=slot_bytes - boot_loader_bytes, former_slot_bytes=slot_bytes
        )
    return layout


def find_firmware_room(layout: Layout, origin: int) -> list[range]:
    """Return the flash from `origin` on that is left below the slots: one range, or two.

    There are two if the journal lies in small pages near the start, as on an STM32F4.
    """
    before = range(origin, min(layout.journal, layout.slots))
    if layout.has_partial_page:
        return [before]
    behind = range(max(origin, layout.journal + 2 * layout.page_bytes), layout.slots)
    return [span for span in (before, behind) if span] or [before]
