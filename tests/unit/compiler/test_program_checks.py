"""Faults that are planted in programs and layouts end the build, as bugs of ours."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import cache

import numpy as np
import pytest
from onnx.helper import make_node as node

from tests.support.compiler.operators import random_state
from tests.support.compiler.operators.running import HOST
from tests.support.workers.compilers.tvm.onnx_models import build
from tinymlaas.compiler.build import assemble
from tinymlaas.compiler.emit.source import ModuleSource
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory import arena
from tinymlaas.compiler.memory.layout_check import check_layout
from tinymlaas.compiler.memory.planner import plan
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.compile_model import build as build_tflite
from tinymlaas.workers.compilers.native.with_tvm import generate

BUG = "this is a bug in tinymlaas, not in the model: "


@cache
def network() -> ModuleSource:
    """Return branches, a broadcast, views, an operator of TVM and a layer with scratch."""
    constants = {"w": np.ones((8, 8), np.float32), "g": np.ones((1, 24, 8), np.float32)}
    constants["shape"] = np.int64([2, 1, 8])
    nodes = [
        node("MatMul", ["x", "w"], ["a"]),
        node("Sin", ["a"], ["b"]),
        node("MatMul", ["b", "w"], ["c"]),
        node("Add", ["c", "k"], ["d"]),
        node("Concat", ["a", "d"], ["e"], axis=1),
        node("Reshape", ["e", "shape"], ["f"]),
        node("GRU", ["f", "g", "g"], ["", "y"], hidden_size=8),
    ]
    model = build(nodes, {"x": (1, 8), "k": (1, 1)}, ["y"], constants)
    return generate(model, ModelFormat.ONNX, HOST).module


def at(operator: str) -> int:
    return next(i for i, s in enumerate(network().program.steps) if s.origin.startswith(operator))


def result(operator: str) -> int:
    return network().program.steps[at(operator)].outputs[0]


def with_step(operator: str, **changes: object) -> Program:
    program, step = network().program, network().program.steps[at(operator)]
    return program.rewrite_steps(lambda each: replace(step, **changes) if each is step else None)


def with_layer(operator: str, **changes: object) -> Program:
    layer = network().program.steps[at(operator)].layer
    return with_step(operator, layer=replace(layer, **changes))


def with_region(**changes: object) -> Program:
    first, second = network().program.steps[at("Concat")].layer.regions
    return with_layer("Concat", regions=(first, replace(second, **changes)))


def without(operator: str) -> Program:
    program = network().program
    steps = tuple(step for step in program.steps if not step.origin.startswith(operator))
    return replace(program, steps=steps)


def idle_output() -> Program:
    return replace(network().program, outputs=(result("GRU"),))


PROGRAMS: dict[str, tuple[Callable[[], Program], str]] = {
    "a step of TVM left out": (lambda: without("Sin"), "MatMul 2 reads tensor 'b', which nothing"),
    "the last step left out": (lambda: without("Concat"), "which nothing wrote"),
    "steps out of order": (
        lambda: replace(network().program, steps=network().program.steps[::-1]),
        "which nothing wrote",
    ),
    "a sequence that is not kept": (idle_output, "nothing writes the output"),
    "written twice": (lambda: with_step("Add", outputs=(result("Sin"),)), "'b', which has a value"),
    "a result too short": (lambda: with_layer("Add", shape=(1, 7)), "Add 3 writes 28 B of .* 32 B"),
    "a result too long": (lambda: with_layer("MatMul", output_shape=(1, 1, 1, 9)), "writes 36 B"),
    "a stale shape": (lambda: with_layer("MatMul", input_shape=(2, 1, 1, 8)), "reads 64 B"),
    "a lost broadcast": (lambda: with_layer("Add", strides=((8, 1), (8, 1))), "'k', which has 4"),
    "a gap": (lambda: with_region(target_offset=7), "Concat 4 does not copy exactly"),
    "past the end": (lambda: with_region(target_offset=9), "Concat 4 does not copy exactly"),
    "before the start": (lambda: with_region(source_offset=-1), "Concat 4 does not copy exactly"),
}


@pytest.mark.parametrize("fault", PROGRAMS)
def test_invalid_program_is_not_assembled(fault: str) -> None:
    planted, reason = PROGRAMS[fault]
    with pytest.raises(Failure, match=f"{BUG}.*{reason}"):
        assemble(planted(), "m_run", HOST, Switches())


def roomy() -> arena.Layout:
    """Return a layout in which nothing shares bytes, and every step has code."""
    module = network()
    values = {number: 128 * place for place, number in enumerate(module.layout.values)}
    scratch = dict.fromkeys(module.layout.scratch, 128 * len(values))
    return arena.Layout(values, scratch, 128 * len(values) + 256, frozenset(), {})


def moved(number: int, onto: int, by: int = 0) -> arena.Layout:
    layout = roomy()
    return replace(layout, values={**layout.values, number: layout.values[onto] + by})


def end(side: str, position: int = 0) -> int:
    return getattr(network().program, side)[position]


LAYOUTS: dict[str, tuple[Callable[[], arena.Layout], str]] = {
    "a branch overwritten": (
        lambda: moved(result("Sin"), result("MatMul")),
        "Sin 1 overwrites tensor 'a', which Concat 4 needs",
    ),
    "by one element": (lambda: moved(result("Add"), result("MatMul"), 28), "Add 3 overwrites"),
    "a product in place": (lambda: moved(result("MatMul 2"), result("Sin")), "MatMul 2 needs"),
    "in place but shifted": (lambda: moved(result("Add"), result("MatMul 2"), 4), "Add 3 needs"),
    "on a broadcast operand": (lambda: moved(result("Add"), end("inputs", 1)), "'k', which Add"),
    "two inputs": (lambda: moved(end("inputs", 1), end("inputs"), 8), "an input overwrites"),
    "an output on an input": (lambda: moved(end("outputs"), end("inputs")), "the next input over"),
    "two results of a step": (
        lambda: moved(*network().program.steps[at("GRU")].outputs),
        "GRU 6 overwrites",
    ),
    "scratch on an operand": (
        lambda: replace(roomy(), scratch={at("GRU"): roomy().values[result("Reshape")]}),
        "GRU 6 overwrites tensor 'f'",
    ),
    "no scratch": (lambda: replace(roomy(), scratch={}), "no aligned scratch"),
    "misaligned": (lambda: moved(result("Sin"), result("Sin"), 2), "not aligned to 4 B"),
    "an arena too small": (lambda: replace(roomy(), size=roomy().size - 200), "no place inside"),
    "a reshape elsewhere": (
        lambda: replace(roomy(), elided=frozenset([at("Reshape")])),
        "Reshape 5 is left out",
    ),
    "one part elsewhere": (
        lambda: replace(
            moved(result("MatMul"), result("Concat")), elided=frozenset([at("Concat")])
        ),
        "Concat 4 is left out",
    ),
    "a layer without code": (
        lambda: replace(moved(result("Add"), result("MatMul 2")), elided=frozenset([at("Add")])),
        "Add 3 is left out",
    ),
}


@pytest.mark.parametrize("fault", LAYOUTS)
def test_invalid_memory_layout_is_detected(fault: str) -> None:
    module, (planted, reason) = network(), LAYOUTS[fault]
    check_layout(module.program, module.codes, roomy())
    with pytest.raises(Failure, match=f"{BUG}.*{reason}"):
        check_layout(module.program, module.codes, planted())


def test_layout_that_overwrites_state_is_detected() -> None:
    module = build_tflite(random_state.streaming().to_bytes(), "m_run", HOST, Switches()).module
    layout, kept = module.layout, min(module.layout.persistent.values())
    planted = replace(layout, values={**layout.values, module.program.outputs[0]: kept})
    with pytest.raises(Failure, match=r"overwrites .*variable"):
        check_layout(module.program, module.codes, replace(planted, size=layout.size + 4096))


def test_planner_that_frees_a_buffer_too_early_fails_the_build(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    program = network().program
    early = lambda all_: plan([replace(b, last=b.first, parts=()) for b in all_])  # noqa: E731
    monkeypatch.setattr(arena, "plan", early)
    with pytest.raises(Failure, match=f"{BUG}.* overwrites "):
        assemble(program, "m_run", HOST, Switches())


def test_non_in_place_kernel_must_not_read_the_state_it_writes() -> None:
    program, (state,) = network().program, network().program.steps[at("MatMul")].inputs
    step = replace(program.steps[at("MatMul")], outputs=(state,))
    values = {state: replace(program.values[state], initial=np.zeros(8, np.float32))}
    with pytest.raises(Failure, match="overwrites tensor 'x' while it reads it"):
        assemble(Program(values, (step,), (), ()), "m_run", HOST, Switches())
