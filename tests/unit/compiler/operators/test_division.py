"""DIV of int8 against TFLM, on all 65,536 pairs of operands."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.small_graphs import one_operator, tensor
from tinymlaas.contract.codes import Code
from tinymlaas.models.reference import IntegerReference
from tinymlaas.workers.build.inspection.sum_overflows import inspect_with_sums

EVERY = np.arange(-128, 128, dtype=np.int8)
PAIRS = [EVERY[None], EVERY[:, None]]
DIVIDEND = tensor((1, 256), "int8", 0.0157, -3)


def division(scale: float, zero: int = -128, fused: int = 0) -> bytes:
    operands = [DIVIDEND, tensor((256, 1), "int8", 0.0081, zero)]
    result = tensor((256, 256), "int8", scale, 7)
    return one_operator("DIV", operands, result, fused_activation_function=fused)


@pytest.mark.parametrize(
    ("scale", "zero", "fused"), [(0.0078, -128, 0), (0.11, 9, 3), (37.0, 127, 0), (1e-6, 0, 0)]
)
def test_module_and_interpreter_equal_tflm(
    scale: float, zero: int, fused: int, tmp_path: Path
) -> None:
    data = division(scale, zero, fused)
    wanted = Oracle(data).run(PAIRS, 1)
    assert_equal(compiled(data, tmp_path).run(PAIRS), wanted)
    assert_equal(IntegerReference(data).run(PAIRS), wanted)


@pytest.mark.parametrize("order", [1, -1])
def test_table_for_a_constant_operand_equals_tflm(order: int, tmp_path: Path) -> None:
    number = replace(tensor((1,), "int8", 0.02), data=np.int8([-77]))
    operands = [replace(DIVIDEND, shape=(512,)), number][::order]
    data = one_operator("DIV", operands, tensor((512,), "int8", 0.09))
    inputs = [np.tile(EVERY, 2)]
    assert_equal(compiled(data, tmp_path).run(inputs), Oracle(data).run(inputs, 1))


@pytest.mark.parametrize("scale", [0.004, 0.016, 0.03, 0.031, 0.06, 0.5])
def test_a_note_warns_exactly_where_tflm_gives_wrong_quotients(scale: float) -> None:
    data = division(scale)
    (got,) = Oracle(data).run(PAIRS, 1)
    real = 0.0157 * (EVERY + 3.0) / (0.0081 * (EVERY[1:, None] + 128.0))
    is_wrong = np.abs(got[1:] - np.clip(real / scale + 7, -128, 127)).max() > 1
    notes = inspect_with_sums(data, "model", {}, None).notes
    assert any(map(Code.DIVISION_FAULT.matches, notes)) == is_wrong == (scale > 0.03)
