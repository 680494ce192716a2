"""The float kernels for a Cortex-M with an FPU, on simulated cores and beside onnxruntime."""

from __future__ import annotations

import re
import subprocess

import numpy as np
import pytest

from tests.integration.compiler.fpu_layers import (
    cells,
    check,
    convolutions,
)
from tests.support.compiler.onnx_networks import Net, samples
from tests.support.compiler.operators.simulate import CORES, compile_for, simulate
from tinymlaas.module.toolchain.cflags import machine_flags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.workers.compilers.native import plugin

# The M33 has the M4's kernels. With `fma` against the default, the other assembly or plain C runs.
WAYS = [
    ("m4", {}),
    ("m7", {}),
    pytest.param("m33", {"fma": "on"}, marks=pytest.mark.slow),
    pytest.param("m7", {"fma": "off"}, marks=pytest.mark.slow),
]


@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize(("core", "options"), WAYS)
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2))])
def test_fpu_convolutions_and_pools_match_onnxruntime(seed, core, options, tmp_path):
    assert "_sliding" in check(convolutions(seed), CORES[core], options, tmp_path)


@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize(("core", "options"), WAYS)
@pytest.mark.parametrize(
    "size", [1, 7, *(pytest.param(n, marks=pytest.mark.slow) for n in (2, 26))]
)
def test_fpu_recurrent_cells_handle_ordinary_and_saturated_gates(size, core, options, tmp_path):
    model = cells(size, depth=3 if size % 2 else 4)
    source = check(model, CORES[core], options, tmp_path, scales=(1.0, 30.0, 1e30), tolerance=2e-5)
    assert "nn_exponentials" in source


def test_fpu_recurrent_cell_preserves_tiny_signals_and_its_state(tmp_path):
    """With an open forget gate and a closed input gate, the state must not drift at all."""
    n, start = Net(300, 1, 1), np.array([[[1e-12, 0.3, -40.0]]])
    bias = np.concatenate([np.repeat([-100.0, 100.0, 30.0, 1.0], 3), np.zeros(12)])[None]
    arrays = np.zeros((1, 12, 1)), np.zeros((1, 12, 3)), bias, "", start, start
    model = n.model(*n("LSTM", "x", *arrays, hidden_size=3, results=3)[1:])
    _, ran = simulate(model, CORES["m7"], tmp_path, [samples(model, 1)])
    ((hidden, cell),) = ran.outputs
    np.testing.assert_array_equal(cell.ravel(), start.astype("f4").ravel())
    np.testing.assert_allclose(hidden.ravel(), np.tanh(start).ravel(), rtol=1e-6)


@pytest.mark.parametrize(
    ("core", "options", "flags", "fused"),
    [
        ("m4", {}, ["-Os", "-ffp-contract=fast"], False),
        ("m33", {"fma": "on"}, ["-O2", "-ffp-contract=off"], True),
        ("m7", {}, ["-O0", "-ffp-contract=off"], True),
    ],
)
def test_fused_multiply_add_use_is_independent_of_user_flags(core, options, flags, fused, tmp_path):
    n, target = Net(1, 4, 16), CORES[core]
    model = n.model(n.dense(n("Flatten", n.conv("x", 4, 4, 3, pads=[1, 1])), 8, 64))
    compile_for(model, target, tmp_path, options)
    gcc = [toolchain_for(target.core).path("gcc"), *machine_flags(target), *flags]
    command = [*gcc, "-S", "-o", "-", tmp_path / "out" / "model.c"]
    assembly = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    used = set(re.findall(r"\bv(?:fma|mla|mul)\b", assembly))
    assert used == ({"vfma"} if fused else {"vmul"})


@pytest.mark.parametrize(
    ("core", "options", "forbidden"),
    [
        ("m4", {}, True),
        ("m33", {}, True),
        ("m4", {"fma": "on"}, False),
        ("m4", {"objective": "flash"}, False),
        ("m7", {}, False),
        ("m7", {"fma": "off"}, True),
        ("m55", {}, False),
    ],
)
def test_other_layers_allow_fused_multiply_add_where_faster_or_smaller(
    core, options, forbidden, tmp_path
):
    n = Net(1, 4, 4)
    defaults = {name: values[0] for name, values in plugin.describe().options.items()}  # as a job's
    model = n.model(n("MatMul", "x", "x"))
    _, compiled = compile_for(model, CORES[core], tmp_path, defaults | options)
    assert ("-ffp-contract=off" in compiled.cflags) == forbidden


def test_max_pool_without_an_fpu_orders_both_signs_infinity_and_nan(tmp_path):
    n = Net(1, 3, 5, 4)
    model = n.model(n("MaxPool", "x", kernel_shape=[3, 2], pads=[1, 0, 1, 1]))
    assert "= nn_larger_rank(" in check(
        model, CORES["rv32"], {}, tmp_path, scales=(1.0, -1e30, 0.0)
    )
