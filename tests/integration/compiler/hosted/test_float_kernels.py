"""The vector kernels of floats agree with onnxruntime, and with NumPy on extreme numbers."""

from __future__ import annotations

import math
import platform
import signal
import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.integration.compiler.hosted.cross_runs import ALL_BUT_VNNI, build_program, run_program
from tests.support.compiler.float_branches import MANY_CHANNELS, Branches, draw_branches
from tests.support.optional import optional
from tests.support.pairwise import choose_count
from tinymlaas.compiler.layers.formulas import ActivatedF32Layer, FormulaF32Layer
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.compilers.native.compile_model import build

pytestmark = pytest.mark.skipif(
    platform.machine() != "x86_64", reason=optional("needs an x86-64 machine")
)
OTHER_CORES = [Core.AARCH64, Core.ARMV7, Core.WASM32]
SANITIZERS = ("-O0", "-fsanitize=address,undefined", "-fno-sanitize-recover")
# A program that is built with these takes the processor to lack the extension in $LACKS.
HIDING_FLAGS = (
    *("-include", "stdlib.h"),
    '-D__builtin_cpu_supports(x)=(__builtin_cpu_supports(x) && strcmp(x, getenv("LACKS")))',
    "--param=avoid-fma-max-bits=0",  # a newer gcc leaves some sums of narrow vectors unfused
)
MAGNITUDES = [0, 1e-30, 1e-4, 0.3, 1, 3.9, 4.6, 9, 21, 44, 86, 88, 88.6, 89, 200, 1e9, 3e38, np.inf]
EXTREMES = np.float32([*MAGNITUDES, *np.negative(MAGNITUDES), np.nan])
CURVES = {
    "Elu": lambda x: np.where(x < 0, np.expm1(x), x),
    "Erf": np.vectorize(math.erf),
    "Exp": np.exp,
    "Gelu": lambda x: x / 2 * np.vectorize(math.erfc)(-x / math.sqrt(2)),
    "HardSwish": lambda x: x * np.clip(x / 6 + 0.5, 0, 1),
    "Mish": lambda x: x * np.tanh(np.logaddexp(x, 0)),
    "Sigmoid": lambda x: 1 / (1 + np.exp(-x)),
    "Tanh": np.tanh,
}


def compile_branches(branches: Branches, core: Core = Core.X86_64, **options: str):
    target = CapabilityClass(core=core)
    return build(branches.file(), "m_run", target, parse(options), fmt=ModelFormat.ONNX)


def run(branches: Branches, folder: Path, core: Core = Core.X86_64, *flags: str):
    """Return the outputs. On x86-64 they must be the same with and without AVX-512."""
    built = compile_branches(branches, core)
    inputs = dict(zip(built.program.inputs, branches.inputs.values(), strict=True))
    if core is not Core.X86_64:
        return list(run_program(built, folder, build_program(built, core, folder, *flags), inputs))
    build_program(built, core, folder, *flags, *HIDING_FLAGS)
    outputs, avx2_outputs = (
        list(run_program(built, folder, ["env", f"LACKS={extension}"], inputs))
        for extension in ("", "avx512bw")
    )
    for name, output, avx2_output in zip(branches.outputs, outputs, avx2_outputs, strict=True):
        np.testing.assert_array_equal(output, avx2_output, err_msg=name)
    return outputs


def check(branches: Branches, folder: Path, core: Core = Core.X86_64, *flags: str) -> None:
    reference = open_reference(branches.file(), ModelFormat.ONNX)
    expected_outputs = reference.run(list(branches.inputs.values()))
    outputs = run(branches, folder, core, *flags)
    for name, output, expected in zip(branches.outputs, outputs, expected_outputs, strict=True):
        tolerance = 1e-5 * max(abs(expected).max(), 1)
        np.testing.assert_allclose(output, expected.ravel(), 0, tolerance, err_msg=name)


def test_each_kind_of_layer_agrees_with_onnxruntime(tmp_path):
    check(draw_branches(0), tmp_path, Core.X86_64, "-O1")


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.parametrize("core", [Core.X86_64, *OTHER_CORES])
def test_random_layers_agree_with_onnxruntime_on_every_core(core, seed, tmp_path):
    check(draw_branches(seed), tmp_path, core)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("flag", ["-DNN_NO_VECTORS", "-DNDEBUG"])
@pytest.mark.parametrize("seed", [7, 8])
def test_kernels_have_no_undefined_behaviour(seed, flag, tmp_path):
    check(draw_branches(seed), tmp_path, Core.X86_64, flag, *SANITIZERS)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10, 10 + choose_count(2, long=4)))
def test_wide_layers_agree_with_onnxruntime(seed, tmp_path):
    check(draw_branches(seed, MANY_CHANNELS), tmp_path)


@pytest.mark.slow
def test_wide_vectors_stay_within_weights_that_are_packed_for_avx2(tmp_path):
    """Panels of 8 or 24 filters end in the middle of a vector, and the last ones may be missing."""
    branches = Branches(14)
    for side, channels, filters in ((16, 72, 72), (12, 128, 40), (40, 17, 24), (16, 32, 120)):
        x = branches.add_input(1, channels, side, side)
        for window, pads in (((3, 3), [1] * 4), ((1, 1), [0] * 4)):
            y = branches.add_convolution(x, channels, filters, window, pads=pads)
            branches.outputs.append(y)
    check(branches, tmp_path, Core.X86_64, *SANITIZERS)
    source = (tmp_path / "model.c").read_text()
    assert "wide_load_halves(panel" in source
    assert "wide_load_halves(w +" in source


@pytest.mark.slow
def test_a_processor_without_avx512_meets_none_of_its_instructions(tmp_path):
    branches = draw_branches(0)
    built = compile_branches(branches)
    build_program(built, Core.X86_64, tmp_path)
    inputs = dict(zip(built.program.inputs, branches.inputs.values(), strict=True))
    outputs, haswell_outputs = (
        np.concatenate(list(run_program(built, tmp_path, runner, inputs)))
        for runner in ([], ["qemu-x86_64", "-cpu", "Haswell"])
    )
    assert "WIDE_KERNEL(product" in built.source
    np.testing.assert_allclose(haswell_outputs, outputs, 0, 1e-4)


@pytest.mark.slow
def test_floats_use_avx512_without_vnni_and_need_only_what_they_ask_for(tmp_path):
    """The assembler refuses other extensions. A Haswell that claims AVX-512 stops at its use."""
    built = compile_branches(draw_branches(0))
    extensions = "-Wa,-march=generic64+avx2+fma+avx512f+avx512bw+avx512vl"
    build_program(built, Core.X86_64, tmp_path, extensions, ALL_BUT_VNNI)
    with pytest.raises(subprocess.CalledProcessError) as stop:
        list(run_program(built, tmp_path, ["qemu-x86_64", "-cpu", "Haswell"], {}))
    assert stop.value.returncode == -signal.SIGILL


@pytest.mark.slow
def test_threads_share_large_layers(tmp_path, monkeypatch):
    branches = Branches(9)
    branches.draw_winograd((41, 50), 32)
    branches.draw_winograd((12, 12), 128)
    x = branches.add_convolution(branches.add_input(2, 64, 19, 21), 64, 64, (3, 3))
    branches.outputs.append(branches.add_node("Tanh", x))
    for sides, channels, groups in ((45, 40, 1), (5, 300, 1), (70, 32, 32), (9, 400, 8)):
        x = branches.add_input(1, channels, sides, sides)
        y = branches.add_convolution(x, channels, channels, (2, 5), group=groups)
        branches.outputs.append(branches.add_node("Tanh", y))
    operands = branches.add_input(2, 131, 90), branches.add_input(2, 90, 101)
    branches.outputs.append(branches.add_node("Elu", branches.add_node("MatMul", *operands)))
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    check(branches, tmp_path, Core.X86_64, "-fopenmp")
    bodies = [code.body.statements for _, _, code in compile_branches(branches).module.live_steps()]
    assert sum("#pragma omp" in body for body in bodies) == len(branches.outputs)


@pytest.mark.parametrize(
    "core", [Core.X86_64, *(pytest.param(core, marks=pytest.mark.slow) for core in OTHER_CORES)]
)
def test_curves_take_extreme_arguments(core, tmp_path):
    branches = Branches(0)
    x = branches.add_input(data=EXTREMES)
    branches.outputs = [branches.add_node(operator, x) for operator in CURVES]
    branches.outputs.append(branches.add_node("Mul", x, branches.add_node("Sigmoid", x)))
    functions = {**CURVES, "SiLU": lambda x: x * CURVES["Sigmoid"](x)}
    for name, output in zip(functions, run(branches, tmp_path, core), strict=True):
        with np.errstate(all="ignore"):
            expected = functions[name](EXTREMES.astype(np.float64)).astype(np.float32)
        # The model's own formula for hard swish overflows, as in the scalar kernel.
        compared = (np.float32(3e38) != EXTREMES) | (name != "HardSwish")
        np.testing.assert_allclose(output[compared], expected[compared], 2e-6, 5e-7, err_msg=name)


def test_nan_and_infinities_reach_only_their_own_rows_and_windows(tmp_path):
    rows = np.random.default_rng(0).normal(size=(5, 11))
    rows[0, 10], rows[1, 3], rows[2, 9], rows[3, 0] = np.nan, np.inf, -np.inf, 3e38
    branches = Branches(0)
    x = branches.add_input(data=rows)
    branches.outputs.append(branches.add_node("Softmax", x))
    branches.outputs.append(branches.add_node("ReduceMax", x, branches.add_constant(np.int64([1]))))
    image = branches.add_input(data=rows.T.reshape(1, 11, 1, 5))
    branches.outputs.append(branches.add_node("MaxPool", image, kernel_shape=[1, 2]))
    softmax, largest, pooled = run(branches, tmp_path)
    with np.errstate(invalid="ignore"):
        powers = np.exp(rows - rows.max(axis=1, keepdims=True))
    np.testing.assert_allclose(softmax, (powers / powers.sum(axis=1)[:, None]).ravel(), 1e-5)
    np.testing.assert_array_equal(largest, np.float32(rows.max(axis=1)))
    np.testing.assert_array_equal(pooled, np.float32(np.maximum(rows[1:], rows[:-1]).T.ravel()))


def test_one_extreme_input_does_not_spoil_its_neighbours_in_winograds_patch(tmp_path):
    branches = Branches(0)
    images = branches.rng.normal(size=(6, 16, 16, 16))
    images[1:5, 15, 6, 6] = np.nan, np.inf, 1e30, 1e6
    images[5] *= 1000
    y = branches.add_convolution(branches.add_input(data=images), 16, 16, (3, 3))
    branches.outputs.append(y)
    (output,) = run(branches, tmp_path)
    assert "vec_winograd_inputs(&shape" in (tmp_path / "model.c").read_text()
    weights, bias = (np.frombuffer(x.raw_data, np.float32) for x in branches.constants)
    windows = np.lib.stride_tricks.sliding_window_view(images, (3, 3), axis=(2, 3))
    sums = np.einsum("nchwyx,ocyx->nohw", windows, weights.reshape(16, 16, 3, 3))
    expected = sums + bias[:, None, None]
    output = output.reshape(expected.shape)
    np.testing.assert_allclose(output[:5], expected[:5], 1e-4, 2e-5)
    np.testing.assert_allclose(output[5], expected[5], 0, 2e-2)


def test_fma_off_forbids_winograd():
    branches = Branches(0)
    branches.draw_winograd((16, 16), 32)
    assert "winograd" in compile_branches(branches).source
    assert "winograd" not in compile_branches(branches, fma="off").source


def test_silu_and_a_residual_join_their_convolution():
    branches = Branches(0)
    x = branches.add_node("Relu", branches.add_input(1, 8, 6, 6))
    y = branches.add_convolution(x, 8, 8, (1, 1))
    y = branches.add_node("Mul", y, branches.add_node("Sigmoid", y))
    branches.outputs.append(branches.add_node("Add", x, y))
    layers = [step.layer for step in compile_branches(branches).program.steps]
    (activated,) = (layer for layer in layers if isinstance(layer, ActivatedF32Layer))
    assert [term.kind for term in activated.formula.terms] == ["logistic", "mul", "add"]


def test_a_joined_product_is_rounded_before_it_is_subtracted(tmp_path):
    """A fused multiply-add would leave the rounding error, whose root is NaN half of the time."""
    branches = Branches(0)
    values = branches.rng.normal(size=19).astype(np.float32)
    x, squares = branches.add_input(data=values), branches.add_input(data=values * values)
    difference = branches.add_node("Sub", squares, branches.add_node("Mul", x, x))
    branches.outputs.append(branches.add_node("Sqrt", difference))
    (step,) = compile_branches(branches).program.steps
    assert isinstance(step.layer, FormulaF32Layer)
    assert not run(branches, tmp_path)[0].any()
