"""On the ESP32-S3's vector unit, int16 and the layers without weights equal TFLM bit for bit.

Two instructions serve only these kernels. Our model of EE.VMULAS.S16.ACCX follows the helper
``vmulas_accx_s3`` of Espressif's QEMU. EE.LDXQ.32 has the operands and the address with which
libwebsockets uses it, in ``lws_epd_direct_esp32_encode_16l``.
"""

from __future__ import annotations

import numpy as np
import pytest

from tests.integration.compiler.vector_layers import KINDS, Layers, random_layers
from tests.integration.compiler.vector_unit_runs import run_on_host, source_of
from tests.support.compiler.int8_graphs import S3, draw_samples, find_wrong_outputs, run_on_s3
from tests.support.compiler.operators.options import MulOptions, ReducerOptions
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import T
from tests.support.compiler.operators.simulate import compile_for, simulate
from tests.support.compiler.xtensa_tools import compile_with_gcc, with_tools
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

pytestmark = with_tools
ROUTINES = {
    "binary": ("tk_pie_add(x0 + at, copy", "tk_pie_mul(copy"),
    "matmul": ("tk_pie_dot16_", "tk_pie_centre("),
    "mean": ("tk_pie_sum_columns(", "tk_pie_sum_rows("),
    "table": ("tk_pie_look_up(",),
    "resize": ("tk_pie_blend(",),
    "conv_s16": ("tk_pie_split(",),
    "dense_s16": ("tk_pie_split(",),
    "transposed_s16": ("tk_pie_split(",),
}


@pytest.mark.parametrize("kind", KINDS)
def test_random_layers_equal_tflm(kind, tmp_path):
    count = {"binary": 24, "table": 3, "transposed_s16": 2}.get(kind, 8)
    assert run_on_s3(random_layers((kind,) * count, 0), tmp_path) == []
    assert [name for name in ROUTINES[kind] if name not in source_of(tmp_path)] == []


def test_their_plain_c_equals_tflm(tmp_path):
    assert run_on_host(random_layers(2 * KINDS, 1), tmp_path) == []


def test_gcc_accepts_their_assembly_without_optimisation(tmp_path):
    compile_for(random_layers(2 * KINDS, 1).to_bytes(), S3, tmp_path, {})
    assert "loopnez" in compile_with_gcc(tmp_path, "-DTK_PIE -O0 -fno-omit-frame-pointer")


def test_mul_rounds_as_tflm_at_every_shift(tmp_path):
    layers, sample = Layers(0), []
    for power in range(-16, 4):
        for factor, zero in ((1, 127), (1 - 2.0**-20, -128), (0.7, 3)):
            a, b = T((1, 256), "int8", 1.0, zero), T((4, 1), "int8", factor * 2.0**power, -128)
            layers.add("MUL", [a, b], T((4, 256), "int8", 1.0, 5), MulOptions(0))
            sample.append(np.arange(-128, 128, dtype=np.int8)[None])
            sample.append(np.array([[-127], [-125], [0], [127]], np.int8))
    data = layers.model.to_bytes()
    _, ran = simulate(data, S3, tmp_path, [sample])
    wanted = Oracle(data).run(sample, len(layers.model.outputs))
    np.testing.assert_array_equal(np.ravel(ran.outputs[0]), np.ravel(wanted))
    assert source_of(tmp_path).count("tk_pie_mul(x") > 50


@pytest.mark.parametrize("run", [run_on_s3, run_on_host])
def test_a_mean_whose_multiplier_is_below_a_half_equals_tflm(run, tmp_path):
    layers, axis = Layers(0), T((1,), "int32", data=np.array([1], np.int32))
    for scale in (0.9, 0.45, 0.22, 0.11):
        inputs = [T((1, 7, 96), "int8", 1.0, 3), axis]
        layers.add("MEAN", inputs, T((1, 96), "int8", scale), ReducerOptions(False))
    assert run(layers.model, tmp_path) == []
    assert source_of(tmp_path).count("tk_pie_sum_columns(in") == 4


@pytest.mark.parametrize("seed", [2, pytest.param(3, marks=pytest.mark.slow)])
def test_an_updatable_module_takes_other_weights_and_scales(seed):
    switches = Switches(updatable=True)
    models = [random_layers((*2 * KINDS, "binary", "binary"), seed, n) for n in (0, 1)]
    graphs = (to_graph(each.to_bytes(), ModelFormat.TFLITE, switches) for each in models)
    first, second = (to_program(each, switches) for each in graphs)
    built = build_updatable(first, S3)
    assert build_updatable(second, S3).source == built.source
    assert all(name in built.source for name in ("tk_pie_split", "tk_pie_dot16", "tk_pie_sum"))
    ran = run_with_weights_of(built, second, S3, draw_samples(models[1]))
    assert find_wrong_outputs(models[1], ran.outputs) == []


CHAINS = {"gated_chain": "tk_pie_mul(in", "chain_s16": "tk_pie_split("}


@pytest.mark.parametrize("kind", CHAINS)
def test_a_stream_equals_tflm_on_its_last_window(kind, tmp_path, cache):
    model, hop = random_layers((kind,), 4), 8
    found = add_stream_summary(inspect(model.to_bytes(), "model"), StreamRequest(hop=hop, axis=1))
    about = {"format": found.format, "summary": found.summary, "target": S3}
    task = CompileTask(name="net", model="model", kernels="portable", **about)
    compiled = plugin.compile(task, found.model, tmp_path)
    assert CHAINS[kind] in (tmp_path / "model.c").read_text()
    library = build_library(job_files.read(tmp_path), compiled, "net", S3)
    window = draw_samples(model)[0][0]
    hops = [[each] for each in np.split(window, window.shape[1] // hop, axis=1)]
    ran = run_module(library, "net", S3, compiled, hops, cache=cache)
    wanted = Oracle(model.to_bytes()).run([window], 1)
    np.testing.assert_array_equal(np.ravel(ran.outputs[-1]), np.ravel(wanted))


@pytest.mark.slow
@pytest.mark.parametrize("kind", CHAINS)
def test_strips_equal_tflm(kind, tmp_path):
    assert run_on_s3(random_layers((kind,), 4), tmp_path, {"max-ram": "11000"}) == []
    assert all(name in source_of(tmp_path) for name in ("_strips(", CHAINS[kind]))
