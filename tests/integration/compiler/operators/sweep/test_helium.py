"""Every row of the table of kernels is right on a Cortex-M with Helium."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.integration.compiler.operators.sweep.cases import Extent, Row, RowCases
from tests.integration.compiler.operators.sweep.families import (
    check_every_row,
    parametrize_family,
    sweep_rows,
)
from tests.integration.compiler.operators.sweep.running import (
    SYSTEM,
    TARGETS,
    CaseRunner,
    use_toolchain,
)
from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.features import FrontEndLayer


@pytest.mark.slow
@parametrize_family("helium")
def test_every_kernel_builds_and_equals_the_reference(core, toolchain, request):
    check_every_row(core, toolchain, request)


def test_softmax_for_helium_is_right_in_all_sizes(tmp_path, cache):
    rows = [Row(layers.SoftmaxLayer, 0)]
    cases, faults = sweep_rows("m55", SYSTEM, rows, Extent.ALL, tmp_path, cache)
    assert {case.sides.depth for case in cases} >= {*range(1, 34), 4095}
    assert faults == []


def test_front_ends_for_helium_are_right_when_gcc_optimises_for_size(tmp_path, cache):
    """There gcc 12 has moved a vector's load before the stores of its later lanes."""
    first_cases = RowCases(Row(FrontEndLayer, 0), TARGETS["m55"]).list_first_cases()
    cases = [replace(case, level="-Os") for case in first_cases]
    assert any("nn_mel_mve.h" in case.code.library for case in cases)
    with use_toolchain(SYSTEM):
        assert list(CaseRunner(TARGETS["m55"], tmp_path, cache).find_faults(cases)) == []
