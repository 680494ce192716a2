"""TFLM with Arm's kernels, if TINYMLAAS_TEST_TFLM names a tree that has its CMSIS-NN.

The first test of a core compiles the library, which takes minutes.
"""

import os

import numpy as np
import pytest

from tests.integration.compiler.operators.simulate import NAME
from tests.integration.compiler.operators.test_arm_tree import (
    deep_transpose_conv,
    drawn,
    in_groups,
)
from tests.support.optional import optional
from tests.unit.compiler.operators import test_int16 as wide
from tests.unit.compiler.operators import test_pools_and_sums as sums
from tests.unit.compiler.operators import test_state as state
from tests.unit.compiler.operators import test_weighted_operators as weighted
from tests.unit.compiler.operators.random_cases import merged, values
from tests.unit.compiler.operators.running import Oracle, assert_equal
from tests.unit.compiler.operators.schema import Model, T
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import summarise
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog
from tinymlaas.toolchain.static_library import build_library
from tinymlaas.verify.run import run_module
from tinymlaas.workers.compilers.tflm import plugin, source_tree

TREE = os.environ.get("TINYMLAAS_TEST_TFLM")
CASES = (
    *weighted.CASES,
    deep_transpose_conv,
    sums.average_pool,
    state.svdf,
    state.lstm,
    wide.conv,
)


def hits_cmsis_nn_bug(part: Model) -> bool:
    """Return whether the layer meets a known bug of Arm's kernels, whatever the arena.

    Without a bias, arm_convolve_s8 (4ab83cc) reads one for the later groups from address 0.
    arm_nn_lstm_step_s8 (99f736a) does not saturate what it adds to a cell of a scale below 2^-15.
    """
    return in_groups(part) or any(each.variable and each.scale < 2**-15 for each in part.tensors)


def input_near_zero_point(rng: np.random.Generator, tensor: T) -> np.ndarray:
    """Return int8 input within 1 of the zero point, too small to saturate a drawn SVDF's state.

    TFLM's kernels/cmsis_nn/svdf.cc (90b983c) clamps an int8 state to int16's range, so it wraps.
    """
    return (tensor.zero + rng.integers(-1, 2, tensor.shape)).clip(-128, 127).astype(np.int8)


@pytest.mark.slow
@pytest.mark.skipif(not TREE, reason=optional("TINYMLAAS_TEST_TFLM names no tree"))
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "mps3-an547"])
def test_arena_has_room_for_cmsis_nn_buffers(board, tmp_path, cache, monkeypatch):
    """Each kind of layer is alone, so that no other's buffers make room for its own."""
    monkeypatch.setenv(source_tree.VARIABLE, TREE)
    for case in CASES:
        model = merged([part for part in drawn(case) if not hits_cmsis_nn_bug(part)][-3:])
        data, rng = model.to_bytes(), np.random.default_rng(0)
        task = CompileTask(
            name=NAME,
            model="model.tflite",
            format=ModelFormat.TFLITE,
            summary=summarise(data, ModelFormat.TFLITE),
            target=catalog.get(board).capability_class(),
            kernels="cmsis-nn",
        )
        (out := tmp_path / f"{case.__module__}.{case.__name__}").mkdir()
        compiled = plugin.compile(task, data, out)
        assert any(source.startswith("cmsis_nn/Source/") for source in compiled.sources)
        library = build_library(job_files.read(out), compiled, NAME, task.target, cache=cache)
        draw_input = input_near_zero_point if case is state.svdf else values
        sample = [draw_input(rng, model.tensors[n]) for n in model.inputs]
        (got,) = run_module(library, NAME, task.target, compiled, [sample], cache=cache).outputs
        assert_equal(got, Oracle(data).run(sample, len(got)), case.__name__)
