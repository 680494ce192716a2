"""The tuned kernels of pools, and of MEAN and SUM of int16, equal TFLM bit for bit."""

from __future__ import annotations

import numpy as np
import pytest

from tests.integration.compiler.cores import MAIN_CORES, TARGETS
from tests.integration.compiler.vector_layers import Layers, random_layers
from tests.integration.compiler.vector_unit_runs import run_on_host, source_of
from tests.support.compiler.int8_graphs import S3, draw_samples, find_wrong_outputs, run_on_s3
from tests.support.compiler.operators.options import Pool2DOptions, ReducerOptions
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import T
from tests.support.compiler.operators.simulate import compile_for, simulate
from tests.support.compiler.xtensa_tools import compile_with_gcc, with_tools
from tests.support.updatable import build_updatable, run_with_weights_of
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat

KINDS = ("pool", "pool", "mean_s16")
ROUTINES = {
    "m4": ("sum1 += first_pair >> 16", "tk_smlad(tk_load(in", "v1 += word >> 16", "tk_max16(v0"),
    "m55": ("sums = vaddq_s32(sums, vldrhq_s32(", "vmladavaq_s16(sum", "vmaxq_s16(v0"),
    "s3": (
        "tk_pie_sum_columns_s16(in",
        "tk_pie_sum_rows_s16(in",
        "ee.vmax.s16 q2, q2, q3",
        "ee.vmax.s8 q2, q2, q3",
        "ee.vmulas.s16.qacc q3, q5",
        "ee.vzip.8 q3, q0",
        "is_direct = 0",
    ),
}
_VALID = 1


def _check_sample(layers: Layers, sample: list[np.ndarray], core: str, folder) -> None:
    model = layers.model.to_bytes()
    _, run = simulate(model, TARGETS[core], folder, [sample])
    expected = Oracle(model).run(sample, len(sample))
    for actual_output, expected_output in zip(run.outputs[0], expected, strict=True):
        np.testing.assert_array_equal(actual_output.ravel(), expected_output.ravel())


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2))])
@pytest.mark.parametrize("core", MAIN_CORES)
def test_random_layers_equal_tflm(core, seed, tmp_path):
    model = random_layers(16 * KINDS, seed)
    _, run = simulate(model.to_bytes(), TARGETS[core], tmp_path, draw_samples(model))
    assert find_wrong_outputs(model, run.outputs) == []
    assert [name for name in ROUTINES[core] if name not in source_of(tmp_path)] == []


@pytest.mark.slow
@pytest.mark.parametrize("core", MAIN_CORES)
def test_their_plain_c_equals_tflm(core, tmp_path):
    assert run_on_host(random_layers(12 * KINDS, 3), tmp_path, TARGETS[core]) == []


@with_tools
@pytest.mark.slow
def test_gcc_accepts_their_assembly_without_optimisation(tmp_path):
    compile_for(random_layers(12 * KINDS, 3).to_bytes(), S3, tmp_path, {})
    assert "a14" in compile_with_gcc(tmp_path, "-DTK_PIE -O0 -fno-omit-frame-pointer")


@with_tools
def test_the_vector_unit_rounds_averages_next_to_a_half_at_both_ends_of_the_type(tmp_path):
    """Those are the first to go wrong if a factor is too short, or an accumulator overflows."""
    layers = Layers(0)
    sample = []
    vector_counts = {"int8": (32, 49, 64, 90), "int16": (1, 2, 3, 7, 8, 181, 250, 512, 724, 1024)}
    scalar_counts = {"int8": (91, 300), "int16": (1025,)}
    for dtype, counts in [*vector_counts.items(), *scalar_counts.items()]:
        limits = np.iinfo(dtype)
        for count in counts:
            halves = np.array([limits.min, -1, 0, limits.max - 1]) * count + count // 2
            ends = np.array([limits.min, limits.max]).repeat(4) * count
            sums = np.tile([*np.add.outer(halves, [0, 1]).ravel(), *ends], 2)
            image = ((sums + np.arange(count)[:, None]) // count).astype(dtype)[None, None]
            options = Pool2DOptions(_VALID, 1, 1, count, 1, 0)
            result = T((1, 1, 1, len(sums)), dtype, 1.0)
            layers.add("AVERAGE_POOL_2D", [T(image.shape, dtype, 1.0)], result, options)
            sample.append(image)
    _check_sample(layers, sample, "s3", tmp_path)
    assert source_of(tmp_path).count("_pieces(corner") == sum(map(len, vector_counts.values()))


@pytest.mark.parametrize("core", MAIN_CORES)
def test_long_sums_of_the_least_and_the_greatest_int16_do_not_overflow(core, tmp_path):
    layers = Layers(0)
    sample = []
    row = np.array([-32768, 32767, 32767, -32768], np.int16)
    # From 2^14 terms on, the double of a sum may not fit 32 bits.
    for terms, axis in ((2**14 - 1, 0), (2**15 + 9, 0), (2**14, 1)):
        image = np.tile(row, (terms, 1)) if axis == 0 else np.tile(row[:2, None], (1, terms))
        inputs = [T(image.shape, "int16", 1.0), T((1,), "int32", data=np.array([axis], np.int32))]
        result = T((image.shape[1 - axis],), "int16", 1.1)
        layers.add("MEAN", inputs, result, ReducerOptions(False))
        sample.append(image)
    _check_sample(layers, sample, core, tmp_path)


@with_tools
@pytest.mark.slow
def test_pools_on_the_vector_unit_equal_tflm_in_a_module_with_little_ram(tmp_path):
    layers = Layers(0)
    layers.pooled_chain_s16()
    assert run_on_s3(layers.model, tmp_path, {"max-ram": "14000"}) == []
    assert "_pieces(corner" in source_of(tmp_path)
    assert "strip" in source_of(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("core", MAIN_CORES)
def test_an_updatable_module_takes_other_scales_and_bounds(core):
    switches = Switches(updatable=True)
    models = [random_layers(10 * KINDS, 4, training) for training in (0, 1)]
    graphs = (to_graph(model.to_bytes(), ModelFormat.TFLITE, switches) for model in models)
    first, second = (to_program(graph, switches) for graph in graphs)
    built = build_updatable(first, TARGETS[core])
    assert build_updatable(second, TARGETS[core]).source == built.source
    assert ROUTINES[core][0] in built.source
    run = run_with_weights_of(built, second, TARGETS[core], draw_samples(models[1]))
    assert find_wrong_outputs(models[1], run.outputs) == []
