"""The sweep reaches every row of the table of kernels and every core, and finds faulty kernels."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.compiler.operators.sweep.cases import Extent, Row, RowCases, list_rows
from tests.integration.compiler.operators.sweep.families import FAMILIES, sweep_rows
from tests.integration.compiler.operators.sweep.running import (
    SYSTEM,
    TARGETS,
)
from tests.support.optional import optional
from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.choice.table import FAST, KERNELS, Kernel
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.contract.device import Core
from tinymlaas.targets import xtensa

# These get the kernels of a core that is swept, and have its instructions.
_LIKE_ANOTHER = {Core.CORTEX_M0, Core.RV32IMC, Core.HOST}


def _is_reached(row: Row) -> bool:
    cores = dict.fromkeys(["m55", "m4", *TARGETS])  # most rows are for these, and a miss is slow
    return any(next(RowCases(row, TARGETS[core]).list_first_cases(), None) for core in cores)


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
    assert {core for cores in FAMILIES.values() for core in cores} == TARGETS.keys()
    assert all(Path(__file__).with_name(f"test_{family}.py").exists() for family in FAMILIES)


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
    rows = [Row(layers.SoftmaxLayer, 0)]
    _, faults = sweep_rows("m4", SYSTEM, rows, Extent.ONE, tmp_path, cache)
    assert any(fault in line for line in faults), faults
