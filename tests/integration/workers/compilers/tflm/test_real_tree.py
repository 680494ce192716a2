"""TFLM with Arm's kernels, if TINYMLAAS_TEST_TFLM names a tree.

CMSIS-NN is the tree's own, or else the last one of TINYMLAAS_TEST_CMSIS_NN.
The first test of a core compiles the library, which takes minutes.
"""

import os
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators import random_int16 as wide
from tests.support.compiler.operators import random_pools_and_sums as sums
from tests.support.compiler.operators import random_state as state
from tests.support.compiler.operators import random_weighted_operators as weighted
from tests.support.compiler.operators.arm_cases import TREES, deep_transpose_conv, drawn, in_groups
from tests.support.compiler.operators.random_cases import merged, values
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model
from tests.support.compiler.operators.simulate import NAME
from tests.support.optional import optional
from tests.support.workers.compilers.tflm.recurrent_layers import svdf
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import summarise
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.source_trees import arm_tree
from tinymlaas.workers.compilers.tflm import arm_arena, arm_faults, plugin, source_tree

TREE = os.environ.get("TINYMLAAS_TEST_TFLM")
CASES = (
    *weighted.CASES,
    deep_transpose_conv,
    sums.average_pool,
    state.lstm,
    wide.conv,
    wide.softmax,
)


def run_with_arms_kernels(model: Model, samples, board: str, out: Path, cache):
    data = model.to_bytes()
    task = CompileTask(
        name=NAME,
        model="model.tflite",
        format=ModelFormat.TFLITE,
        summary=summarise(data, ModelFormat.TFLITE),
        target=catalog.get(board).capability_class(),
        kernels="cmsis-nn",
    )
    out.mkdir()
    compiled = plugin.compile(task, data, out)
    assert any(source.startswith("cmsis_nn/Source/") for source in compiled.sources)
    library = build_library(job_files.read(out), compiled, NAME, task.target, cache=cache)
    return run_module(library, NAME, task.target, compiled, samples, cache=cache).outputs


def draw_samples(model: Model, count: int) -> list[list[np.ndarray]]:
    rng = np.random.default_rng(0)
    return [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(count)]


def assert_same_as_reference_kernels(model: Model, samples, got, note: str = "") -> None:
    oracle = Oracle(model.to_bytes())
    for sample, outputs in zip(samples, got, strict=True):
        assert_equal(outputs, oracle.run(sample, len(outputs)), note)


def is_declined(model: Model) -> bool:
    try:
        arm_faults.decline_wrong_layers(
            model.to_bytes(), source_tree.configured_tflm_tree().find_cmsis_nn()
        )
    except UnsupportedModel:
        return True
    return False


pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not TREE, reason=optional("TINYMLAAS_TEST_TFLM names no tree")),
]
on_boards = pytest.mark.parametrize("board", ["nucleo-l4r5zi", "mps3-an547"])


@pytest.fixture(autouse=True)
def _name_trees(monkeypatch):
    monkeypatch.setenv(source_tree.VARIABLE, TREE)
    if TREES:
        monkeypatch.setenv(arm_tree.ROOT_VARIABLE, TREES[-1])


@on_boards
def test_arena_has_room_for_cmsis_nn_buffers(board, tmp_path, cache):
    """Each kind of layer is alone, so that no other's buffers make room for its own."""
    for case in CASES:
        # Without a bias, arm_convolve_s8 (4ab83cc) reads one for the later groups from address 0.
        model = merged([p for p in drawn(case) if not in_groups(p) and not is_declined(p)][-3:])
        samples, out = draw_samples(model, 1), tmp_path / f"{case.__module__}.{case.__name__}"
        got = run_with_arms_kernels(model, samples, board, out, cache)
        assert_same_as_reference_kernels(model, samples, got, case.__name__)


@on_boards
def test_svdfs_that_are_taken_are_right_on_all_inputs(board, tmp_path, cache):
    model = merged([svdf(126.9), *(each for each in drawn(state.svdf) if not is_declined(each))])
    samples = draw_samples(model, 20)
    got = run_with_arms_kernels(model, samples, board, tmp_path / "out", cache)
    assert_same_as_reference_kernels(model, samples, got)


def test_layers_that_are_declined_would_be_wrong(tmp_path, cache, monkeypatch):
    """If this fails, the tree has mended a fault, and the compiler may take that layer again."""
    parts = [svdf(300), svdf(20, zero_point=5), drawn(state.lstm)[-1]]
    assert all(map(is_declined, parts[:2]))  # the build declines the LSTM
    monkeypatch.setattr(arm_faults, "decline_wrong_layers", lambda *_: None)
    monkeypatch.setattr(arm_arena, "extra_arena_bytes", lambda *_: 4096)
    model = merged(parts)
    samples, oracle = draw_samples(model, 40), Oracle(model.to_bytes())
    got = run_with_arms_kernels(model, samples, "nucleo-l4r5zi", tmp_path / "out", cache)
    wanted = [oracle.run(sample, len(parts)) for sample in samples]
    for number in range(len(parts)):
        assert any((a[number] != b[number]).any() for a, b in zip(got, wanted, strict=True)), number
