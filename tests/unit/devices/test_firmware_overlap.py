"""Firmware that lies in the journal or a slot does not link, and the agent does not erase it."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest
import unicorn
from unicorn import arm_const

from tests.support.devices.weights import NET
from tinymlaas.client.fleet.agent_export import export_agent_sources, flash_layout_notes
from tinymlaas.devices import flash_layout
from tinymlaas.module import image
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.targets import catalog

GCC = ("arm-none-eabi-gcc", "-mthumb", "-mcpu=cortex-m4", "-DTINYMLAAS_WITHOUT_LWM2M")
BARE = ("-nostartfiles", "--specs=nano.specs")
FLASH, RAM = 0x0800_0000, 0x2000_0000
WHOLE = 'MEMORY { FLASH : ORIGIN = 0x8000000, LENGTH = 512K } REGION_ALIAS("VECTORS", FLASH);'
WITH_GAP = "INCLUDE tinymlaas_flash.ld"
_SECTIONS = """
MEMORY { RAM : ORIGIN = 0x20000000, LENGTH = 128K }
ENTRY(reset)
SECTIONS {
  .vectors : { LONG(reset) } > VECTORS
  .text : { *(.before) *(.text* .rodata*) *(.behind) } > FLASH
  .data : { _sdata = .; *(.data*) _edata = .; } > RAM AT > FLASH
  .bss : { *(.bss*) } > RAM
  _sidata = LOADADDR(.data);
}
"""
# The first report writes a record. The result is the number of attempts to change flash.
_MAIN = """
#include "updater.h"
__asm__(".pushsection %s; .fill %d, 1, 0x5a; .popsection");
extern struct tinymlaas_agent firmware_agent;
void firmware_agent_start(void);
int attempts;
int reset(void) {
  static uint8_t report[768];
  firmware_agent_start();
  tinymlaas_updater_report(&firmware_agent, report, 16, report, sizeof report);
  return attempts;
}
"""


def run(folder: Path, *words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*map(str, words)], cwd=folder, capture_output=True, text=True, check=False
    )


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("overlap") / "agent"
    export_agent_sources(folder, "nucleo-f446re", [LocalSigner.generate().public_key])
    port = (folder / "port.c").read_text().replace("false; /* your flash", "!++attempts; /*")
    (folder / "port.c").write_text(f"extern int attempts;\n{port}")
    units = [f"{name}.c" for name in ("updater", "slots", "module", "sha256", "p256")]
    subprocess.run([*GCC, "-Og", "-c", *units], cwd=folder, check=True)
    return folder


def link(agent: Path, folder: Path, memory: str, filling: tuple[str, int], **moved: str) -> None:
    port = (agent / "port.c").read_text()
    for macro, address in moved.items():
        port = re.sub(f"(#define {macro}) .*", rf"\1 ((const uint8_t *){address})", port)
    if "storage" in moved.values():
        port = f"static const char storage[0x8000] = {{0}};\n{port}"
    (folder / "port.c").write_text(port)
    (folder / "main.c").write_text(_MAIN % filling)
    (folder / "app.ld").write_text(memory + _SECTIONS)
    files = ("main.c", "port.c", *sorted(agent.glob("*.o")))
    done = run(folder, *GCC, *BARE, f"-I{agent}", f"-L{agent}", "-Tapp.ld", *files, "-o", "app")
    assert done.returncode == 0, done.stderr


def count_flash_attempts(folder: Path, gap: int = 0xFF) -> int:
    run(folder, "arm-none-eabi-objcopy", "-Obinary", f"--gap-fill={gap}", "app", "app.bin")
    flash = (folder / "app.bin").read_bytes().ljust(1 << 19, b"\xff")
    core = unicorn.Uc(unicorn.UC_ARCH_ARM, unicorn.UC_MODE_THUMB | unicorn.UC_MODE_MCLASS)
    core.mem_map(FLASH, len(flash))
    core.mem_map(RAM, 1 << 17)
    core.mem_write(FLASH, flash)
    core.reg_write(arm_const.UC_ARM_REG_SP, RAM + (1 << 17))
    core.reg_write(arm_const.UC_ARM_REG_LR, FLASH | 1)
    core.emu_start(int.from_bytes(flash[:4], "little") | 1, FLASH)
    return core.reg_read(arm_const.UC_ARM_REG_R0)


@pytest.mark.parametrize(
    ("memory", "filling", "moved", "overlapped"),
    [
        (WHOLE, (".behind", 0), {}, ""),
        (WITH_GAP, (".behind", 100_000), {}, ""),
        (WHOLE, (".behind", 100_000), {"JOURNAL": "0x8030000"}, ""),
        (WHOLE, (".behind", 0), {"JOURNAL": "storage"}, ""),
        (WHOLE, (".behind", 20_000), {}, ".text .* the journal"),
        (WHOLE, (".behind", 100_000), {}, ".text .* the journal"),
        (WHOLE, (".before", 100_000), {}, ".text .* the journal"),
        (WHOLE, (".data", 20_000), {}, ".data .* the journal"),
        (WITH_GAP, (".behind", 100_000), {"SLOT_0": "0x8020000"}, ".text .* slot 0"),
        (WITH_GAP, (".behind", 100_000), {"SLOT_1": "0x8020000"}, ".text .* slot 1"),
    ],
    ids=lambda value: {WHOLE: "whole", WITH_GAP: "gap"}.get(str(value), str(value)),
)
def test_build_and_device_both_find_an_overlap(
    agent: Path, tmp_path: Path, memory: str, filling: tuple[str, int], moved: dict, overlapped: str
) -> None:
    link(agent, tmp_path, memory, filling, **moved)
    for gap in (0, 0xFF):
        assert (count_flash_attempts(tmp_path, gap) == 0) == bool(overlapped)
    checked = run(tmp_path, "cmake", "-DFIRMWARE=app", "-P", agent / "check_flash.cmake")
    assert re.search(overlapped or r"\A\Z", checked.stderr), checked.stderr
    assert (checked.returncode == 0) == (tmp_path / "app").exists() == (not overlapped)


def test_agent_leaves_unknown_bytes_in_the_gap_alone(agent: Path, tmp_path: Path) -> None:
    link(agent, tmp_path, WITH_GAP, (".behind", 100_000))
    assert not count_flash_attempts(tmp_path, gap=0x5A)


@pytest.mark.parametrize(
    ("behind_image", "overlaps"),
    [
        ("", False),
        (". = ALIGN(4096);", False),
        ("*(.table)", True),
        ("} .table 0x8050000 : { *(.table)", True),
    ],
)
def test_slot_may_hold_a_factory_image_but_no_firmware_behind_it(
    agent: Path, tmp_path: Path, behind_image: str, overlaps: bool
) -> None:
    (tmp_path / "factory.tmi").write_bytes(image.encode(NET.image(7)))
    sections = r".factory, \"a\"; .incbin \"factory.tmi\"; .section .table, \"a\""
    placed = f"SECTIONS {{ .factory 0x8040000 : {{ *(.factory) {behind_image} }} }}"
    link(agent, tmp_path, f"{WITH_GAP}\n{placed}", (sections, 4 * overlaps), SLOT_0="0x8040000")
    checked = run(tmp_path, "cmake", "-DFIRMWARE=app", "-P", agent / "check_flash.cmake")
    assert re.search("overlaps slot 0" if overlaps else r"\A\Z", checked.stderr), checked.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("place", "flags"), [(".", "-Os -flto"), ("sub folder", "-O0")])
def test_cmake_checks_a_program_that_links_the_agent_indirectly(
    agent: Path, tmp_path: Path, place: str, flags: str
) -> None:
    (folder := tmp_path / place).mkdir(exist_ok=True)
    (folder / "main.c").write_text(_MAIN % (".behind", 50_000))
    program = (
        "add_library(board INTERFACE)\ntarget_link_libraries(board INTERFACE tinymlaas_agent)\n"
        "add_executable(app main.c)\n"
        f"target_link_libraries(app board {' '.join(BARE)} -L{agent} -T{tmp_path}/app.ld)\n"
    )
    (folder / "CMakeLists.txt").write_text(program)
    (tmp_path / "CMakeLists.txt").write_text(
        f"cmake_minimum_required(VERSION 3.16)\nproject(app C)\nadd_subdirectory({agent} agent)\n"
        + (program if place == "." else f'add_subdirectory("{place}")\n')
    )
    settings = ["-DCMAKE_SYSTEM_NAME=Generic", "-DCMAKE_TRY_COMPILE_TARGET_TYPE=STATIC_LIBRARY"]
    settings += [f"-DCMAKE_C_COMPILER={GCC[0]}", f"-DCMAKE_C_FLAGS={' '.join(GCC[1:3])} {flags}"]
    assert not run(tmp_path, "cmake", "-Bbuild", "-DTINYMLAAS_WITHOUT_LWM2M=ON", *settings).stderr
    for memory in (WHOLE, WHOLE, WITH_GAP):  # a second build must not take the first one's file
        (tmp_path / "app.ld").write_text(memory + _SECTIONS)
        built = run(tmp_path, "cmake", "--build", "build")
        assert bool(built.returncode) == ("the journal" in built.stderr) == (memory == WHOLE)


@pytest.mark.parametrize("board", [each.name for each in catalog.all_boards() if each.flash])
def test_stated_room_is_clear_and_one_byte_more_does_not_link(board: str, tmp_path: Path) -> None:
    export_agent_sources(folder := tmp_path / "agent", board, ())
    note = next(each for each in flash_layout_notes(board) if "leaves the firmware" in each)
    sizes = [int(each.replace(",", "")) for each in re.findall(r" ([\d,]+) b", note)]
    run(folder, "arm-none-eabi-as", "/dev/null", "-o", "empty.o")

    def links(code: int, vectors: int = 0) -> bool:
        filled = {"VECTORS": vectors, "FLASH": code}
        rules = [f".{x} : {{ BYTE(1) . += {n - 1}; }} > {x}" for x, n in filled.items() if n]
        (folder / "app.ld").write_text(f"{WITH_GAP}\nSECTIONS {{ {' '.join(rules)} }}")
        return run(folder, "arm-none-eabi-ld", "-Tapp.ld", "empty.o").returncode == 0

    assert not links(sizes[0] + 1, *sizes[1:])
    assert not links(sizes[0], sum(sizes[1:]) + 1)
    assert links(*sizes)
    listed = run(folder, "arm-none-eabi-size", "-A", "a.out").stdout
    found = re.findall(r"(?:VECTORS|FLASH) +(\d+) +(\d+)", listed)
    assert sum(int(size) for size, _ in found) == sum(sizes)
    layout = flash_layout.layout_for_board(catalog.get(board))
    for size, start in (map(int, each) for each in found):
        assert start + size <= layout.slots
        assert start + size <= layout.journal or start >= layout.journal + 2 * layout.page_bytes
