"""The fast kernels of PRELU, of ADD, SUB and MUL with broadcasting, and of MEAN equal TFLM."""

from __future__ import annotations

import numpy as np
import pytest

from tests.integration.compiler.cores import MAIN_CORES, TARGETS
from tests.integration.compiler.vector_layers import Layers, random_layers
from tests.integration.compiler.vector_unit_runs import run_on_host, source_of
from tests.support.compiler.int8_graphs import draw_samples, find_wrong_outputs, run_on_s3
from tests.support.compiler.operators.options import MulOptions, ReducerOptions
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import T
from tests.support.compiler.operators.simulate import CORES, simulate
from tests.support.compiler.xtensa_tools import with_tools
from tests.support.updatable import build_updatable, run_with_weights_of
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native import plugin

OTHER_CORES = [pytest.param(core, marks=pytest.mark.slow) for core in ("m0+", "m7", "rv32")]
KINDS = ("prelu", "prelu", "repeated_operand", "repeated_operand", "mean_of_any_axes")
SCALAR = ("tk_lines_of_prelu(net", "tk_lines_of_mul(net", "tk_lines_of_add(net")
ROUTINES = {
    "m4": (*SCALAR, "b1 = b[1]", "tk_add_bytes(&even", "tk_sum_bytes(sum"),
    "m55": (
        "tk_helium_lines_prelu_",
        "vdupq_n_s32(lines0.",
        "tk_helium_lines_mul_",
        "tk_lines_of_add(n",
        "vmlas.s32 q0, %q[first]",
        "tk_requantize4(sums",
        "vmladavaq_s8(sum, vldrbq",
    ),
    "s3": ("tk_pie_lines_prelu(in", "tk_pie_lines_mul(in"),
}


@pytest.mark.parametrize("core", MAIN_CORES + OTHER_CORES)
def test_random_layers_equal_tflm(core, tmp_path):
    model = random_layers(8 * KINDS, 0)
    _, ran = simulate(model.to_bytes(), TARGETS[core], tmp_path, draw_samples(model))
    assert find_wrong_outputs(model, ran.outputs) == []
    assert [name for name in ROUTINES.get(core, SCALAR) if name not in source_of(tmp_path)] == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("core", MAIN_CORES)
def test_more_random_layers_equal_tflm(core, seed, tmp_path):
    model = random_layers(10 * KINDS, seed)
    _, ran = simulate(model.to_bytes(), TARGETS[core], tmp_path, draw_samples(model))
    assert find_wrong_outputs(model, ran.outputs) == []


@pytest.mark.slow
@pytest.mark.parametrize("core", MAIN_CORES)
def test_their_plain_c_equals_tflm(core, tmp_path):
    assert run_on_host(random_layers(3 * KINDS, 4), tmp_path, TARGETS[core]) == []


@pytest.mark.parametrize("core", MAIN_CORES)
def test_products_equal_tflm_for_every_pair_of_inputs(core, tmp_path):
    layers = Layers(0)
    # Powers of two make ties, which show how each sign is rounded.
    for name, scale, zeros in (("PRELU", 0.61, (9, -128)), ("MUL", 1.0, (-3, 20))):
        inputs = [T((256, 256), "int8", 1.0, zeros[0]), T((256,), "int8", 2.0**-7, zeros[1])]
        table = MulOptions(0) if name == "MUL" else None
        layers.add(name, inputs, T((256, 256), "int8", scale, -7), table)
    every = np.arange(-128, 128, dtype=np.int8)
    sample = [every[:, None].repeat(256, 1), every] * 2
    data = layers.model.to_bytes()
    _, ran = simulate(data, TARGETS[core], tmp_path, [sample])
    np.testing.assert_array_equal(np.ravel(ran.outputs[0]), np.ravel(Oracle(data).run(sample, 2)))
    assert all(f"tk_lines_of_{kind}" in source_of(tmp_path) for kind in ("prelu", "mul"))


def test_sums_of_the_least_and_the_greatest_inputs_outgrow_16_bits(tmp_path):
    layers = Layers(0)
    for terms in (256, 257, 600):
        inputs = [T((1, terms, 6), "int8", 1.0, 0), T((1,), "int32", data=np.array([1], np.int32))]
        layers.add("MEAN", inputs, T((1, 6), "int8", 1.1), ReducerOptions(False))
    row = np.array([-128, 127, 127, -128, -128, 127], np.int8)
    sample = [np.tile(row, (1, terms, 1)) for terms in (256, 257, 600)]
    data = layers.model.to_bytes()
    _, ran = simulate(data, CORES["m4"], tmp_path, [sample])
    np.testing.assert_array_equal(np.ravel(ran.outputs[0]), np.ravel(Oracle(data).run(sample, 3)))
    assert source_of(tmp_path).count("tk_add_bytes(&even") == 3


@with_tools
def test_a_mean_of_few_rows_uses_the_vector_unit(tmp_path):
    layers = Layers(0)
    for terms, results in ((3, 16), (4, 49), (5, 200)):
        axis = T((1,), "int32", data=np.array([1], np.int32))
        inputs = [T((16, terms, results), "int8", 1.0, 3), axis]
        layers.add("MEAN", inputs, T((16, results), "int8", 0.7, -9), ReducerOptions(False))
    assert run_on_s3(layers.model, tmp_path) == []
    assert source_of(tmp_path).count("tk_pie_sum_columns(in") == 3


@pytest.mark.slow
@pytest.mark.parametrize("core", MAIN_CORES + OTHER_CORES[-1:])
def test_an_updatable_module_takes_other_slopes_and_scales(core):
    switches = Switches(updatable=True)
    models = [random_layers(4 * KINDS, 5, training) for training in (0, 1)]
    graphs = (to_graph(each.to_bytes(), ModelFormat.TFLITE, switches) for each in models)
    first, second = (to_program(each, switches) for each in graphs)
    built = build_updatable(first, TARGETS[core])
    assert build_updatable(second, TARGETS[core]).source == built.source
    assert "tk_lines_of_prelu" in built.source
    ran = run_with_weights_of(built, second, TARGETS[core], draw_samples(models[1]))
    assert find_wrong_outputs(models[1], ran.outputs) == []


@pytest.mark.slow
@pytest.mark.parametrize("core", MAIN_CORES)
def test_a_stream_equals_tflm_on_its_last_window(core, tmp_path, cache):
    model = random_layers(("prelu_chain",), 6)
    hop = 8
    found = add_stream_summary(inspect(model.to_bytes(), "model"), StreamRequest(hop=hop, axis=1))
    task = CompileTask(
        name="net",
        model="model",
        kernels="portable",
        format=found.format,
        summary=found.summary,
        target=TARGETS[core],
    )
    compiled = plugin.compile(task, found.model, tmp_path)
    assert "tk_lines_of_prelu" in (tmp_path / "model.c").read_text()
    library = build_library(job_files.read(tmp_path), compiled, "net", task.target)
    window = draw_samples(model)[0][0]
    hops = [[each] for each in np.split(window, window.shape[1] // hop, axis=1)]
    ran = run_module(library, "net", task.target, compiled, hops, cache=cache)
    wanted = Oracle(model.to_bytes()).run([window], 1)
    np.testing.assert_array_equal(np.ravel(ran.outputs[-1]), np.ravel(wanted))
