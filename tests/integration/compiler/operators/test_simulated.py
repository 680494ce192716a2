"""The MLPerf Tiny int8 models on every simulated core, bit for bit TFLM's outputs."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.mlperf_files import ARENA_GOALS, DATA_GOALS, MODELS, content
from tests.support.compiler.operators.running import ALL_OFF, Oracle
from tests.support.compiler.operators.simulate import CORES, simulate
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.models.summary import summarise

pytestmark = pytest.mark.shared

COUNT = 20  # random inputs beside the golden one
OPTIONS = {"optimised": {}, "plain": ALL_OFF}


def inputs(data: bytes, count: int) -> list[np.ndarray]:
    """The golden input and `count` random ones."""
    ((golden,),) = golden_inputs(summarise(data, ModelFormat.TFLITE), 1)
    rng = np.random.default_rng(11)
    random = [rng.integers(-128, 128, golden.shape).astype(np.int8) for _ in range(count)]
    return [np.asarray(golden, np.int8), *random]


@pytest.mark.pairwise(each=1)
@pytest.mark.wide("ad-m0+-optimised", "ad-rv32-plain", "kws-m55-optimised", "vww-m4-optimised")
@pytest.mark.parametrize("option", OPTIONS)
@pytest.mark.parametrize("core", CORES)
@pytest.mark.parametrize("name", MODELS)
def test_mlperf_models_match_tflm_on_simulated_cores(
    name: str, core: str, option: str, tmp_path: Path
) -> None:
    data, target = content(name), CORES[core]
    oracle, given = Oracle(data), inputs(data, COUNT)
    compiled, ran = simulate(data, target, tmp_path, [[i] for i in given], OPTIONS[option])
    assert len(ran.outputs) == COUNT + 1
    distinct = set()
    for sample, (got,) in zip(given, ran.outputs, strict=True):
        (want,) = oracle.run([sample], 1)
        np.testing.assert_array_equal(got, want)
        distinct.add(want.tobytes())
    assert len(distinct) > 1  # a model that answers the same to everything proves nothing
    if option == "optimised":  # for latency, kernels may take up to a tenth more RAM
        ends = sum(each.spec.nbytes for each in (*compiled.inputs, *compiled.outputs))
        assert compiled.arena.size <= max(1.1 * ARENA_GOALS[name], ends)  # these share no bytes
        # The dual MAC's fast kernels store depthwise weights as int16, and more for each channel.
        wider = name == "kws" and core in ("m4", "m7", "m33")
        assert compiled.weight_bytes <= (1.18 if wider else 1.1) * DATA_GOALS[name]
