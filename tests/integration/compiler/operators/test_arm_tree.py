"""Random layers on Arm's own kernels, if TINYMLAAS_TEST_CMSIS_NN names a CMSIS-NN tree."""

import os

import numpy as np
import pytest

from tests.integration.compiler.operators.simulate import CORES, NAME, compile_for
from tests.support.optional import optional
from tests.unit.compiler.operators import test_pools_and_sums as sums
from tests.unit.compiler.operators import test_weighted_operators as weighted
from tests.unit.compiler.operators.random_cases import draw, merged, values
from tests.unit.compiler.operators.running import Oracle, assert_equal
from tests.unit.workers.compilers.cmsis_nn.test_arm_kernels import PADDINGS, padded
from tinymlaas.sandbox import job_files
from tinymlaas.toolchain.static_library import build_library
from tinymlaas.verify.run import run_module
from tinymlaas.workers.compilers.cmsis_nn import plugin
from tinymlaas.workers.compilers.cmsis_nn.arm_source_tree import ROOT_VARIABLE

TREE = os.environ.get("TINYMLAAS_TEST_CMSIS_NN")
CASES = (*weighted.CASES, sums.average_pool, sums.max_pool, sums.softmax, sums.add)


@pytest.mark.slow
@pytest.mark.skipif(not TREE, reason=optional("TINYMLAAS_TEST_CMSIS_NN names no tree"))
@pytest.mark.parametrize("core", ["m3", "m4", "m55"])
def test_arms_kernels_equal_tflm(core, tmp_path, monkeypatch):
    monkeypatch.setenv(ROOT_VARIABLE, TREE)
    drawn = [model for case in CASES for model in draw(case, 10)]
    model, rng = merged(drawn + [padded(*case) for _, case in PADDINGS]), np.random.default_rng(0)
    data, inputs = model.to_bytes(), [values(rng, model.tensors[n]) for n in model.inputs]
    (task, _), out = compile_for(data, CORES[core], tmp_path, {}), tmp_path / "arm"
    out.mkdir()
    compiled = plugin.compile(task.model_copy(update={"kernels": "arm"}), data, out)
    library = build_library(job_files.read(out), compiled, NAME, task.target)
    ran = run_module(library, NAME, task.target, compiled, [inputs])
    assert any(path.endswith("/arm_convolve_s8.c") for path in compiled.sources)
    assert_equal(ran.outputs[0], Oracle(data).run(inputs, len(model.outputs)))
