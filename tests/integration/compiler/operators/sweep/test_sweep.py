"""Every row of the table of kernels builds with each toolchain, and equals the reference."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.compiler.operators.sweep.cases import Extent, Row, RowCases, list_rows
from tests.integration.compiler.operators.sweep.running import (
    SYSTEM,
    TARGETS,
    CaseRunner,
    use_toolchain,
)
from tests.support.optional import optional
from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.choice.table import FAST, KERNELS, Kernel
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.layers.features import FrontEndLayer
from tinymlaas.contract.device import Core
from tinymlaas.system.tool_paths import ZIG, ZIG_CAN_REPLACE
from tinymlaas.targets import xtensa
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

# The first core of each instruction set. The others get a sample, except with --every-combination.
_SWEPT_IN_ALL_SIZES = {
    *((core, SYSTEM) for core in ("m0+", "m4", "m55", "p4", "s3")),
    *((core, ZIG) for core in ("m4", "m55")),
}
# These get the kernels of a core that is swept, and have its instructions.
_LIKE_ANOTHER = {Core.CORTEX_M0, Core.RV32IMC, Core.HOST}


def _list_toolchains():
    for core, target in TARGETS.items():
        lacks_tools = family_of(target.core) is CoreFamily.XTENSA and not xtensa.tools_installed()
        skip = pytest.mark.skipif(lacks_tools, reason=optional("this distribution has no clang-22"))
        yield pytest.param(core, SYSTEM, marks=skip)
        if f"{record_of(target.core).tools.prefix}gcc" in ZIG_CAN_REPLACE:
            yield pytest.param(core, ZIG)


def _sweep(core: str, toolchain: str, rows: list[Row], extent: Extent, folder: Path, cache: Path):
    """Return the cases, and their faults."""
    target = TARGETS[core]
    with use_toolchain(toolchain):
        cases = [case for r in rows for case in RowCases(r, target, toolchain).list_cases(extent)]
        return cases, list(CaseRunner(target, folder, cache).find_faults(cases))


def _is_reached(row: Row) -> bool:
    return any(next(RowCases(row, target).list_first_cases(), None) for target in TARGETS.values())


@pytest.mark.slow
@pytest.mark.parametrize(("core", "toolchain"), list(_list_toolchains()))
def test_every_kernel_builds_and_equals_the_reference(core, toolchain, request, tmp_path, cache):
    extent = Extent.ASSEMBLY if (core, toolchain) in _SWEPT_IN_ALL_SIZES else Extent.SAMPLE
    if request.config.getoption("every_combination"):
        extent = Extent.ALL
    cases, faults = _sweep(core, toolchain, list_rows(), extent, tmp_path, cache)
    assert len({case.row for case in cases}) > len(KERNELS) / 2
    assert faults == []


@pytest.mark.skipif(not xtensa.tools_installed(), reason=optional("some rows need clang-22"))
def test_a_case_reaches_every_row():
    assert [str(row) for row in list_rows() if not _is_reached(row)] == [], "extend series.py"


def test_a_row_that_takes_no_case_is_noticed(monkeypatch):
    declining = Kernel(FAST, lambda *_: None)
    monkeypatch.setitem(KERNELS, layers.SoftmaxLayer, [declining, *KERNELS[layers.SoftmaxLayer]])
    assert not _is_reached(Row(layers.SoftmaxLayer, 0))
    assert _is_reached(Row(layers.SoftmaxLayer, 1))


def test_every_core_is_swept():
    assert {target.core for target in TARGETS.values()} == {*Core} - {Core.CUSTOM} - _LIKE_ANOTHER


def test_softmax_for_helium_is_right_in_all_sizes(tmp_path, cache):
    rows = [Row(layers.SoftmaxLayer, 0)]
    cases, faults = _sweep("m55", SYSTEM, rows, Extent.ALL, tmp_path, cache)
    assert {case.sides.depth for case in cases} >= {*range(1, 34), 4095}
    assert faults == []


def test_front_ends_for_helium_are_right_when_gcc_optimises_for_size(tmp_path, cache):
    """There gcc 12 has moved a vector's load before the stores of its later lanes."""
    first_cases = RowCases(Row(FrontEndLayer, 0), TARGETS["m55"]).list_first_cases()
    cases = [replace(case, level="-Os") for case in first_cases]
    assert any("nn_mel_mve.h" in case.code.library for case in cases)
    with use_toolchain(SYSTEM):
        assert list(CaseRunner(TARGETS["m55"], tmp_path, cache).find_faults(cases)) == []


@pytest.mark.parametrize(
    ("statement", "fault"),
    [
        ('__asm("no_such_instruction");', "rejects model.c"),
        ("__builtin_trap();", "the module failed"),
        ("for (int i = 0; i < 8; i++) ((volatile int8_t *)in)[i - 16] = 0;", "outside its arena"),
        ("out[0] = in[0];", "elements differ"),
    ],
    ids=["assembly", "crash", "overrun", "wrong"],
)
def test_a_faulty_kernel_is_found(statement, fault, monkeypatch, tmp_path, cache):
    faulty = Kernel(FAST, lambda layer, function, _: KernelCode(function, body_of([statement])))
    monkeypatch.setitem(KERNELS, layers.SoftmaxLayer, [faulty, *KERNELS[layers.SoftmaxLayer]])
    _, faults = _sweep("m4", SYSTEM, [Row(layers.SoftmaxLayer, 0)], Extent.SAMPLE, tmp_path, cache)
    assert any(fault in line for line in faults), faults
