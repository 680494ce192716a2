"""Every export computes its golden outputs, whichever compiler builds it and however."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.module.exports.builds import run
from tests.integration.module.exports.conftest import KernelModules
from tests.integration.module.exports.cross import Cross
from tests.support.module.exports.kernel_models import FAMILIES, RECIPES
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.models.summary import inspect
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import SYSTEMS
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.with_tvm import generate

# What the C of a board's models has if they reach the kernels with assembly or intrinsics.
_DSP = "tk_product_1x4 tk_dense_4 tk_product_2x4 tk_sums_8x1 tk_winograd tk_depthwise_3x3 vldmia"
_DSP += " tk_depthwise_7x7"
_SIGNS = {
    "rpi-pico": '"+h" tk_gates_of tk_sums_1x4 nn_add_rows NN_TAP_S16 from[11] nn_larger_rank(rank0',
    "mps2-an386": f"{_DSP} qsub nn_dot_s16 nn_taps_s16 nn_gemm_s16 arm_convolve_wrapper_s8"
    " _group0 ssub8 sxtab16 smlald nn_product_w8 tk_three_taps _squares",
    "mps2-an500": _DSP,
    "mps2-an505": _DSP,
    "mps3-an547": "tk_product_vectors tk_product_s16 tk_depthwise_7x7 vmaxq_s8 tk_mve_conv"
    " tk_mve_dense tk_mve_depthwise tk_gates_of nn_tanh4 vmlaldavaq_s16 tk_copy_bytes"
    " vmladavaq_s16(sum vmulq_f32(vldrwq_f32(pixels vabsq_f32(x) nn_lstm_cell4 w8_0plus7"
    " tk_three_taps vqrdmlash.s32 _squares",
    "esp32-c3-devkitm-1": "tk_product_packed tk_fill_bytes",
    "arduino-mega2560": "nn_dot_s8 nn_far",
    "x86-64": "vpmaddwd wide_conv dot_conv wide_depthwise",
    "raspberry-pi-4": "arm_neon.h dot_conv",
    "beaglebone-black": "arm_neon.h",
    "banana-pi-f3": "vsetivli",
    "wasm": "wasm_simd128.h",
}
# These get the kernels of a core above, and have its instructions.
_LIKE_ANOTHER = {
    Core.CORTEX_M0,
    Core.RV32IMAC,
    Core.RV32IMAFC,
    Core.HOST,
    Core.XTENSA_LX6,
    Core.XTENSA_LX7,
}
_WITHOUT_GCC = ("msp-exp430fr5994", "wasm")  # Debian packages none for these
_LEVELS = ("-O0", "-Os", "-O2", "-O3")
# Debugging and profiling take a register, which Arm's assembly kernels have few of.
_FRAME_POINTER = ("-Og -fno-omit-frame-pointer",)
_SHORT_OF_REGISTERS = ("rpi-pico", "mps2-an386", "mps3-an547", "arduino-mega2560")
# Its softmax then takes arguments on the stack, which clang misreads on this chip.
_MISCOMPILED = ("arduino-mega2560", "digits", "clang", "-O0")
_STACK_ARGUMENT = """
void show(const char *text), leave(void);
long last(long a, long b, long c, long d, long e) { return e; }
int main(void) { show(last(1, 2, 3, 4, 5) == 5 ? "right\\n" : "misread\\n"), leave(); }
"""
_QUICK = {
    ("rpi-pico", "mixed", "gcc", "-Os"),
    ("rpi-pico", "real", "gcc", "-Os"),
    ("rpi-pico", "mixed", "clang", "-O0"),
    ("mps2-an386", "mixed", "gcc", "-O0"),
    ("mps2-an386", "mixed", "clang", "-Os"),
}
Sources = Callable[[str, str], list[Path]]


def builds():
    for board, models in FAMILIES.items():
        for model in models:
            for compiler in ("gcc", "clang")[board in _WITHOUT_GCC :]:
                for flags in _LEVELS + _FRAME_POINTER * (board in _SHORT_OF_REGISTERS):
                    case = (board, model, compiler, flags)
                    if case != _MISCOMPILED:
                        yield pytest.param(*case, marks=[pytest.mark.slow] * (case not in _QUICK))


def generate_source(board: str, model: str) -> str:
    """Return the C that a board's module of `model` has, without building the module."""
    recipe = RECIPES[model]
    inspection = inspect(recipe.make(), model)
    options = dict(option.split("=") for option in recipe.options)
    options["objective"] = recipe.objective
    target = catalog.get(board).capability_class()
    summary = inspection.summary
    return generate(
        inspection.model, summary.format, target, model, options, summary=summary
    ).source


@pytest.fixture(scope="module")
def sources(kernel_modules: KernelModules, tmp_path_factory: pytest.TempPathFactory) -> Sources:
    """A folder for each different set of C files among the exports of a model for a board."""

    @functools.cache
    def exported(board: str, model: str) -> list[Path]:
        archive, folder = kernel_modules(board, model), tmp_path_factory.mktemp(model)
        different = {}
        for system in (s for s in SYSTEMS if archive.manifest.target.core in s.cores):
            files = make_files(archive, system, PackageMetadata()).items()
            places = {Path(system.sources), Path(system.headers)}
            code = {(Path(path).name, text) for path, text in files if Path(path).parent in places}
            different.setdefault(frozenset(code), folder / system.name)
        for code, place in different.items():
            place.mkdir()
            for name, text in code:
                (place / name).write_bytes(text)
        return list(different.values())

    return exported


@pytest.mark.pairwise(each=1)
@pytest.mark.wide("mps2-an386-mixed-gcc--O0", "mps2-an386-mixed-clang--Os")
@pytest.mark.parametrize(("board", "model", "compiler", "flags"), list(builds()))
def test_every_export_computes_its_golden_outputs(
    board, model, compiler, flags, sources: Sources, cross, tmp_path
) -> None:
    assert sources(board, model)
    for each in sources(board, model):
        (tmp_path / each.name).mkdir()
        said = cross(board).golden(each, model, compiler, flags, tmp_path / each.name)
        assert re.search(rf"{model}: ([1-9]\d*) of \1 golden samples are right", said), said


@pytest.mark.parametrize(("cpu", "verdict"), [("atmega1284p", "right"), ("atmega2560", "misread")])
def test_clang_misreads_stack_arguments_on_an_avr_with_over_128_kib(cpu, verdict, tmp_path) -> None:
    """The manual says so. clang takes every return address to have two bytes."""
    chip = Cross(CapabilityClass(core=Core.AVR, cpu=cpu), tmp_path)
    objects = [*chip.start_up, tmp_path / "main.o"]
    (tmp_path / "main.c").write_text(_STACK_ARGUMENT)
    run(*chip.compiler("clang"), "-O0", "-c", "main.c", cwd=tmp_path)
    assert verdict in chip.link_and_run(objects, "main", tmp_path)


@pytest.mark.slow
def test_what_clang_miscompiles_there_is_right_on_a_smaller_avr(sources: Sources, tmp_path) -> None:
    board, model, compiler, flags = _MISCOMPILED
    (tmp_path / "start").mkdir()
    chip = Cross(CapabilityClass(core=Core.AVR, cpu="atmega1284p"), tmp_path / "start")
    said = chip.golden(sources(board, model)[0], model, compiler, flags, tmp_path)
    assert "5 of 5 golden samples are right" in said


@pytest.mark.parametrize(("compiler", "flags"), [("gcc", "-O3 -ffast-math"), ("clang", "-O2")])
def test_floats_are_rounded_as_they_were_verified(compiler, flags, sources: Sources, cross) -> None:
    """The example allows floats a tolerance, so it would seldom notice these instructions."""
    (folder,) = sources("mps2-an386", "hybrid")
    command = [*cross("mps2-an386").compiler(compiler), *flags.split(), "-S", "-o-"]
    code = run(*command, folder / "hybrid_model.c")
    # The functions that look for clang's flags fuse and divide on purpose, and never run.
    code = re.sub(r"(?ms)^(hybrid_check_\w+):.*?\.size\s+\1,", "", code)
    assert "vmul.f32" in code
    assert "vfma" not in code
    assert code.count("vdiv") >= 2  # by the largest value and by 127: no reciprocal serves


@pytest.mark.slow
@pytest.mark.parametrize("board", _SIGNS)
def test_export_test_models_cover_the_specialised_kernels(board: str) -> None:
    missing_signs = _SIGNS[board].split()
    for model in FAMILIES[board]:
        if missing_signs:
            source = generate_source(board, model)
            missing_signs = [sign for sign in missing_signs if sign not in source]
    assert missing_signs == []


def test_every_core_is_in_a_family() -> None:
    assert {catalog.get(board).core for board in FAMILIES} == set(Core) - {
        Core.CUSTOM
    } - _LIKE_ANOTHER
