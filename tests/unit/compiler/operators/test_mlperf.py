"""The four MLPerf Tiny int8 models on this machine, bit for bit TFLM's outputs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.compiler.operators.mlperf_files import (
    ARENA_GOALS,
    DATA_GOALS,
    MODELS,
    content,
    samples,
)
from tests.support.compiler.operators.running import ALL_OFF, HOST, Oracle, assert_equal, compiled
from tinymlaas.compiler.switches import OPTIONS, parse
from tinymlaas.workers.compilers.native.compile_model import build

pytestmark = pytest.mark.shared


def one_changed() -> list[object]:
    """Every option alone at every value but its default."""
    return [
        pytest.param({name: value}, id=f"{name}-{value}", marks=pytest.mark.slow)
        for name, allowed in OPTIONS.items()
        for value in allowed[1:]
    ]


@pytest.mark.pairwise(each=1)
@pytest.mark.wide(every=4)
@pytest.mark.parametrize(
    "options",
    [pytest.param({}, id="optimised"), pytest.param(ALL_OFF, id="plain"), *one_changed()],
)
@pytest.mark.parametrize("name", MODELS)
def test_mlperf_models_match_tflm_on_the_host(
    name: str, options: dict[str, str], tmp_path: Path
) -> None:
    data = content(name)
    oracle, module = Oracle(data), compiled(data, tmp_path, options)
    program = module.built.program
    distinct = set()
    for sample in samples(program.values[program.inputs[0]].shape):
        (want,) = oracle.run([sample], 1)
        assert_equal(module.run([sample]), [want], name)
        distinct.add(want.tobytes())
    assert len(distinct) > 1  # a model that answers the same to everything proves nothing


@pytest.mark.parametrize("name", MODELS)
def test_mlperf_module_sizes_stay_within_the_goals(name: str) -> None:
    tight = build(content(name), "m_run", HOST, parse({"specialise": "off", "separate-io": "off"}))
    assert tight.layout.size <= ARENA_GOALS[name]
    built = build(content(name), "m_run", HOST, parse({"specialise": "off"}))
    ends = (*built.program.inputs, *built.program.outputs)
    apart = sum(built.program.values[number].nbytes for number in ends)
    assert built.layout.size == max(tight.layout.size, apart)
    assert built.weight_bytes <= DATA_GOALS[name]


def test_dead_channel_removal_shrinks_vww_weights_as_documented() -> None:
    built = build(content("vww"), "m_run", HOST, parse({"specialise": "off"}))
    weights = [s.layer.weights for s in built.program.steps if hasattr(s.layer, "weights")]
    assert sum(w.size for w in weights) <= 29_580
