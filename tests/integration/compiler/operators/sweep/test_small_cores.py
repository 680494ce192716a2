"""Every row of the table of kernels is right on AVR and MSP430."""

from __future__ import annotations

import pytest

from tests.integration.compiler.operators.sweep.families import check_every_row, parametrize_family


@pytest.mark.slow
@parametrize_family("small_cores")
def test_every_kernel_builds_and_equals_the_reference(core, toolchain, request):
    check_every_row(core, toolchain, request)
