"""Random layers on Arm's own kernels, if TINYMLAAS_TEST_CMSIS_NN names CMSIS-NN trees.

Several, such as a few releases, are separated as in PATH.
"""

import re
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators import random_int16 as wide
from tests.support.compiler.operators import random_pools_and_sums as sums
from tests.support.compiler.operators import random_single_input_operators as single
from tests.support.compiler.operators import random_state as state
from tests.support.compiler.operators import random_weighted_operators as weighted
from tests.support.compiler.operators.arm_cases import (
    _RUNS,
    TREES,
    cropped_transpose_conv,
    deep_transpose_conv,
    drawn,
    in_groups,
    short_softmax,
)
from tests.support.compiler.operators.random_cases import describe, merged, values
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.simulate import CORES, NAME
from tests.support.optional import optional
from tests.support.workers.compilers.cmsis_nn.stand_in_tree import PADDINGS, padded
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import summarise
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.workers.compilers.cmsis_nn import plugin
from tinymlaas.workers.compilers.source_trees.arm_tree import ROOT_VARIABLE, configured_tree

# Each case, the start of the name of Arm's function that computes it, and its first release.
CASES = [
    (weighted.conv, "arm_convolve_wrapper_s8", 4),
    (weighted.depthwise, "arm_depthwise_conv_wrapper_s8", 4),
    (weighted.dense, "arm_fully_connected_s8", 4),
    (single.transpose_conv, "arm_transpose_conv_", 5),
    (deep_transpose_conv, "arm_transpose_conv_", 5),
    (single.transpose, "arm_transpose_s8", 7),
    (single.pad, "arm_pad_s8", 7),
    (single.padv2, "arm_pad_s8", 7),
    (single.concatenation, "arm_concatenation_s8", 4),
    (single.pack, "arm_concatenation_s8", 4),
    *((case, "", 4) for case in (single.strided_slice, single.split, single.relu, single.relu6)),
    (sums.average_pool, "arm_avgpool_s8", 4),
    (sums.max_pool, "arm_max_pool_s8", 4),
    (sums.softmax, "arm_softmax_s8", 4),
    (sums.add, "arm_elementwise_add_s8", 4),
    (sums.mul, "arm_elementwise_mul_s8", 4),
    (sums.minimum, "arm_minimum_s8", 7),
    (sums.maximum, "arm_maximum_s8", 7),
    (state.svdf, "arm_svdf_s8", 4),
    (state.lstm, "arm_nn_vec_mat_mul_result_acc_s8_s16", 6),
    (wide.conv, "arm_convolve_wrapper_s16", 4),
    (wide.depthwise, "arm_depthwise_conv_wrapper_s16", 4),
    (wide.dense, "arm_fully_connected_s16", 4),
    (wide.add, "arm_elementwise_add_s16", 4),
    (wide.mul, "arm_elementwise_mul_s16", 4),
    (wide.pool, "arm_avgpool_s16", 4),
    (short_softmax, "arm_softmax_s16", 4),
    (wide.lstm, "arm_nn_vec_mat_mul_result_acc_s16", 6),
    *((case, "", 4) for case in (wide.relu, wide.logistic, wide.tanh, wide.softmax)),
    (weighted.matmul, "arm_batch_matmul_s", 7),
    (cropped_transpose_conv, "arm_transpose_conv_", 7),
]


@pytest.mark.slow
@pytest.mark.skipif(not TREES, reason=optional("TINYMLAAS_TEST_CMSIS_NN names no tree"))
@pytest.mark.parametrize("core", ["m3", "m4", "m55"])
@pytest.mark.parametrize("tree", TREES or [""], ids=lambda tree: Path(tree).name)
def test_cmsis_nn_kernels_match_tflm(tree, core, tmp_path, monkeypatch):
    monkeypatch.setenv(ROOT_VARIABLE, tree)
    release = int(configured_tree().release.partition(".")[0])
    cases = [
        case
        for case in CASES
        if case[0] not in (weighted.matmul, cropped_transpose_conv) or release >= 7
    ]
    parts = [model for case, _, _ in cases for model in drawn(case)]
    parts = [part for part in parts if release >= 6 or not in_groups(part)]
    parts += [padded(*case) for _, case in PADDINGS]
    model, rng = merged(parts), np.random.default_rng(0)
    data, summary = model.to_bytes(), summarise(model.to_bytes(), ModelFormat.TFLITE)
    task = CompileTask(
        name=NAME,
        model="model.tflite",
        format=ModelFormat.TFLITE,
        summary=summary,
        target=CORES[core],
        kernels="arm",
    )
    compiled = plugin.compile(task, data, tmp_path)
    print(*compiled.notes, sep="\n")
    files = job_files.read(tmp_path)
    text = files["model.c"].decode()
    assert [name for _, name, first in cases if first <= release and name not in text] == []
    assert release < 6 or re.search(r"arm_(nn_lstm_step|lstm_unidirectional)_s8\(", text)
    samples = [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(_RUNS)]
    library = build_library(files, compiled, NAME, task.target)
    ran, oracle = run_module(library, NAME, task.target, compiled, samples), Oracle(data)
    told, wrong = [describe(part) for part in parts for _ in part.outputs], set()
    for sample, outputs in zip(samples, ran.outputs, strict=True):
        pairs = zip(told, outputs, oracle.run(sample, len(told)), strict=True)
        wrong |= {what for what, got, want in pairs if not np.array_equal(got.flat, want.flat)}
    assert not wrong, "\n".join(sorted(wrong))
