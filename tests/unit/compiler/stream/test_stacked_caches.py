"""Caches that share one tensor lie in RAM once, and give onnxruntime's results."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.running import M4, Module
from tests.support.updatable import stored_layout
from tinymlaas.compiler import pipeline
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native.compile_model import encode_model

LAYERS = 8
CHANNELS = 8
PAST = 6
SIZE = CHANNELS * PAST


def filter_with_cache(n: Net, cache: str, x: str) -> tuple[str, str]:
    """Return one step of a causal filter, and its next cache."""
    whole = n("Concat", cache, x, axis=2)
    filtered = n.conv(whole, CHANNELS, 1, PAST + 1, group=CHANNELS)
    return filtered, n("Slice", whole, [1], [PAST + 1], [2])


def stack_caches(n: Net, reorder=list) -> tuple[str, str]:
    n.inputs["cache"] = (LAYERS, 1, CHANNELS, PAST)
    x = "x"
    parts = []
    for layer in range(LAYERS):
        x, following = filter_with_cache(n, n("Gather", "cache", layer), x)
        parts.append(n("Unsqueeze", following, [0]))
    return x, n("Concat", *reorder(parts), axis=0)


def flatten_caches(n: Net, shared: int = 0) -> tuple[str, str]:
    n.inputs["cache"] = (1, LAYERS * SIZE)
    x = "x"
    parts = []
    for start in np.arange(LAYERS) * (SIZE - shared):
        row = n("Slice", "cache", [start], [start + SIZE], [1])
        x, following = filter_with_cache(n, n("Reshape", row, [1, CHANNELS, PAST]), x)
        parts.append(n("Flatten", following))
    return x, n("Concat", *parts, axis=1)


def assign_caches_along_time(n: Net) -> tuple[str, str]:
    """PyTorch writes ``cache[:, :, a:b] = new`` as a ScatterND, which the next layer reads."""
    n.inputs["cache"] = (1, CHANNELS, LAYERS * PAST)
    x = "x"
    cache = "cache"
    places = np.moveaxis(np.indices(n.inputs["cache"]), 0, -1)
    for start in range(0, LAYERS * PAST, PAST):
        x, following = filter_with_cache(n, n("Slice", cache, [start], [start + PAST], [2]), x)
        cache = n("ScatterND", cache, places[:, :, start : start + PAST], following)
    return x, cache


def exchange_caches(n: Net) -> tuple[str, str]:
    return stack_caches(n, reversed)


def overlap_caches(n: Net) -> tuple[str, str]:
    return flatten_caches(n, shared=5)


def pass_caches_on(n: Net) -> tuple[str, str]:
    """Two caches swap their old contents, one of them with a third added."""

    def swap(parts: list[str]) -> list[str]:
        first, second, third = (n("Gather", "cache", [layer]) for layer in (5, 6, 7))
        return [*parts[:5], n("Add", second, parts[5]), n("Identity", first), third]

    return stack_caches(n, swap)


def compile_and_check(build, folder: Path) -> Module:
    n = Net(1, CHANNELS, 1)
    y, following = build(n)
    file = n.model(y, following)
    module = Module(file, folder, state={"cache": following})
    session = ort.InferenceSession(file)
    for steps in np.random.default_rng(0).normal(size=(2, 40, 1, CHANNELS, 1)).astype("f4"):
        cache = np.zeros(n.inputs["cache"], "f4")
        for x in steps:
            wanted, cache = session.run(None, {"x": x, "cache": cache})
            np.testing.assert_allclose(module.run([x])[0], wanted, 1e-4, 1e-4)
        module.reset()
    return module


@pytest.mark.parametrize("build", [stack_caches, flatten_caches, assign_caches_along_time])
def test_caches_in_one_tensor_lie_in_ram_once(build, tmp_path: Path) -> None:
    assert compile_and_check(build, tmp_path).compiled.arena.size < 1.5 * 4 * LAYERS * SIZE


@pytest.mark.parametrize("build", [exchange_caches, overlap_caches, pass_caches_on])
def test_caches_that_depend_on_each_other_keep_their_results(build, tmp_path: Path) -> None:
    compile_and_check(build, tmp_path)


def test_an_lstm_reads_its_state_without_a_copy(tmp_path: Path) -> None:
    def lstm(n: Net) -> tuple[str, str]:
        n.inputs["cache"] = (2, 1, 16)
        weights = n.weights(1, 64, CHANNELS), n.weights(1, 64, 16)
        states = [n("Gather", "cache", [at]) for at in (0, 1)]
        x = n("Reshape", "x", [1, 1, CHANNELS])
        y, h, c = n("LSTM", x, *weights, "", "", *states, results=3, hidden_size=16)
        return y, n("Concat", h, c, axis=0)

    compile_and_check(lstm, tmp_path)
    (source,) = tmp_path.rglob("model.c")
    assert source.read_text().count("memmove(out, in, 64u)") == 2  # which store the next state


@pytest.mark.parametrize("earlier_release", [False, True])
def test_an_updatable_module_takes_new_weights(earlier_release: bool) -> None:
    n = Net(1, CHANNELS, 1)
    found = add_stream_summary(inspect(n.model(*stack_caches(n)), "m"), StreamRequest(state={}))
    switches = Switches(updatable=True, earlier_layers=earlier_release)
    graph = pipeline.to_graph(found.model, found.format, switches)
    program = pipeline.to_program(graph, switches, found.summary)
    states = sum(value.persistent for value in program.values.values())
    assert states == (1 if earlier_release else LAYERS)
    layout = stored_layout(pipeline.assemble(program, "net", M4, switches))
    assert len(encode_model(layout, found.model, found.format, found.summary)) == layout.size
