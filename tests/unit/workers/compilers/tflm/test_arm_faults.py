"""``tflm/cmsis-nn`` declines the layers that Arm's kernels compute wrongly."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.compiler.operators import random_int16, random_state
from tests.support.compiler.operators.options import SoftmaxOptions
from tests.support.compiler.operators.random_cases import draw
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import needs
from tests.support.workers.build.networks import build_with
from tests.support.workers.compilers.native.small_tasks import task_of
from tests.support.workers.compilers.tflm.recurrent_layers import svdf
from tests.unit.workers.compilers.tflm.outline_trees import ARMS, MICRO, OPTIMISED, written
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest, Window
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.compiling.wrapped_network import decline_lost_state
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree
from tinymlaas.workers.compilers.tflm import plugin, source_tree
from tinymlaas.workers.compilers.tflm.arm_faults import decline_wrong_layers

needs("tflite_micro", "tflm")

UNFIXED = CmsisNnTree(Path(__file__).parent)  # it has no sources, and so none of Arm's fixes


@pytest.mark.parametrize("model", [svdf(126.9), svdf(50_000, "int16")], ids=["int8", "int16"])
def test_an_svdf_whose_state_cannot_wrap_is_taken(model: Model) -> None:
    assert decline_wrong_layers(model.to_bytes(), UNFIXED) is None


@pytest.mark.parametrize(
    ("model", "fault"),
    [(svdf(127.6), "lets its int8 state wrap"), (svdf(20, zero_point=5), "ignores the zero point")],
    ids=["wraps", "zero point"],
)
def test_an_svdf_that_would_be_wrong_is_declined(model: Model, fault: str) -> None:
    with pytest.raises(UnsupportedModel, match=rf"operator 0, SVDF: .* TFLM {fault}"):
        decline_wrong_layers(model.to_bytes(), UNFIXED)


def softmax(size: int, dtype: str) -> bytes:
    model = Model()
    scores = model.input(T((3, size), dtype, 0.01))
    probabilities = T((3, size), "int16", 2.0**-15)
    model.outputs.append(model.op("SOFTMAX", (scores,), probabilities, SoftmaxOptions(1.0)))
    return model.to_bytes()


# TFLM's kernels/cmsis_nn/softmax.cc calls arm_softmax_s16 only for an int16 input. In CMSIS-NN
# (99f736a), that function overflows where it computes shifted_sum.
def test_only_a_long_int16_softmax_is_declined() -> None:
    assert decline_wrong_layers(softmax(8, "int16"), UNFIXED) is None
    assert decline_wrong_layers(softmax(9, "int8"), UNFIXED) is None
    with pytest.raises(UnsupportedModel, match=r"operator 0, SOFTMAX: .* double .* tflm/reference"):
        decline_wrong_layers(softmax(9, "int16"), UNFIXED)


def lstm_with_cell_scale(scale: float) -> bytes:
    model = draw(random_state.lstm, 1)[0]
    cell = model.operators[0].inputs[19]
    model.tensors[cell] = replace(model.tensors[cell], scale=scale)
    return model.to_bytes()


def test_the_compiler_declines_an_lstm_whose_cell_could_wrap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = written(tmp_path / "tree", OPTIMISED)
    written(root / MICRO / "tools/make/downloads/cmsis_nn", ARMS)
    monkeypatch.setenv(source_tree.VARIABLE, str(root))
    monkeypatch.setattr(plugin, "_why_kernels_unavailable", lambda _: None)  # the tree has no LSTM
    data = lstm_with_cell_scale(2.0**-16)
    task = CompileTask.model_validate_json(task_of(data, tmp_path, kernels="cmsis-nn").read_bytes())
    with pytest.raises(UnsupportedModel, match=r"does not saturate .* tflm/reference"):
        plugin.compile(task, data, tmp_path)
    assert decline_wrong_layers(lstm_with_cell_scale(2.0**-15), UNFIXED) is None


def test_layers_that_arm_has_fixed_are_taken(tmp_path: Path) -> None:
    fixes = {
        "Source/softmax.c": "void arm_softmax_s16(void) {\n  ((uint32_t)sum << 1);\n}\n",
        "Source/cell.c": "void arm_elementwise_mul_acc_s16(void) {\n  CLAMP(mul_res, 1, 0);\n}\n",
    }
    tree = CmsisNnTree(written(tmp_path, fixes))
    assert decline_wrong_layers(softmax(9, "int16"), tree) is None
    assert decline_wrong_layers(lstm_with_cell_scale(2.0**-16), tree) is None


@pytest.mark.parametrize("case", [random_state.lstm, random_int16.lstm], ids=["int8", "int16"])
def test_a_build_declines_an_lstm_that_keeps_its_state(case, tmp_path: Path) -> None:
    data, compiler = draw(case, 1)[0].to_bytes(), BuiltInCompiler(plugin.__name__)
    outcome, *_ = build_with(compiler, data, "model", tmp_path, "cmsis-nn", "host")
    assert "forgets an LSTM's state" in outcome.report.reasons[0]


def test_an_lstm_is_taken_only_in_a_stream_whose_windows_overlap() -> None:
    summary = inspect(lstm_with_cell_scale(2.0**-11), "model").summary
    ends = {"asked": StreamRequest(), "inputs": summary.inputs, "outputs": summary.outputs}

    def streamed(hop: int) -> ModelSummary:
        window = Window(inputs=(0,), axis=1, length=4, hop=hop)
        return summary.model_copy(update={"stream": Stream(**ends, window=window)})

    assert decline_lost_state(streamed(3)) is None
    with pytest.raises(UnsupportedModel, match="forgets an LSTM's state"):
        decline_lost_state(streamed(4))
