"""Whole modules with long windows of few channels, and depth multipliers, equal TFLM."""

from __future__ import annotations

import re

import pytest

from tests.integration.compiler.vector_layers import random_layers
from tests.integration.compiler.vector_unit_runs import (
    ESP32,
    run_on_host,
    run_without_vector_unit,
    source_of,
)
from tests.support.compiler.int8_graphs import (
    P4,
    S3,
    Network,
    draw_samples,
    find_wrong_outputs,
    random_signal_graph,
)
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.simulate import CORES, simulate
from tests.support.compiler.xtensa_tools import with_tools
from tests.support.updatable import build_updatable, run_with_weights_of
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat

pytestmark = with_tools
_TARGETS = {"s3": S3, "p4": P4, "esp32": ESP32, "m4": CORES["m4"], "m55": CORES["m55"]}


def draw_model(first: int, count: int, training: int = 0):
    graphs = [random_signal_graph(seed, training) for seed in range(first, first + count)]
    return merged([*graphs, random_layers(("signal_s16",) * (count // 3), first, training)])


def list_targets(*quick: str) -> list:
    marks = {name: () if name in quick else pytest.mark.slow for name in _TARGETS}
    return [pytest.param(_TARGETS[name], id=name, marks=marks[name]) for name in _TARGETS]


@pytest.mark.parametrize("count", [6, pytest.param(24, marks=pytest.mark.slow)])
@pytest.mark.parametrize("target", list_targets("s3", "p4"))
def test_raw_signals_equal_tflm(target, count, tmp_path):
    model = draw_model(count, count)
    _, ran = simulate(model.to_bytes(), target, tmp_path, draw_samples(model))
    assert find_wrong_outputs(model, ran.outputs) == []
    assert "_segment(" in source_of(tmp_path)
    assert ("tk_pie_repeat_" in source_of(tmp_path)) == (target in (S3, P4))


@pytest.mark.parametrize("target", [S3, P4], ids=["s3", "p4"])
def test_depthwise_layers_are_gathered_or_repeated_only_where_that_is_faster(target, tmp_path):
    layers = (  # the input's shape, the window, and the depth multiplier
        ((8, 6, 64), (8, 1), 1),  # fits the budget as it is
        ((4, 300, 16), (4, 1), 1),
        ((4, 400, 8), (4, 1), 2),
        ((4, 50, 4), (4, 1), 6),  # would copy each input on its own, for one product
        ((1, 90, 5), (1, 9), 3),
    )
    networks = (
        Network(3, (1, *shape)).conv(None, window, padding=1, multiplier=multiplier)
        for shape, window, multiplier in layers
    )
    model = merged([network.finish() for network in networks])
    _, ran = simulate(model.to_bytes(), target, tmp_path, draw_samples(model))
    assert find_wrong_outputs(model, ran.outputs) == []
    pattern = r"void tk_pie_depthwise_\w+_of_(\d+)_by_\d+(_times_\d+)?(_turned)?"
    kernels = {"".join(parts) for parts in re.findall(pattern, source_of(tmp_path))}
    assert kernels == {"64", "16_turned", "8_times_2_turned", "5_times_3"}


@pytest.mark.parametrize("target", list_targets("m4"))
def test_an_updatable_module_takes_other_weights_and_scales(target):
    models = [draw_model(40, 6, training) for training in (0, 1)]
    switches = Switches(updatable=True)
    graphs = (to_graph(model.to_bytes(), ModelFormat.TFLITE, switches) for model in models)
    first, second = (to_program(graph, switches) for graph in graphs)
    built = build_updatable(first, target)
    assert "_segment(" in built.source
    ran = run_with_weights_of(built, second, target, draw_samples(models[1]))
    assert find_wrong_outputs(models[1], ran.outputs) == []


@pytest.mark.slow
def test_packed_weights_equal_tflm(tmp_path):
    model = draw_model(50, 6)
    _, ran = simulate(model.to_bytes(), S3, tmp_path, draw_samples(model), {"packing": "huffman"})
    assert find_wrong_outputs(model, ran.outputs) == []


@pytest.mark.slow
@pytest.mark.parametrize("target", [S3, P4], ids=["s3", "p4"])
def test_the_plain_c_of_a_vector_unit_equals_tflm(target, tmp_path):
    assert run_on_host(draw_model(60, 18), tmp_path, target) == []


@pytest.mark.slow
def test_a_build_without_the_vector_unit_equals_tflm(tmp_path, cache):
    model = draw_model(80, 9)
    ran = run_without_vector_unit(model, tmp_path, cache, "on")
    assert find_wrong_outputs(model, ran.outputs) == []
