"""Float layers and quantised ONNX on simulated cores: their numbers, and what they cost."""

from __future__ import annotations

import pytest

from tests.integration.compiler.cores import M4, shared, slow_but
from tests.integration.compiler.measuring import measure
from tests.integration.compiler.twins import twin
from tests.support.compiler.float_builds import ALL
from tests.support.compiler.operators.hybrid_cases import CASES
from tests.support.graph.from_onnx.quantised_forms import assert_every_layer_within_one_step
from tinymlaas.compiler.integer_io import with_integer_io
from tinymlaas.workers.compilers.native import plugin as native

# Million instructions and bytes of arena that TVM's own scheduled loops need, with fma=on.
TVM_ALONE = {
    "kws": (6.78, 64_000),
    "ad": (0.659, 5_120),  # its input and its output
    "ic": (19.0, 131_072),
    "vww": (13.8, 221_184),
}


@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize("board", slow_but(M4, (M4, "mps3-an547", "rpi-pico")))
@pytest.mark.parametrize("name", slow_but("residual", ALL))
def test_float_layers_are_correct_on_simulated_cores(name, board, cache):
    assert measure(native, ALL[name](), board, cache).error < 1e-5


@pytest.mark.parametrize("name", slow_but("conv", CASES))
def test_dynamic_range_layers_are_bit_exact_with_litert(name, cache):
    assert measure(native, CASES[name].data(), M4, cache).error == 0


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize("name", TVM_ALONE)
def test_float_models_cost_no_more_than_with_tvm_alone(name, cache):
    found, (instructions, arena) = (
        measure(native, shared(f"{name}_fp32"), M4, cache, fma="on"),
        TVM_ALONE[name],
    )
    assert found.error < 1e-5
    assert found.instructions <= instructions * 1e6
    assert found.arena <= arena


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize("name", TVM_ALONE)
def test_equivalent_onnx_and_tflite_models_cost_the_same(name, cache, tmp_path):
    data = shared(f"{name}_int8")
    model, inputs = twin(data)
    assert_every_layer_within_one_step(model, tmp_path, inputs)
    models = (model, with_integer_io(model, "twin", {}).model, data)
    floats, ours, theirs = (measure(native, each, M4, cache) for each in models)
    for figure in ("instructions", "flash", "ram"):
        most = 1.05 * getattr(theirs, figure)
        assert getattr(ours, figure) <= most, figure
        if figure == "ram" and inputs[0].nbytes > most:  # the float input alone: of ad and vww
            beside = inputs[0].nbytes // (1 if name == "ad" else 4)  # its output, or its int8 form
            most = 1.05 * (inputs[0].nbytes + beside + theirs.ram - theirs.arena)
        assert getattr(floats, figure) <= most, figure
