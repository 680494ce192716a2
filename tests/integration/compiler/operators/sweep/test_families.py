"""Each family of fast kernels computes the usual layers right, in a simulator or on this machine.

This is the sweep's smallest form, for `make test`.
"""

from __future__ import annotations

import pytest

from tests.integration.compiler.operators.sweep.cases import Extent, list_rows
from tests.integration.compiler.operators.sweep.families import skip_without_tools, sweep_rows
from tests.integration.compiler.operators.sweep.running import SYSTEM
from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.layers.float32 import ConvF32Layer

_USUAL_LAYERS = (layers.ConvLayer, layers.DenseLayer, ConvF32Layer)
_CORES_AND_FAMILIES = [
    ("m0+", KernelFamily.FAST),
    ("m0+", KernelFamily.SOFT_FLOAT),
    ("m4", KernelFamily.FAST),
    ("m55", KernelFamily.FAST),
    ("rv32", KernelFamily.FAST),
    ("p4", KernelFamily.P4_VECTOR_UNIT),
    ("s3", KernelFamily.VECTOR_UNIT),
    ("avr", KernelFamily.SMALL_CORE),
    ("x86-64", KernelFamily.SIMD),
]


@pytest.mark.parametrize(
    ("core", "family"),
    [
        pytest.param(core, family, id=f"{core}-{family.name}", marks=skip_without_tools(core))
        for core, family in _CORES_AND_FAMILIES
    ],
)
def test_fast_kernels_of_usual_layers_equal_the_reference(core, family, tmp_path, cache):
    rows = [row for row in list_rows() if row.kind in _USUAL_LAYERS and row.kernel.family is family]
    cases, faults = sweep_rows(core, SYSTEM, rows, Extent.ONE, tmp_path, cache)
    assert cases
    assert faults == []
