"""Every operator on cores that differ from the host: 16-bit int, no unaligned access, DSP, MVE."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators import random_state
from tests.support.compiler.operators.core_cases import CASES, TARGETS
from tests.support.compiler.operators.random_cases import Case, draw, merged, values
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model
from tests.support.compiler.operators.simulate import simulate
from tinymlaas.contract.device import CapabilityClass

_DRAWN = 60  # the first that are drawn are the simplest
_USED = {"avr": 2}
_AVR_BYTES = 3_500  # two cases, the harness and the stack share 8 KiB
_ELSEWHERE = 25
_RUNS = 3


def _ram(case: Model) -> int:
    return sum(
        np.empty(t.shape, t.dtype).nbytes for t in case.tensors if t.data is None and t.shape
    )


@pytest.mark.pairwise(each=1)
# These have kernels of their own for DSP and MVE.
@pytest.mark.wide("conv-m4", "dense-m4", "add-m4", "depthwise-m55", "average_pool-m55")
@pytest.mark.parametrize("core", TARGETS)
@pytest.mark.parametrize("case", CASES)
def test_every_operator_matches_tflm_on_simulated_cores(
    case: Case, core: str, tmp_path: Path
) -> None:
    target = TARGETS[core]
    drawn = [each for each in draw(case, _DRAWN) if core != "avr" or _ram(each) <= _AVR_BYTES]
    assert len(drawn) > _DRAWN // 2
    _compare_with_tflm(merged(drawn[-_USED.get(core, _ELSEWHERE) :]), target, tmp_path, _RUNS)


@pytest.mark.parametrize(
    "core", ["m55", *(pytest.param(core, marks=pytest.mark.slow) for core in ("m0+", "m4", "rv32"))]
)
def test_fast_svdf_matches_tflm_while_its_state_fills(core: str, tmp_path: Path) -> None:
    def large_svdf(draw, model: Model) -> None:
        random_state.svdf(draw, model, max_depth=70, max_memory=35)

    _compare_with_tflm(merged(draw(large_svdf, 30)[-10:]), TARGETS[core], tmp_path, 36)
    text = (tmp_path / "out/model.c").read_text()
    assert "*start++" in text
    assert core != "m55" or all(f"vmladavaq_s{bits}(sum" in text for bits in (8, 16))


def _compare_with_tflm(model: Model, target: CapabilityClass, folder: Path, runs: int) -> None:
    data, rng = model.to_bytes(), np.random.default_rng(1)
    oracle = Oracle(data)
    samples = [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(runs)]
    want = [oracle.run(sample, len(model.outputs)) for sample in samples]
    _, ran = simulate(data, target, folder, samples)
    for expected, got in zip(want, ran.outputs, strict=True):
        for a, b in zip(got, expected, strict=True):
            np.testing.assert_array_equal(a, b.reshape(a.shape))
