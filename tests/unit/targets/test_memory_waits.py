"""No time with an error band is below what a board's memories can deliver."""

import pytest

from tinymlaas.contract.device import DeviceProfile, MemoryKind, Timing
from tinymlaas.contract.module.timing import CACHE_BYTES, LINE_BYTES, FlashReads, Work
from tinymlaas.targets import catalog, check, families, profile_text, speed
from tinymlaas.targets.derived_profiles import profile_from_part
from tinymlaas.targets.overrides import Overrides
from tinymlaas.targets.plausibility import fill_defaults

MIB = 1 << 20
MHZ = 10**6
# The data lines of a serial flash and their clock in MHz, by the start of the chip's name. The
# clocks of Espressif's chips are the defaults in ESP-IDF's spi_flash/*/Kconfig.flash_freq, with its
# default of two lines, or the four that a board or our export sets. The others are the buses that
# the profiles name; an octal flash has two transfers a clock.
BUSES = {
    "ESP32-P4": (2, 80),
    "ESP32-C2": (2, 60),
    "ESP32-H2": (2, 64),
    "ESP32-C5": (2, 80),
    "ESP32": (4, 80),
    "RP2040": (4, 133 / 2),
    "RP235": (4, 150 / 2),
    "i.MX RT1062": (4, 133),
    "STM32N6": (16, 200),
    "HX6538": (4, 100),
    "FE310": (4, 320 / 8),
}
# Espressif's datasheets and ESP-IDF give no chip more by default, with all levels together.
MAX_CACHE_BYTES = 192 << 10
# Of these, the flash keeps pace with the core: it is slow, SRAM, or copied to SRAM at the start.
WITHOUT_WAITS = ("AN505", "CH32V2", "CH32V3", "CXD56")


def read_once(weight_bytes: int) -> Work:
    """Return the work of a tiny loop that reads its weights once, at 16 bytes a cycle."""
    sizes = len(CACHE_BYTES)
    lines = tuple((weight_bytes // width,) * sizes for width in LINE_BYTES)
    flash = FlashReads(code_bytes=(64,) * sizes, jumps=(1,) * sizes, lines=lines)
    return Work(cycles=weight_bytes // 16, instructions=weight_bytes // 16, flash=flash)


def list_boards() -> list[DeviceProfile]:
    """Return the shipped microcontroller boards, and a chip of each row of each family."""
    boards = [board for board in catalog.all_boards() if board.memory and board.clock_hz]
    for family in families.load_family_table().family:
        for row in family.parts:
            line = row.lines.split()[0]
            name = f"ESP32-{line[2:]}".rstrip("-") if family.numbering == "esp32" else family.name
            part = families.Part(family, row, line.lower(), family.external_flash or 16)
            boards.append(profile_from_part(name, part).profile.model_copy(update={"mcu": name}))
    return boards


def has_error_band(board: DeviceProfile, work: Work | None = None) -> bool:
    error = speed.estimate_time_error(work or read_once(MIB), board)
    assert (error.low is not None) == bool(error.compared) == error.text.startswith("on real")
    return error.low is not None


def test_a_time_with_an_error_band_is_no_less_than_the_flash_needs():
    serial_chips = set()
    for board in filter(has_error_band, list_boards()):
        cycles = speed.estimate_cycles(read_once(MIB), board)
        missed_bytes = MIB - MAX_CACHE_BYTES
        if chip := next((name for name in BUSES if board.mcu.startswith(name)), None):
            lines, mhz = BUSES[chip]
            assert cycles / board.clock_hz >= 8 * missed_bytes / (lines * mhz * MHZ), board.name
            serial_chips.add(chip)
        elif board.clock_hz > 24 * MHZ and not board.mcu.startswith(WITHOUT_WAITS):
            assert speed.wait_cycles(read_once(MIB), board) >= missed_bytes / 32, board.name
    assert serial_chips == BUSES.keys()


def test_every_board_with_waits_keeps_the_error_band_of_its_core():
    for board in list_boards():
        if board.timing is not None:
            assert not speed.estimate_time_error(read_once(MIB), board).memory_left_out, board.name


@pytest.mark.parametrize("name", ["ESP32-P4", "ESP32-P4NRW32", "esp32p4"])
def test_the_p4_waits_only_for_weights_beyond_its_cache(name):
    """ESP-IDF's esp32p4/Kconfig.cache has 128 KiB by default; dual SPI gives 20 MB a second."""
    board = catalog.get(name)
    assert speed.wait_cycles(read_once(120 << 10), board) == 0
    assert speed.estimate_first_call(read_once(120 << 10), board).milliseconds > (120 << 10) / 20e3
    seconds = speed.wait_cycles(read_once(MIB), board) / board.clock_hz
    assert MIB / 20e6 < seconds < 1.15 * MIB / 20e6


@pytest.mark.parametrize("name", ["ESP32-P4NRW32", "esp32-s3-devkitc-1", "rpi-pico2"])
def test_a_users_profile_without_timing_gets_that_of_its_chips_serial_flash(name):
    board = catalog.get(name)
    bare_board = board.model_copy(update={"timing": None, "name": "mine"})
    from_file = check.parse_profile(profile_text.as_toml(bare_board), "mine.toml")
    for profile in (from_file, fill_defaults(bare_board)):
        assert profile.timing.wait_states == board.timing.wait_states
        assert has_error_band(profile)
    assert not has_error_band(bare_board)  # as an earlier module has recorded it


def test_a_faster_core_waits_more_cycles_for_the_same_flash():
    board = catalog.get("ESP32-P4")
    bare_board = board.model_copy(update={"timing": None, "clock_hz": 400 * MHZ})
    for faster in (fill_defaults(bare_board), catalog.get("ESP32-P4", Overrides(400 * MHZ))):
        assert faster.timing.wait_states == pytest.approx(board.timing.wait_states / 0.9, abs=1)


@pytest.mark.parametrize("name", ["ESP32-P4", "STM32G474RE"])
def test_a_users_timing_is_kept_but_has_no_error_band_without_the_flash(name):
    board = catalog.get(name).model_copy(update={"timing": Timing(correction=1.5)})
    assert check.parse_profile(profile_text.as_toml(board), "mine.toml").timing == board.timing
    assert not has_error_band(board)


@pytest.mark.parametrize(
    ("name", "overrides", "has_band"),
    [
        ("ESP32-S2", Overrides(), False),
        ("ESP32-S2", Overrides(clock=10 * MHZ), False),
        ("STM32H7S3L8", Overrides(flash=32 * MIB), False),
        ("imx93-evk-u65", Overrides(), False),
        ("mps3-an547", Overrides(), False),
        ("cortex-m4f", Overrides(170 * MHZ, MIB, MIB), False),
        ("cortex-m4f", Overrides(16 * MHZ, MIB, MIB), True),
        ("STM32F446RE", Overrides(clock=30 * MHZ), True),
        ("STM32H750VB", Overrides(), True),
        ("STM32H750VB", Overrides(flash=8 * MIB), False),
        ("STM32H750VB+flash=8M", Overrides(), True),
    ],
)
def test_a_board_whose_flash_is_left_out_has_no_error_band(name, overrides, has_band):
    assert has_error_band(catalog.get(name, overrides)) is has_band


def test_a_flash_at_an_external_address_needs_waits_of_its_own():
    board = catalog.get("nucleo-h743zi")
    memory = tuple(
        region.model_copy(update={"origin": 0x9000_0000})
        if region.kind is MemoryKind.FLASH
        else region
        for region in board.memory
    )
    error = speed.estimate_time_error(read_once(MIB), board.model_copy(update={"memory": memory}))
    assert error.memory_left_out
    assert error.text.startswith("unknown: waits for this board's memory are left out")


@pytest.mark.parametrize("name", ["esp32-s3+psram=8M", "STM32H743ZI+sdram=32M"])
def test_an_external_ram_needs_its_waits_and_a_trace_of_the_arena(name):
    board = catalog.get(name)
    traced = read_once(MIB).model_copy(update={"arena_lines": (9000,) * len(CACHE_BYTES)})
    assert has_error_band(board, traced)
    assert not has_error_band(board, read_once(MIB))
    timing = board.timing.model_copy(update={"ram_wait_states": 0})
    assert not has_error_band(board.model_copy(update={"timing": timing}), traced)
