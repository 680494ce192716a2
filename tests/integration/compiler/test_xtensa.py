"""Modules for an ESP32 on the Xtensa instruction set, and on RV32 where its tools are missing."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from elftools.elf.elffile import ELFFile

from tests.integration.compiler.measuring import measure
from tests.support.compiler.float_builds import ALL
from tests.support.compiler.operators import random_weighted_operators as weighted
from tests.support.compiler.operators.core_cases import CASES
from tests.support.compiler.operators.random_cases import draw, merged, values
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model
from tests.support.compiler.operators.simulate import compile_for, simulate
from tests.support.compiler.xtensa_tools import ESP32, with_tools
from tinymlaas.compiler.memory import kernel_choice
from tinymlaas.contract.device import CapabilityClass, Core, Fpu
from tinymlaas.contract.module.stand_in import OTHER_CORE, XTENSA_MACHINE
from tinymlaas.module.toolchain.cross_compilers import archiver_for
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.toolchain.xtensa import compile_object
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import xtensa
from tinymlaas.workers.compilers.native import plugin as native


@pytest.fixture
def all_layers_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel_choice, "is_worth_fast_kernel", lambda *_: True)


def _samples(model: Model) -> list[list[np.ndarray]]:
    rng = np.random.default_rng(1)
    return [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(3)]


def _assert_as_tflm(model: Model, outputs) -> None:
    oracle = Oracle(model.to_bytes())
    for sample, got in zip(_samples(model), outputs, strict=True):
        for a, b in zip(got, oracle.run(sample, len(model.outputs)), strict=True):
            np.testing.assert_array_equal(a, b.reshape(a.shape))


def _weighted() -> Model:
    return merged([*draw(weighted.conv, 40)[-14:], *draw(weighted.dense, 20)[-6:]])


@with_tools
@pytest.mark.usefixtures("all_layers_large")
def test_mac16_kernels_equal_tflm(tmp_path: Path) -> None:
    model = _weighted()
    _, ran = simulate(model.to_bytes(), ESP32, tmp_path, _samples(model))
    assert (tmp_path / "out/model.c").read_text().count("tk_mac16_widen(") > 5
    assert ran.machine == XTENSA_MACHINE
    _assert_as_tflm(model, ran.outputs)


@pytest.mark.usefixtures("all_layers_large")
def test_plain_c_mac16_kernels_match_tflm_on_the_rv32_substitute(
    tmp_path: Path, cache: Path, monkeypatch
) -> None:
    """A library that was built without the tools also runs on RV32 once they are installed."""
    model = _weighted()
    monkeypatch.setattr(xtensa, "tools_installed", lambda: True)
    _, compiled = compile_for(model.to_bytes(), ESP32, tmp_path, {})
    assert "tk_mac16" in (tmp_path / "out/model.c").read_text()
    with monkeypatch.context() as patch:
        patch.setattr(xtensa, "tools_installed", lambda: False)
        library = build_library(job_files.read(tmp_path / "out"), compiled, "net", ESP32)
    ran = run_module(library, "net", ESP32, compiled, _samples(model), cache=cache)
    assert ran.machine == OTHER_CORE
    _assert_as_tflm(model, ran.outputs)


@pytest.mark.usefixtures("all_layers_large")
@pytest.mark.parametrize(("fpu", "installed"), [(Fpu.SINGLE, False), (Fpu.NONE, True)])
def test_xtensa_assembly_is_not_emitted_when_it_cannot_be_verified(
    fpu, installed, tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr(xtensa, "tools_installed", lambda: installed)
    model = merged(draw(weighted.conv, 40)[-4:])
    compile_for(model.to_bytes(), CapabilityClass(core=Core.XTENSA_LX7, fpu=fpu), tmp_path, {})
    assert "mac16" not in (tmp_path / "out/model.c").read_text()


@with_tools
def test_floats_use_the_fpu(cache: Path) -> None:
    boards = ("esp32-devkitc", "esp32-c3-devkitm-1")
    hard, soft = (measure(native, ALL["residual"](), board, cache) for board in boards)
    assert hard.error < 1e-5
    assert hard.instructions < soft.instructions / 3  # which sums in integers


@with_tools
@pytest.mark.slow
def test_every_operator_equals_tflm(tmp_path: Path) -> None:
    model = merged([draw(case, 12)[-1] for case in CASES])
    _, ran = simulate(model.to_bytes(), ESP32, tmp_path, _samples(model))
    assert ran.machine == XTENSA_MACHINE
    _assert_as_tflm(model, ran.outputs)


@with_tools
def test_a_choice_between_float_constants_compiles(tmp_path: Path) -> None:
    """LLVM 22 fails on it unless its combiner is off."""
    (tmp_path / "a.c").write_text("float f(float x, int k) { return x * (k < 3 ? .3f : .7f); }")
    clang = ["clang-22", *archiver_for(ESP32.core, objects=False).cflags(ESP32)]
    done = compile_object(clang, "a.c", "a.o", tmp_path, 60)
    assert done.returncode == 0, done.stderr


@with_tools
@pytest.mark.parametrize(("flags", "fused"), [((), 2), (("-ffp-contract=off",), 1)])
def test_plain_c_is_fused_unless_the_module_forbids_it(flags, fused, tmp_path: Path) -> None:
    body = "x[0] += x[1] * x[2]; x[3] = __builtin_fmaf(x[4], x[5], x[6]);"
    (tmp_path / "a.c").write_text(f"void f(float *x) {{ {body} }}")
    clang = ["clang-22", *archiver_for(ESP32.core, objects=False).cflags(ESP32), *flags]
    assert compile_object(clang, "a.c", "a.o", tmp_path, 60).returncode == 0
    with (tmp_path / "a.o").open("rb") as file:
        code = ELFFile(file).get_section_by_name(".text.f").data()
    assert code[2::3].count(0x4A) == fused  # the last byte of MADD.S
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.c", "a.o"]
