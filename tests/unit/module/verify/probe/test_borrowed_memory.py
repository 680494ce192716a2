"""A run through a probe keeps away from the memory of stores, boot loaders and other cores."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

import pytest

from tinymlaas.module.verify.probe.chips import find_chip_traits
from tinymlaas.module.verify.probe.connection import ProbeSetup
from tinymlaas.module.verify.probe.errors import BoardUnavailable, WrongBoard
from tinymlaas.module.verify.probe.firmware_layout import FirmwareLayout, read_firmware_layout
from tinymlaas.module.verify.probe.flash import Flash
from tinymlaas.module.verify.probe.free_flash import FreeFlash
from tinymlaas.module.verify.probe.placement import FreeRam, ram_ranges
from tinymlaas.module.verify.probe.servers import DebugServer
from tinymlaas.targets import catalog

PAGE = 4096
PAGES = [range(at, at + PAGE) for at in range(0, 1 << 20, PAGE)]
NRF52840 = catalog.get("nRF52840").capability_class()
SCRIPT = """
MEMORY { FLASH (rx) : ORIGIN = 0xc000, LENGTH = 0x20000
         RAM (rw) : ORIGIN = 0x20002000, LENGTH = 0x10000 }
SECTIONS { .text : { . += 0x2ff0; LONG(1) } > FLASH
           .a_long_name_for_data : { LONG(1) . += 0x100; } > RAM AT > FLASH
           .bss (NOLOAD) : { . += 0x8000; } > RAM }
"""


def borrow(free: FreeFlash, used: list[int], size: int = 3 * PAGE) -> range:
    chosen = free.choose_sectors(PAGES, {each for each in PAGES if each.start not in used}, size)
    return range(chosen[0].start, chosen[-1].stop)


@pytest.mark.parametrize("store", [0xF8000, 0xE0000, 0x8000, 0x60000, 0x80000, 0xB8000])
def test_image_stays_clear_of_a_stores_spare_sectors_wherever_its_data_is(store: int) -> None:
    pages = range(store, store + 8 * PAGE, PAGE)
    for data in pages:
        found = borrow(FreeFlash(), [0, PAGE, data])
        assert len(found) == 3 * PAGE
        assert found.stop <= pages.start or found.start >= pages.stop


def test_an_empty_store_at_the_top_is_not_borrowed_even_if_nothing_else_is_erased() -> None:
    used = list(range(0, 0xC0000, PAGE))
    with pytest.raises(WrongBoard, match=r"only 0 are .* --flash-range") as error:
        borrow(FreeFlash(), used)
    assert "eras" not in str(error.value).partition(":")[2]
    assert borrow(FreeFlash(range(0xC0800, 0xD0000)), used) == range(0xC1000, 0xC4000)


def test_data_within_a_given_range_is_not_overwritten() -> None:
    with pytest.raises(WrongBoard, match="only 8,192 are"):
        borrow(FreeFlash(range(0x10000, 0x15000)), [0x12000])


@pytest.fixture(scope="module")
def build(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("firmware")
    (folder / "app.ld").write_text(SCRIPT)
    link = "arm-none-eabi-gcc -nostdlib -xc /dev/null -Tapp.ld -Wl,-Map=app.map -o app.elf"
    subprocess.run(link.split(), cwd=folder, check=True)
    return folder


@pytest.mark.parametrize("file", ["app.elf", "app.map"])
def test_firmware_file_places_the_image_behind_its_sections(build: Path, file: str) -> None:
    layout = read_firmware_layout(build / file)
    assert borrow(FreeFlash(firmware=layout), [0, 0xC000]).start == 0x10000
    (ram,) = ram_ranges(NRF52840, 20_000, FreeRam(firmware=layout), "")
    assert ram.start > 0x2000_A104
    with pytest.raises(WrongBoard, match=f"{file} does not match the firmware in this board"):
        borrow(FreeFlash(firmware=layout), [0])


def test_map_file_confines_a_run_to_the_linkers_regions(build: Path) -> None:
    layout = read_firmware_layout(build / "app.map")
    with pytest.raises(WrongBoard, match=f"only {0x2B000 - 0x10000:,} are"):
        borrow(FreeFlash(firmware=layout), [0xC000], 0x20000)
    with pytest.raises(WrongBoard, match=r"app\.map leaves 32,508: .* --ram-address"):
        ram_ranges(NRF52840, 40_000, FreeRam(firmware=layout), "")


@pytest.mark.parametrize("end", [0xF100, 0x10000])
def test_sectors_behind_data_that_follows_the_firmware_are_not_borrowed(end: int) -> None:
    free = FreeFlash(firmware=FirmwareLayout("app.elf", (range(end),)))
    assert borrow(free, [0, 0x13000]) == range(0x10000, 0x13000)
    with pytest.raises(WrongBoard, match=r"only 0 are .* --flash-range"):
        borrow(free, [0, 0x10000])


def test_linker_region_that_ends_with_the_flash_does_not_free_its_top() -> None:
    layout = FirmwareLayout("zephyr.map", (range(0xBF000),), (range(1 << 20),))
    with pytest.raises(WrongBoard, match="only 4,096 are"):
        borrow(FreeFlash(firmware=layout), [0])


# The Pico SDK's memmap_default.ld, and the partition rpmsg_nrf53_sram of nRF Connect.
@pytest.mark.parametrize(
    ("board", "theirs"),
    [("rpi-pico", 0x2004_0000), ("RP2354A", 0x2008_0000), ("nrf5340dk", 0x2007_0000)],
)
def test_second_cores_ram_is_not_borrowed_and_the_warning_names_it(board: str, theirs: int) -> None:
    profile = catalog.get(board)
    target = profile.capability_class()
    free = FreeRam(shared=find_chip_traits(target, profile).shared_ram)
    assert all(place.stop <= theirs for place in ram_ranges(target, 2048, free, ""))
    assert "second core keeps running" in ProbeSetup().safety_warning(target, profile)


def test_unknown_chip_is_treated_like_the_boards_with_its_memory_map() -> None:
    assert find_chip_traits(catalog.get("rpi-pico").capability_class(), None).shared_ram
    unknown = catalog.get("STM32G474RE").capability_class()
    assert "chip is not known" in ProbeSetup().safety_warning(unknown, None)


class ChipWithoutCore:
    """Answers as a GDB server for 64 KiB of flash whose first sector has a firmware."""

    def __init__(self, origin: int, erased: bytes) -> None:
        self.origin, self.erased, self.written = origin, erased, b""

    def fetch_xml(self, kind: str) -> str:
        size = '<property name="blocksize">0x1000</property>'
        return f'<memory type="flash" start="{self.origin}" length="0x10000">{size}</memory>'

    def read(self, address: int, size: int) -> bytes:
        return (b"\x55" if address == self.origin else self.erased) * size

    def write_flash(self, address: int, data: bytes) -> None:
        self.written = data

    def suspend_cancellation(self) -> contextlib.nullcontext[None]:
        return contextlib.nullcontext()

    erase_flash = finish_flash = monitor = run = lambda *_: None


def flash_of(board: str, chip: ChipWithoutCore) -> Flash:
    profile = catalog.get(board)
    target = profile.capability_class()
    erased = find_chip_traits(target, profile).erased
    return Flash(chip, DebugServer.OPENOCD, target, erased, FreeFlash(), pytest.fail)


@pytest.mark.parametrize("board", ["nucleo-l073rz", "STM32L151RC"])  # OpenOCD's stm32lx.c
def test_flash_that_erases_to_zero_is_borrowed(board: str) -> None:
    chip = ChipWithoutCore(0x0800_0000, b"\0")
    with flash_of(board, chip).flash_temporarily(b"image"):
        assert chip.written.rstrip(b"\0") == b"image"


def test_flash_that_cannot_be_read_when_erased_is_refused() -> None:
    with pytest.raises(BoardUnavailable, match="erased flash cannot be read"):
        flash_of("lpc55s69-evk", ChipWithoutCore(0, b"\xff"))
