"""Every installed compiler gives the first random graphs a right module or a listed refusal."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.fuzz.graphs import adapters, cases
from tests.fuzz.graphs.adapters import ADAPTERS, draw_case, judge
from tests.fuzz.graphs.cases import FAULTS, RIGHT, UNEXPLAINED, WRONG
from tests.fuzz.graphs.single_graphs import tflite
from tests.support.optional import needs, optional
from tests.support.pairwise import choose_count
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.cmsis_nn import plugin as cmsis_nn

pytestmark = pytest.mark.full_setup

_QUICK = 3
_SLOW = choose_count(8, long=40)
_CONVERTED = 3


def check_cases(name: str, numbers: range) -> list[cases.Verdict]:
    if name not in adapters.list_installed():
        pytest.skip(optional(f"the compiler of {name} is not installed"))
    verdicts = {number: judge(draw_case(number, name)) for number in numbers}
    # `python -m tests.fuzz.graphs --compiler NAME --only NUMBER` shrinks one.
    assert not {number: verdict for number, verdict in verdicts.items() if verdict.kind in FAULTS}
    return list(verdicts.values())


@pytest.mark.parametrize(
    "seeds",
    [range(_QUICK), pytest.param(range(_QUICK, _QUICK + _SLOW), marks=pytest.mark.slow)],
    ids=["few", "more"],
)
@pytest.mark.parametrize("name", ADAPTERS)
def test_random_graphs_get_a_right_module_or_a_listed_refusal(name: str, seeds: range) -> None:
    first = _QUICK * list(ADAPTERS).index(name)  # the three NPUs would meet the same graphs
    verdicts = check_cases(name, range(first + seeds.start, first + seeds.stop))
    assert sum(verdict.kind == RIGHT for verdict in verdicts) >= len(seeds) // 2


@pytest.mark.slow
@pytest.mark.parametrize("name", ADAPTERS)
def test_converted_keras_models_get_a_right_module_or_a_listed_refusal(name: str) -> None:
    verdicts = check_cases(name, range(cases.FIRST_CONVERTED, cases.FIRST_CONVERTED + _CONVERTED))
    assert RIGHT in {verdict.kind for verdict in verdicts}, verdicts


@pytest.mark.wide("tflm/source")
@pytest.mark.parametrize("name", [name for name in ADAPTERS if name != "emx"])
def test_relu6_that_changes_its_scale_gets_a_right_module(name: str) -> None:
    if name not in adapters.list_installed():
        pytest.skip(optional(f"the compiler of {name} is not installed"))
    grower = tflite(quantised=True)
    sums = grower(
        "FULLY_CONNECTED",
        grower.input([1, 8]),
        4 * grower.weights(16, 8),
        "",
        table="FullyConnected",
    )
    grower.graph.outputs = [result := grower("RELU6", sums)]
    assert grower.graph.steps[result] != grower.graph.steps[sums]
    adapter = ADAPTERS[name]
    case = cases.Case(
        grower.graph,
        target=adapter.boards[0],
        verified=True,
        adapter=name,
        accelerator=adapter.accelerators[0],
    )
    verdict = judge(case)
    assert verdict.kind == RIGHT, verdict.why


def test_refusal_that_the_manual_does_not_list_is_a_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_arguments: object) -> None:
        raise UnsupportedModel("operator 4 (CUSTOM.ethos-u): on the NPU")

    monkeypatch.setattr(cmsis_nn, "compile", refuse)
    assert judge(draw_case(0, "cmsis-nn/source")).kind == UNEXPLAINED


def test_module_with_misplaced_outputs_is_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    compile_model = cmsis_nn.compile

    def misplace_outputs(task, model, out):
        compiled = compile_model(task, model, out)
        offset = compiled.inputs[0].offset
        outputs = tuple(x.model_copy(update={"offset": offset}) for x in compiled.outputs)
        return compiled.model_copy(update={"outputs": outputs})

    case = replace(draw_case(5, "cmsis-nn/source"), verified=False)
    assert judge(case).kind == RIGHT
    monkeypatch.setattr(cmsis_nn, "compile", misplace_outputs)
    assert judge(case).kind == WRONG


@pytest.mark.slow
def test_tflm_refuses_weights_that_are_dequantised_by_channel() -> None:
    """The recipe weight_only_wi8_afp32 writes them, and TFLM would use the first scale for all."""
    needs("ai_edge_quantizer", "dev")
    number = cases.FIRST_BY_RECIPE + 2
    (found,) = check_cases("tflm/source", range(number, number + 1))
    assert "takes no scale for each channel" in found.why
