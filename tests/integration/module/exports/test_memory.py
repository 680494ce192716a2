"""Exports fit the memory as their systems divide it, and modules can share an arena."""

from __future__ import annotations

import hashlib
import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.module.exports import builds
from tests.integration.module.exports.conftest import M4, MODELS, Modules
from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import exported
from tinymlaas.client.delivery.exporting import export
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.targets import catalog

(ARDUINO,) = find_build_systems(["arduino"])
KIB = 1024
_M7 = ("arm-none-eabi-gcc", "-mthumb", "-mcpu=cortex-m7", "-mfloat-abi=hard", "-O2", "-c")
_TEENSY = ("-D__IMXRT1062__", "-DTEENSYDUINO=159")  # of teensy4/Makefile in PaulStoffregen/cores
_TURNS = """
#include <stdio.h>
#include "digits_golden.h"
#include "real_golden.h"
static union {
  _Alignas(DIGITS_ARENA_ALIGN) uint8_t digits[DIGITS_ARENA_BYTES];
  _Alignas(REAL_ARENA_ALIGN) uint8_t real[REAL_ARENA_BYTES];
} shared;
int main(void) {
  int right = 0;
  for (uint32_t turn = 0; turn < 3; turn++) {
    right += digits_init(shared.digits) == 0 && digits_golden_run(turn);
    right += real_init(shared.real) == 0 && real_golden_run(turn);
  }
  printf("%d turns are right", right);
  return 0;
}
"""


def count_section_bytes(source: Path, prefix: str, *flags: str) -> int:
    builds.run(*_M7, *flags, source, "-o", "unit.o", cwd=source.parent)
    table = builds.run("arm-none-eabi-size", "-A", "unit.o", cwd=source.parent).splitlines()
    return sum(int(line.split()[1]) for line in table if line.startswith(prefix))


def with_arena(archive: Archive, size: int) -> Archive:
    arena = archive.manifest.arena.model_copy(update={"size": size})
    return replace(archive, manifest=archive.manifest.model_copy(update={"arena": arena}))


def test_teensy_keeps_weights_and_samples_in_flash(modules: Modules, tmp_path: Path) -> None:
    archive = read_archive(modules("digits", "teensy41").read_bytes())
    for path, content in make_files(archive, ARDUINO, PackageMetadata()).items():
        (tmp_path / Path(path).name).write_bytes(content)
    model, test = tmp_path / "digits_model.c", tmp_path / "test.c"
    weights = count_section_bytes(model, ".rodata")
    assert weights > KIB
    assert count_section_bytes(model, ".progmem", *_TEENSY) >= 0.95 * weights
    test.write_text('#include "digits_self_test.h"\nint f(void *a) { return digits_self_test(a); }')
    assert count_section_bytes(test, ".progmem", *_TEENSY) >= 64


@pytest.mark.parametrize(
    ("kib", "fits", "note"), [(300, True, ""), (480, True, "DMAMEM"), (600, False, "--max-ram")]
)
def test_teensy_arena_must_fit_one_of_its_rams(
    modules: Modules, tmp_path: Path, kib: int, fits: bool, note: str
) -> None:
    archive = with_arena(read_archive(modules("digits", "teensy41").read_bytes()), kib * KIB)
    made = export(archive, ARDUINO, tmp_path, PackageMetadata())
    assert (made.fits, bool(made.note), note in made.note) == (fits, bool(note), True)
    sketch = make_files(archive, ARDUINO, PackageMetadata())["examples/Golden/Golden.ino"]
    assert (b"] DMAMEM;" in sketch) == bool(note)


def test_ram_at_the_address_of_a_teensys_flash_is_no_teensy(
    modules: Modules, tmp_path: Path
) -> None:
    archive = with_arena(read_archive(modules("digits", "teensy41").read_bytes()), 600 * KIB)
    target = catalog.get("mps2-an500").capability_class()
    archive = replace(archive, manifest=archive.manifest.model_copy(update={"target": target}))
    assert not export(archive, ARDUINO, tmp_path, PackageMetadata()).note


@pytest.mark.slow
def test_micropython_export_beyond_the_ram_warns_and_is_not_said_to_fit(
    user: Cli, tmp_path: Path
) -> None:
    board = ("--board", "rpi-pico", "--ram-size", "6k", "--compiler", "native", "--first")
    model = (MODELS["digits"][0], "--name", "net")
    ran = user("compile", *model, *board, "--export", "micropython", cwd=tmp_path)
    assert ran.status == 0
    assert re.search("^fits +not with micropython, on rpi-pico", ran.out, re.MULTILINE)
    assert "does not fit the board: MicroPython loads code and weights into its heap" in ran.err
    (module,) = tmp_path.glob("net-*.zip")
    again = user("export", module, "--as", "micropython", "--json", cwd=tmp_path)
    assert (again.status, again.json["exports"][0]["fits"]) == (0, False)
    assert "but the board has 6,144 B of RAM" in again.err


@pytest.mark.slow
def test_modules_without_state_take_turns_in_one_arena(modules: Modules, tmp_path: Path) -> None:
    folders = [exported(modules(name), "cmake", tmp_path) for name in ("digits", "real")]
    (tmp_path / "main.c").write_text(_TURNS)
    includes = [f"-I{folder}/include" for folder in folders]
    libraries = [library for folder in folders for library in folder.glob("lib/*.a")]
    printed = builds.gcc_m4(tmp_path, f"{builds.M4}hard", *includes, "main.c", *libraries)
    assert "6 turns are right" in printed


def test_export_states_the_stack_time_and_model_of_its_compile(user, tmp_path: Path) -> None:
    model, compiler = MODELS["digits"]
    asked = ("--board", M4, "--compiler", compiler, "--name", "digits", "--first")
    printed = user("compile", model, *asked, cwd=tmp_path).out
    folder = exported(tmp_path / f"digits-{M4}.zip", "cmake", tmp_path)
    header = (folder / "include/digits.h").read_text()
    stack = int(re.findall(r"DIGITS_INVOKE_STACK_BYTES (\d+)u", header)[0])

    def read_cycles(text: str) -> int:
        return int(re.findall(r"([\d,]+) cycles", text)[0].replace(",", ""))

    for_tflm = exported(tmp_path / f"digits-{M4}.zip", "tflm", tmp_path)
    readmes = [(each / "README.md").read_text() for each in (folder, for_tflm)]
    for text in (header.replace("\n *  ", ""), *readmes):
        assert hashlib.sha256(model.read_bytes()).hexdigest() in text
        assert re.search(f"{stack:,} bytes of stack, built by .*-mcpu=cortex.m4", text)
        assert read_cycles(text) == pytest.approx(read_cycles(printed), rel=0.02)
        assert "a warm code cache of 1,024 bytes" in text


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("cppcheck"), reason="needs cppcheck: scripts/cluster-tools.sh")
@pytest.mark.parametrize("name", ["kws", "real"])
def test_cppcheck_parses_an_export_with_assembly(
    modules: Modules, name: str, tmp_path: Path
) -> None:
    folder = exported(modules(name), "cmake", tmp_path)
    assert re.search(r"register .*__asm\(", (folder / f"src/{name}_model.c").read_text())
    flags = f"{builds.M4}hard -O2 -dM -E -xc /dev/null -o target.h".split()
    builds.run("arm-none-eabi-gcc", *flags, cwd=folder)
    core = ("-D__GNUC__=12", "--include=target.h")
    for defined in ((), core):
        printed = builds.run("cppcheck", "--quiet", *defined, "-Iinclude", "src", cwd=folder)
        assert "syntaxError" not in printed
        assert "unknownMacro" not in printed


def test_header_says_which_builds_have_the_vector_units_time(tmp_path: Path) -> None:
    module = Path(__file__).parents[2] / "stored_modules/2026-12/int8-s3.zip"
    name = read_archive(module.read_bytes()).manifest.name
    header = (exported(module, "cmake", tmp_path) / f"include/{name}.h").read_text()
    assert "these figures are estimates" in header
    assert "hold only under ESP-IDF or Arduino" in header
