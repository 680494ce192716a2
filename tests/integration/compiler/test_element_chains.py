"""Chains of element-wise layers are one step, and give TFLM's bits on each kind of core."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.chain_graphs import (
    TARGETS,
    Chain,
    compare,
    compare_random_graphs,
    count_chains,
    draw_samples,
    random_graph,
)
from tests.support.compiler.operators.options import AddOptions, VarHandleOptions
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.optional import optional
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.layers.element_chains import ElementChainLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.layers.strips import StripsLayer, all_layers
from tinymlaas.compiler.memory.debug_copies import describe_debug_copies
from tinymlaas.compiler.passes.element_chains import fuse_element_chains
from tinymlaas.compiler.pipeline import assemble, to_graph, to_program
from tinymlaas.compiler.switches import Switches, parse
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.library_job import compile_source
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import xtensa
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native import plugin

_SHAPE = (1, 6, 5, 12)
_NEEDS_XTENSA = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)
_CORES = ["m4", "m55", pytest.param("s3", marks=_NEEDS_XTENSA), "rv32"]


def lower(model: Model, switches: Switches) -> Program:
    return to_program(to_graph(model.to_bytes(), ModelFormat.TFLITE, switches), switches)


def build(model: Model, core: str, switches: Switches | None = None) -> BuiltModule:
    switches = switches or Switches()
    return assemble(lower(model, switches), "net_run", TARGETS[core], switches)


def count_links(program: Program) -> list[int]:
    return [len(x.links) for x in all_layers(program) if isinstance(x, ElementChainLayer)]


def write_block(dtype: str) -> Model:
    chain = Chain(0, dtype, _SHAPE)
    return chain.finish(chain.residual(chain.gate(chain.swish(chain.input(8)))))


@pytest.mark.parametrize(("dtype", "links"), [("int16", 4), ("int8", 3)])
def test_swish_a_gate_and_a_residual_sum_are_one_step(dtype, links):
    """The gate's own logistic is small and stays a step. In int8, swish is one table."""
    program = build(write_block(dtype), "m4").program
    assert count_links(program) == [links]
    assert len(program.steps) == 2


@pytest.mark.parametrize("core", _CORES)
def test_swish_of_int16_needs_no_tensor_for_its_logistic(core):
    chain = Chain(0, "int16", _SHAPE)
    model = chain.finish(chain.swish(chain.input(8)))
    built = build(model, core, parse({"separate-io": "off"}))
    assert built.arena_bytes == 2 * np.prod(_SHAPE)


@pytest.mark.parametrize(
    "switches",
    [Switches(updatable=True), Switches(stepwise=True), parse({"activation-fusion": "off"})],
    ids=["updatable", "stepwise", "off"],
)
def test_a_module_that_must_keep_its_steps_has_no_chain(switches):
    assert count_links(build(write_block("int16"), "m4", switches).program) == []


@pytest.mark.parametrize("objective", ["flash", "ram"])
def test_a_module_that_saves_memory_spends_no_flash_on_chains(objective):
    switches = parse({"objective": objective})
    assert count_links(build(write_block("int16"), "m4", switches).program) == []


def test_a_result_that_is_also_an_output_ends_a_chain():
    chain = Chain(0, "int16", _SHAPE)
    activated = chain.swish(chain.input(8))
    model = chain.finish(activated, chain.swish(chain.residual(activated)))
    assert count_links(build(model, "m4").program) == [2, 3]


def test_a_chains_result_is_copied_under_its_first_and_last_operator():
    switches = Switches()
    program = lower(write_block("int16"), switches)
    built = assemble(program, "net_run", TARGETS["m4"], switches, with_debug_copies=True)
    *_, tap = describe_debug_copies(built.module.kept, built.program)
    assert (tap.layer, tap.operator) == (4, "LOGISTIC 0 to ADD")


def test_no_step_moves_past_an_update_of_the_state_that_it_reads():
    chain = Chain(0, "int16", _SHAPE)
    state = chain.input(8)
    before = chain.curve("TANH", state)
    update = chain.curve("LOGISTIC", chain.input(8))
    program = lower(chain.finish(update, chain.residual(before)), Switches())
    first, second, last = program.steps
    assert count_links(fuse_element_chains(program, lambda _: True)) == [2]
    updating = replace(program, steps=(first, replace(second, outputs=first.inputs), last))
    assert count_links(fuse_element_chains(updating, lambda _: True)) == []


@pytest.mark.parametrize("dtype", ["int16", "int8"])
def test_a_state_may_be_computed_from_its_old_value(dtype, tmp_path):
    """The sum is stored directly in the state, which the product has read."""
    chain = Chain(0, dtype, _SHAPE)
    model = chain.model
    handle = model.add(T((), "resource"))
    model.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", "average")))
    x = chain.input(8)
    state = model.op("READ_VARIABLE", (handle,), replace(model.tensors[x]))
    decayed = chain.pair("MUL", state, chain.input(1))
    average = model.op("ADD", (decayed, x), replace(model.tensors[x]), AddOptions(0, False))
    model.operators.append(Op("ASSIGN_VARIABLE", (handle, average), ()))
    chain.finish(chain.curve("TANH", average))
    assert compare(model, "m4", tmp_path, samples=2 * draw_samples(model))[1] == []


@pytest.mark.parametrize("core", _CORES)
def test_abs_of_int16_keeps_its_negative_inputs(core, tmp_path):
    """ABS is lowered to a ReLU whose lower side has a negative factor."""
    chain = Chain(0, "int16", (1, 9, 11, 21))  # large enough for a fast kernel of one layer
    alone = chain.absolute(chain.input(8))
    model = chain.finish(alone, chain.absolute(chain.residual(chain.input(8))))
    assert compare(model, core, tmp_path)[1] == []


@pytest.mark.parametrize("core", _CORES)
def test_random_chains_equal_tflm(core, tmp_path):
    chains, wrong_seeds = compare_random_graphs(range(12), core, tmp_path)
    assert chains >= 5
    assert wrong_seeds == set()


@pytest.mark.parametrize(
    "flags",
    [
        "-O0",
        "-Og -fno-omit-frame-pointer -ffixed-r9",
        pytest.param("-O1 -fno-omit-frame-pointer -fPIC", marks=pytest.mark.slow),
        pytest.param("-Os -fno-omit-frame-pointer -ffixed-r9", marks=pytest.mark.slow),
    ],
)
def test_helium_chains_compile_where_registers_are_short(flags, tmp_path):
    built = build(merged([random_graph(seed) for seed in range(200, 210)]), "m55")
    assert "[spare]" in built.source  # a loop takes all the registers that it may
    toolchain = toolchain_for(TARGETS["m55"].core)
    all_flags = (*toolchain.cflags(TARGETS["m55"]), *built.cflags, *flags.split())
    compile_source(toolchain, all_flags, built.write(tmp_path).name, "model.o", tmp_path)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("core", [*_CORES, "m3", "m7", "m33"])
@pytest.mark.parametrize("first", [100, 120, 140])
def test_more_random_chains_equal_tflm(core, first, tmp_path):
    assert compare_random_graphs(range(first, first + 20), core, tmp_path)[1] == set()


@pytest.mark.pairwise
@pytest.mark.slow
@pytest.mark.parametrize("core", _CORES)
@pytest.mark.parametrize("peak", [0.01, 8, 10.66, 10.7, 900])
@pytest.mark.parametrize("name", ["LOGISTIC", "TANH"])
def test_a_curve_equals_tflm_for_every_input(core, peak, name, tmp_path):
    """Near a peak of 10.67 the inputs begin to leave the table."""
    chain = Chain(0, "int16", (1, 1, 1, 1 << 14))
    model = chain.finish(chain.curve(name, chain.input(peak)))
    every_input = np.arange(-32768, 32768, dtype=np.int16).reshape(-1, 1, *chain.shape)
    assert compare(model, core, tmp_path, samples=[*map(list, every_input)])[1] == []


@pytest.mark.slow
@pytest.mark.parametrize("core", _CORES)
def test_a_chain_runs_in_strips(core, tmp_path):
    chain = Chain(0, "int16", (1, 25, 9, 2))
    x = chain.swish(chain.convolution(chain.input(4), 21))
    x = chain.hard_swish(chain.convolution(x, 19))
    model = chain.finish(chain.convolution(x, 2))
    options = {"max-ram": "9000"}
    program = build(model, core, parse(options)).program
    assert isinstance(program.steps[0].layer, StripsLayer)
    compiled, wrong_outputs = compare(model, core, tmp_path, options)
    assert count_chains(compiled) >= 2
    assert wrong_outputs == []


@pytest.mark.slow
@pytest.mark.parametrize("core", _CORES)
def test_a_stream_with_chains_equals_tflm_on_its_last_window(core, tmp_path, cache):
    hop = 8
    chain = Chain(0, "int16", (1, 4 * hop, 1, 3))
    x = chain.swish(chain.convolution(chain.input(4), 21))
    model = chain.finish(chain.convolution(chain.hard_swish(chain.convolution(x, 19)), 2))
    request = StreamRequest(hop=hop, axis=1)
    inspection = add_stream_summary(inspect(model.to_bytes(), "model"), request)
    target = TARGETS[core]
    task = CompileTask(
        name="net",
        model="model",
        kernels="portable",
        format=inspection.format,
        summary=inspection.summary,
        target=target,
    )
    compiled = plugin.compile(task, inspection.model, tmp_path)
    assert count_chains(compiled) == 2
    library = build_library(job_files.read(tmp_path), compiled, "net", target)
    (window,) = draw_samples(model)[0]
    hops = [[rows] for rows in np.split(window, 4, axis=1)]
    run = run_module(library, "net", target, compiled, hops, cache=cache)
    expected = Oracle(model.to_bytes()).run([window], 1)
    np.testing.assert_array_equal(np.ravel(run.outputs[-1]), np.ravel(expected))
