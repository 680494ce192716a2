"""Every export computes its golden outputs, whichever compiler builds it and however."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.module.exports.builds import run
from tests.integration.module.exports.conftest import KernelModules
from tests.support.module.exports.kernel_models import FAMILIES
from tinymlaas.contract.device import Core
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import SYSTEMS
from tinymlaas.targets import catalog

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
_HANGS = ("arduino-mega2560", "digits", "clang", "-O0")  # the cause is unknown; see toolchains.md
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
                    marks = [pytest.mark.slow] * (case not in _QUICK)
                    marks += [pytest.mark.xfail(reason="never ends", run=False)] * (case == _HANGS)
                    yield pytest.param(*case, marks=marks)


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


@pytest.mark.pairwise(each=2)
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
def test_export_test_models_cover_the_specialised_kernels(board: str, sources: Sources) -> None:
    files = (file for model in FAMILIES[board] for file in sources(board, model)[0].glob("*.c"))
    text = "".join(file.read_text() for file in files)
    assert [sign for sign in _SIGNS[board].split() if sign not in text] == []


def test_every_core_is_in_a_family() -> None:
    assert {catalog.get(board).core for board in FAMILIES} == set(Core) - {
        Core.CUSTOM
    } - _LIKE_ANOTHER
