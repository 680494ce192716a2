"""The flags of a user's firmware change neither an export's results nor, silently, its speed."""

from __future__ import annotations

import functools
import hashlib
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from elftools.elf.constants import SH_FLAGS
from elftools.elf.elffile import ELFFile

from tests.integration.module.exports.builds import run
from tests.integration.module.exports.conftest import KernelModules, Modules
from tests.integration.module.exports.cross import Cross
from tests.integration.module.exports.firmware import Firmware
from tests.integration.module.exports.flag_sets import FLAG_SETS
from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import exported
from tests.support.module.exports.kernel_models import FAMILIES
from tests.support.project.project import ROOT
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import find_build_systems

M0, M4, M55, RV32 = "rpi-pico", "mps2-an386", "mps3-an547", "esp32-c3-devkitm-1"
_THUMB = {M0: 1, M4: 2, M55: 2, RV32: 0}
MAX_SLOWDOWN = 1.3
# The only flags that may stop a build, and the words that our error must have.
_REFUSALS = {"fast-math": "-ffast-math, -Ofast", "fixed-r9": "-ffixed-r9 reserves"}
_QUICK = {(M4, "mixed", "gcc", "tracing"), (M4, "hybrid", "gcc", "nrf5-release")}
_QUICK |= {(M4, "hybrid", "clang", "fast-math"), (M4, "hybrid", "gcc", "tinyusb-release")}
_QUICK.add((M4, "mixed", "gcc", "frame-pointer"))  # its assembly needs that register too
_IN_BOTH = ("-freciprocal-math", "-fno-signed-zeros", "-ffp-contract=fast")
_FLOAT_FLAGS = {
    "gcc": (*_IN_BOTH, "-ffinite-math-only", "-funsafe-math-optimizations"),
    "clang": (*_IN_BOTH, "-fno-honor-nans", "-fno-honor-infinities"),
}
Firmwares = Callable[[str], Firmware]


def builds():
    for board, thumb in _THUMB.items():
        for model in FAMILIES[board]:
            for compiler in ("gcc", "clang"):
                for name, each in FLAG_SETS.items():
                    if each.for_compiler(compiler, thumb) != ["-O2"]:
                        case = (board, model, compiler, name)
                        yield pytest.param(*case, marks=[pytest.mark.slow] * (case not in _QUICK))


def write_export(archive: Archive, folder: Path) -> None:
    for path, content in make_files(
        archive, *find_build_systems(["cmake"]), PackageMetadata()
    ).items():
        (folder / Path(path).name).write_bytes(content)


def digest_code(path: Path) -> str:
    """Return a digest of an object's code and data; its attributes may name the flags."""
    with path.open("rb") as file:
        loaded = (s for s in ELFFile(file).iter_sections() if s["sh_flags"] & SH_FLAGS.SHF_ALLOC)
        return hashlib.sha256(b"".join(each.data() for each in loaded)).hexdigest()


@pytest.fixture(scope="module")
def firmware(cross: Callable[[str], Cross]) -> Firmwares:
    return functools.cache(lambda board: Firmware(cross(board)))


@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize(("board", "model", "compiler", "flag_set"), list(builds()))
def test_build_is_right_and_fast_or_says_why_not(
    board, model, compiler, flag_set, kernel_modules: KernelModules, firmware: Firmwares, tmp_path
) -> None:
    archive, chosen = kernel_modules(board, model), FLAG_SETS[flag_set]
    flags = chosen.for_compiler(compiler, _THUMB[board])
    outcome = firmware(board).build_and_run(archive, compiler, flags, tmp_path)
    if not outcome.printed and flag_set in _REFUSALS:
        assert _REFUSALS[flag_set] in outcome.messages, outcome.messages[-2000:]
        return
    assert outcome.is_right, outcome.printed or outcome.messages[-2000:]
    warned = f"{model} may be much slower" in outcome.messages
    if not {"-O2", "-O3"} & {*flags}:
        warned |= "unless clang builds it with -O2" in outcome.messages
    if not chosen.instruments and not warned:
        assert outcome.instructions <= MAX_SLOWDOWN * archive.manifest.verification.instructions


@pytest.mark.parametrize(
    ("board", "model", "compiler"),
    [
        (M4, "hybrid", "clang"),
        *(
            pytest.param(*case, marks=pytest.mark.slow)
            for case in (
                *((board, "hybrid", "clang") for board in (M0, M55, RV32, "mps2-an500")),
                *((M55, model, "gcc") for model in ("hybrid", "real")),
            )
        ),
    ],
)
def test_flag_for_floats_stops_the_build_or_changes_no_instruction(
    board, model, compiler, kernel_modules: KernelModules, cross, tmp_path
) -> None:
    write_export(kernel_modules(board, model), tmp_path)
    command = [*cross(board).compiler(compiler), "-O2", "-c", f"{model}_model.c"]
    run(*command, "-o", "plain.o", cwd=tmp_path)
    for flag in _FLOAT_FLAGS[compiler]:
        made = tmp_path / f"with{flag}.o"
        said = run(*command, flag, "-o", made, check=False, cwd=tmp_path)
        if made.exists():
            assert digest_code(made) == digest_code(tmp_path / "plain.o"), flag
        else:
            assert f"error: {flag} changes the results" in said


@pytest.mark.slow
@pytest.mark.parametrize(
    ("compiler", "register"), [("gcc", "r7"), ("gcc", "r9"), ("gcc", "r10"), ("clang", "r9")]
)
def test_reserved_register_stops_the_build_or_is_left_alone(
    compiler, register, kernel_modules: KernelModules, cross, tmp_path
) -> None:
    write_export(kernel_modules(M4, "mixed"), tmp_path)
    command = [*cross(M4).compiler(compiler), "-O1", f"-ffixed-{register}", "-c", "mixed_model.c"]
    assert f"-ffixed-{register} reserves" in run(*command, cwd=tmp_path, check=False)
    run(*command, "-DTINYMLAAS_RESERVED_REGISTERS", cwd=tmp_path)
    code = run("arm-none-eabi-objdump", "-d", "-Mreg-names-raw", "mixed_model.o", cwd=tmp_path)
    assert "smlad" in code
    assert not re.search(rf"\b{register}\b", code)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "model"),
    [*((M4, model) for model in FAMILIES[M4]), (M55, "mixed"), ("mps2-an385", "mixed")],
)
def test_module_without_unaligned_accesses_runs_where_they_trap(
    board, model, kernel_modules: KernelModules, firmware: Firmwares, tmp_path
) -> None:
    archive = kernel_modules(board, model, "unaligned=off")
    refused = firmware(board).build_and_run(archive, "gcc", ["-O0"], tmp_path)
    assert "compile this file with -mno-unaligned-access" in refused.messages
    flags = ["-O2", "-mno-unaligned-access"]
    outcome = firmware(board).build_and_run(archive, "gcc", flags, tmp_path, traps_unaligned=True)
    assert outcome.is_right, outcome.printed
    assert "slower" not in outcome.messages


@pytest.mark.slow
def test_default_module_faults_where_unaligned_accesses_trap(
    kernel_modules: KernelModules, firmware: Firmwares, tmp_path
) -> None:
    archive = kernel_modules(M4, "mixed")
    outcome = firmware(M4).build_and_run(archive, "gcc", ["-O2"], tmp_path, traps_unaligned=True)
    assert "fault" in outcome.printed


def test_init_fails_if_the_fast_buffer_is_not_in_the_fast_ram(
    user: Cli, firmware: Firmwares, tmp_path
) -> None:
    model = ROOT / "examples/digits/digits_int8.tflite"
    options = ("--board", "nucleo-h743zi", "--option", "memories=two", "--first", "--json")
    ran = user("compile", model, *options, cwd=tmp_path)
    archive = read_archive((tmp_path / ran.json["module"]).read_bytes())
    readme = make_files(archive, *find_build_systems(["zephyr"]), PackageMetadata())[
        "README.md"
    ].decode()
    assert "*(.bss.tinymlaas_fast)" in readme
    assert "131,072 bytes at 0x20000000" in readme
    assert "> DTCMRAM" in readme
    assert ("CONFIG_FPU" in readme, "CPACR" in readme) == (True, False)
    assert f"`{archive.manifest.name}_self_test` in your production build" in readme
    compiler = archive.manifest.compiler
    compiler = compiler.model_copy(update={"options": {"fast-region": "sram_d2"}})
    other = replace(archive, manifest=archive.manifest.model_copy(update={"compiler": compiler}))
    readme = make_files(other, *find_build_systems(["zephyr"]), PackageMetadata())[
        "README.md"
    ].decode()
    assert "bytes at 0x30000000" in readme
    assert "dtcm" not in readme.lower()

    def start(archive, *flags: str) -> str:
        return firmware(M4).build_and_run(archive, "gcc", ["-O0", *flags], tmp_path).printed

    assert "the fast buffer is misplaced" in start(archive)  # QEMU's RAM is at 0x21000000
    assert "5 of 5" in start(archive, "-DTINYMLAAS_FAST_RAM_ANYWHERE")
    memory = tuple(
        region.model_copy(update={"origin": 0x21000000}) if region.name == "dtcm" else region
        for region in archive.manifest.target.memory
    )
    target = archive.manifest.target.model_copy(update={"memory": memory})
    moved = replace(archive, manifest=archive.manifest.model_copy(update={"target": target}))
    assert "5 of 5" in start(moved)

    units = sorted(tmp_path.glob("digits*.c"))  # which ask for an address that no process has
    (tmp_path / "desktop.c").write_text(
        f'#include "{archive.manifest.name}_self_test.h"\n'
        f"static _Alignas(64) char arena[{archive.manifest.name.upper()}_ARENA_BYTES];\n"
        f"int main(void) {{ return {archive.manifest.name}_self_test(arena); }}\n"
    )
    run("gcc", "desktop.c", *units, "-lm", "-o", "desktop", cwd=tmp_path)
    run(tmp_path / "desktop", cwd=tmp_path)


@pytest.mark.parametrize("name", ["digits", pytest.param("real", marks=pytest.mark.slow)])
def test_self_test_finds_a_wrong_output_and_is_linked_only_if_called(
    name: str, modules: Modules, tmp_path: Path
) -> None:
    library = exported(modules(name, "host"), "cmake", tmp_path)

    def build(call: str) -> tuple[str, str]:
        (library / "app.c").write_text(
            f'#include <stdio.h>\n#include "{name}_self_test.h"\n'
            f"static _Alignas(64) uint8_t arena[{name.upper()}_ARENA_BYTES];\n"
            f'int main(void) {{ printf("%d", (int){name}_{call}); }}'
        )
        flags = ("-O1", "-ffast-math", "-Iinclude", "app.c", f"lib/lib{name}.a", "-lm")
        run("gcc", *flags, cwd=library)
        return run(library / "a.out"), run("nm", "a.out", cwd=library)

    assert "self_test" not in build("init(arena)")[1]
    status, symbols = build("self_test(arena)")
    assert (status, f"{name}_self_test_input0" in symbols) == ("0", True)
    assert build("self_test(arena + 1)")[0] == "-1"
    header = library / f"include/{name}_self_test.h"
    first = re.compile(r"(_self_test_output0\[\].*\n\s*)(\d+,){4}")
    header.write_text(first.sub(r"\g<1>1,2,255,127,", header.read_text()))  # as a float, a NaN
    assert build("self_test(arena)")[0] == "1"
