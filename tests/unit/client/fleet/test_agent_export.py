"""The sources that `tinymlaas agent` writes go into a firmware as they are, and are small."""

from __future__ import annotations

import ctypes
import itertools
import subprocess
import xml.etree.ElementTree as ET
from importlib import resources
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tinymlaas.client.fleet.agent_export import export_agent_sources, flash_layout_notes
from tinymlaas.contract.device import DeviceProfile, FlashGeometry
from tinymlaas.contract.errors import UsageError
from tinymlaas.devices import flash_layout
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.library_job import compile_source
from tinymlaas.targets import catalog

M4 = ("-mthumb", "-mcpu=cortex-m4", "-mfpu=fpv4-sp-d16", "-mfloat-abi=hard")
WARNINGS = ("-Wall", "-Wextra", "-Wconversion", "-Werror", "-pedantic")
WEIGHTS = "-DTINYMLAAS_WEIGHTS_ONLY"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    key = LocalSigner.generate().public_key
    export_agent_sources(tmp_path / "agent", "nucleo-l4r5zi", (key, key), root=key)
    return tmp_path / "agent"


@pytest.mark.parametrize(("flags", "limit"), [((), 25_940), ((WEIGHTS,), 27_130)])
def test_agent_sources_compile_for_cortex_m4_and_are_small(
    folder: Path, flags: tuple[str], limit: int
) -> None:
    sizes = {}
    for source in sorted(folder.glob("*.c")):
        made = source.with_suffix(".o").name
        command = [
            "arm-none-eabi-gcc",
            "-std=c11",
            *M4,
            *WARNINGS,
            "-Os",
            *flags,
            "-c",
            source.name,
        ]
        subprocess.run(command, cwd=folder, check=True)
        listed = subprocess.run(
            ["arm-none-eabi-size", made], cwd=folder, check=True, capture_output=True, text=True
        )
        sizes[made] = int(listed.stdout.splitlines()[1].split()[0])
    sizes.pop("port.o")  # the firmware's own
    assert sum(sizes.values()) < limit, sizes  # with its own SHA-256 and P-256


def test_port_has_the_field_crashed_only_in_a_comment(folder: Path) -> None:
    """A stub that returns false would keep an update that crashes."""
    code = subprocess.check_output(["gcc", "-fpreprocessed", "-E", "port.c"], cwd=folder, text=True)
    assert ".crashed = crashed," in (folder / "port.c").read_text()
    assert "crashed" not in code


@pytest.mark.parametrize(("flags", "limit"), [((), 16_100), ((WEIGHTS,), 17_390)])
def test_agent_without_lwm2m_is_small(folder: Path, flags: tuple[str], limit: int) -> None:
    names = ("updater", "slots", "module")
    command = ["arm-none-eabi-gcc", "-std=c11", *M4, *WARNINGS, "-Os", "-DTINYMLAAS_WITHOUT_LWM2M"]
    subprocess.run([*command, *flags, "-c", *(f"{n}.c" for n in names)], cwd=folder, check=True)
    objects = [f"{name}.o" for name in names]
    listed = subprocess.check_output(["arm-none-eabi-size", "-t", *objects], cwd=folder, text=True)
    assert int(listed.splitlines()[-1].split()[0]) < limit


@pytest.mark.parametrize("flags", [(), ("-DTINYMLAAS_WITH_DELTAS",)], ids=["plain", "deltas"])
def test_every_file_of_the_folder_compiles_without_lwm2m(folder: Path, flags: tuple[str]) -> None:
    """An IDE builds all that it finds."""
    command = ["gcc", "-std=c11", *WARNINGS, "-DTINYMLAAS_WITHOUT_LWM2M", *flags, "-fsyntax-only"]
    subprocess.run([*command, *folder.glob("*.c")], check=True)


@pytest.mark.slow
def test_agent_for_weights_compiles_for_xtensa(folder: Path) -> None:
    target = catalog.get("esp32-devkitc").capability_class()
    toolchain = toolchain_for(target.core)
    flags = (*toolchain.cflags(target), *WARNINGS, WEIGHTS, "-DTINYMLAAS_ENCRYPTED_FLASH")
    inline = "tinymlaas_quantise", "tinymlaas_dequantise", "tinymlaas_threshold"
    listed = ", ".join(f"(void (*)(void)){name}" for name in inline)
    (folder / "user.c").write_text(f'#include "agent.h"\nvoid (*used[])(void) = {{{listed}}};\n')
    for source in folder.glob("*.c"):
        compile_source(toolchain, flags, source.name, f"{source.stem}.o", folder)
    assert (folder / "agent.o").read_bytes()[18] == 94  # EM_XTENSA


def test_exported_port_names_its_board(folder: Path) -> None:
    port = (folder / "port.c").read_text()
    assert '.board = "nucleo-l4r5zi"' in port
    assert '.core = "cortex-m4"' in port
    assert ".trial_inferences = 10," in port  # or a mere begin and end would confirm a module
    assert ".fpu = 1,\n    .mve = 0,\n    .dsp = 1,\n    .float_abi = 2," in port
    assert (folder / "keys.h").read_text().count("0x") == 3 * 64


def test_agent_export_includes_the_lwm2m_object_definition(folder: Path) -> None:
    root = ET.fromstring((folder / "object.xml").read_text())
    assert root.findtext("Object/ObjectID") == "26241"
    readable = {int(i.get("ID", "")) for i in root.iter("Item") if i.findtext("Operations") == "R"}
    assert readable == {
        *range(20),
        22,
        23,
        24,
        25,
        26,
        *range(28, 32),
    }  # as in objects.h


def test_agent_export_refuses_cores_below_32_bits(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="needs a 32-bit core"):
        export_agent_sources(tmp_path / "agent", "arduino-uno", ())


@pytest.mark.parametrize("board", ["esp32-devkitc", "xiao-esp32s3"])
def test_xtensa_chips_are_offered_only_weights(tmp_path: Path, board: str) -> None:
    with pytest.raises(UsageError, match=r"takes only weights.*--updatable.*--for"):
        export_agent_sources(tmp_path / "agent", board, ())


@pytest.mark.parametrize(
    "board", [b for b in catalog.all_boards() if b.flash], ids=lambda b: b.name
)
def test_slots_and_journal_are_whole_pages_of_the_board(board: DeviceProfile) -> None:
    region, layout = board.memory[0], flash_layout.layout_for_board(board)
    assert board.flash is not None
    sizes = itertools.chain(board.flash.pages, itertools.repeat(board.flash.pages[-1]))
    starts = itertools.accumulate(sizes, initial=region.origin)
    edges = set(itertools.takewhile((region.origin + region.length).__ge__, starts))
    slots = range(layout.slots, layout.slots + 2 * layout.slot_bytes + 1, layout.erase_bytes)
    journal = range(layout.journal, layout.journal + 2 * layout.page_bytes + 1, layout.page_bytes)
    assert {*slots, *journal} <= edges
    assert region.origin < journal[0] < journal[-1] <= slots[0]


def test_exported_port_uses_the_boards_flash_layout(tmp_path: Path) -> None:
    export_agent_sources(tmp_path / "agent", "lpc55s69-evk", ())
    port = (tmp_path / "agent" / "port.c").read_text()
    assert "WRITE_BYTES 0x200u" in port
    assert "HAS_ECC 1" in port
    assert "has no [flash] table" in flash_layout_notes("teensy41")[0]
    assert "MCUboot" in flash_layout_notes("nrf52840dk")[1]


@pytest.mark.parametrize(
    ("pages", "written", "said"), [((1 << 19,), 8, "too few pages"), ((4096,), 1024, "at most 512")]
)
def test_unusable_flash_geometry_is_refused(pages: tuple[int], written: int, said: str) -> None:
    geometry = FlashGeometry(pages=pages, write_bytes=written)
    with pytest.raises(UsageError, match=said):
        flash_layout.layout_for_board(
            catalog.get("nucleo-l4r5zi").model_copy(update={"flash": geometry})
        )


_CRYPTO_CHECK = """
#include "firmware_crypto.h"
bool check(const uint8_t *key, const uint8_t *signature, const char *text, uint32_t cut) {
    uint8_t digest[32];
    tinymlaas_hash(0, cut ? text : 0, cut, text + cut, (uint32_t)strlen(text) - cut, digest);
    return tinymlaas_verify(key, digest, signature);
}
"""


@pytest.mark.full_setup
@pytest.mark.parametrize("library", ["PSA", "MBEDTLS"])
def test_the_firmwares_own_cryptography_is_used(folder: Path, library: str) -> None:
    (folder / "check.c").write_text(_CRYPTO_CHECK)
    command = ["gcc", "-shared", "-fPIC", "-Wall", "-Werror", f"-DTINYMLAAS_{library}", "check.c"]
    command += ["-Wl,--no-undefined", "-lmbedcrypto", "-o", "check.so"]
    subprocess.run(command, cwd=folder, check=True)
    check = ctypes.CDLL(str(folder / "check.so")).check
    check.restype = ctypes.c_bool
    own = ec.generate_private_key(ec.SECP256R1())
    key = own.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)[1:]
    numbers = decode_dss_signature(own.sign(b"a module", ec.ECDSA(hashes.SHA256())))
    signature = b"".join(number.to_bytes(32) for number in numbers)
    assert check(key, signature, b"a module", 0)
    assert check(key, signature, b"a module", 3)
    assert not check(key, signature, b"a modulf", 3)
    assert not check(key, bytes(64), b"a module", 3)


@pytest.mark.slow
@pytest.mark.parametrize("without", ["ON", "OFF"])
def test_cmake_finds_the_firmwares_mbed_tls(folder: Path, without: str) -> None:
    (folder.parent / "CMakeLists.txt").write_text(
        "cmake_minimum_required(VERSION 3.16)\nproject(firmware C)\n"
        "add_library(mbedcrypto INTERFACE)\nadd_subdirectory(agent)\n"
    )
    for words in (("-Bbuild", f"-DTINYMLAAS_WITHOUT_LWM2M={without}"), ("--build", "build")):
        subprocess.run(["cmake", *words], cwd=folder.parent, check=True)
    library = folder.parent / "build" / "agent" / "libtinymlaas_agent.a"
    symbols = subprocess.check_output(["nm", library], text=True)
    assert "U mbedtls_ecdsa_verify" in symbols
    assert ("coap_read" in symbols, "T tinymlaas_updater_write" in symbols) == (
        (without == "OFF", without == "ON")
    )


@pytest.mark.parametrize("board", ["nano33ble-sense", "nrf52840dk", "nRF52840"])
def test_slots_of_an_nrf52840_are_where_earlier_releases_put_them(board: str) -> None:
    layout = flash_layout.layout_for_board(catalog.get(board))
    assert layout == flash_layout.Layout(0x8_0000, 0x4_0000, 4096, 0x7_E000, 4096, 4)


def test_slots_of_a_nano_33_ble_in_platformio_are_where_earlier_releases_put_them(
    tmp_path: Path,
) -> None:
    (project := tmp_path / "platformio.ini").write_text("[env:a]\nboard = nano33ble\n")
    layout = flash_layout.layout_for_board(catalog.get(str(project)))
    assert layout == flash_layout.Layout(0x8_0000, 0x4_0000, 4096, 0x7_E000, 4096, 4)


def test_upload_offset_in_platformio_does_not_move_the_slots(tmp_path: Path) -> None:
    text = "[env:a]\nboard = nucleo_f411re\nboard_upload.offset_address = 0x08008000\n"
    (project := tmp_path / "platformio.ini").write_text(text)
    layout = flash_layout.layout_for_board(catalog.get(str(project)))
    assert (layout.slots, layout.journal) == (0x0804_0000, 0x0800_8000)


# Zephyr's boards/nordic/nrf52840dongle/fstab-stock.dtsi, and Adafruit's nrf52840_s140_v6.ld
@pytest.mark.parametrize(
    ("board", "end"),
    [
        ("nRF52840 Dongle", 0xE_0000),
        ("nRF52840 MDK USB Dongle", 0xE_0000),
        ("nrf52840_dk_adafruit", 0xE_D000),
    ],
)
def test_slots_keep_their_released_addresses_and_end_before_the_boot_loader(
    board: str, end: int, tmp_path: Path
) -> None:
    export_agent_sources(folder := tmp_path / "agent", board, ())
    (folder / "check.c").write_text(
        '#include <stdio.h>\n#include "port.c"\nint main(void) { printf("%p %p %p %p %#x", '
        "port.journal, port.slots[0], port.slots[1], port.slots[1] + port.slot_bytes, "
        "port.former_slot_bytes); }"
    )
    unused = ("-O1", "-w", "-fwhole-program")  # so that the agent need not be linked
    subprocess.run(["gcc", *unused, "check.c"], cwd=folder, check=True)
    printed = subprocess.check_output(folder / "a.out", text=True)
    assert printed == f"0x7e000 0x80000 0xc0000 {end:#x} 0x40000"
    assert f"boot loader at {end:#x}" in flash_layout_notes(board)[2]


def test_agent_and_modules_have_the_same_bridge(folder: Path) -> None:
    """Their include guard is the same, so firmware gets whichever it includes first."""
    shared = resources.files("tinymlaas.module") / "tinymlaas_bridge.h"
    assert (folder / shared.name).read_bytes() == shared.read_bytes()
