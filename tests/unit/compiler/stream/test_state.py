"""State is paired, kept in the module, and forgotten by a reset."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.random_state import streaming
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.stream.running import Module, ending, recording
from tests.support.compiler.stream.stateful_models import sequence_classifier, two_lstms
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models import state_pairs
from tinymlaas.models.onnx.ort import ort
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory


@pytest.mark.parametrize("wrapped", [False, True])
def test_states_of_onnx_are_paired_in_order_and_fed_back(tmp_path: Path, wrapped: bool) -> None:
    file = two_lstms()
    module, session = Module(file, tmp_path, wrapped=wrapped, state={}), ort.InferenceSession(file)
    assert "recognised as state and kept in the module: h1=LSTM0_1, cell1=LSTM0_2" in module.notes
    assert (len(module.compiled.inputs), len(module.compiled.outputs)) == (1, 1)
    for steps in np.random.default_rng(0).normal(size=(2, 1000, 1, 1, 4)).astype("f4"):
        state = [np.zeros((1, 1, 8), "f4")] * 4
        for x in steps:
            feeds = dict(zip(("x", "h1", "cell1", "h2", "cell2"), (x, *state), strict=True))
            wanted, *state = session.run(None, feeds)
            np.testing.assert_allclose(module.run([x])[0], wanted, 0, 1e-5)
        module.reset()


def test_an_int8_state_is_brought_to_the_scale_of_its_input(tmp_path: Path) -> None:
    n = TfliteGrower(np.random.default_rng(3), quantised=True)
    n.float_ends = False
    x, h = n.input([1, 6]), n.input([1, 8])
    both = n("CONCATENATION", x, h, table="Concatenation", axis=1)
    new = n("TANH", n("FULLY_CONNECTED", both, n.weights(8, 14), "", table="FullyConnected"))
    n.graph.outputs = [new, n("FULLY_CONNECTED", new, n.weights(3, 8), "", table="FullyConnected")]
    file = n.graph.file()
    module, oracle = Module(file, tmp_path, state={"1": "0"}), Oracle(file)
    (scale, zero), (own, _) = n.graph.steps[h], n.graph.steps[new]
    assert scale != own
    for steps in np.random.default_rng(0).integers(-128, 128, (2, 200, 1, 6), np.int8):
        state = np.full((1, 8), zero, np.int8)
        for step in steps:
            state, wanted = oracle.run([step, state], 2)
            state = (np.rint(state * float(own) / float(scale)) + zero).astype(np.int8)
            np.testing.assert_array_equal(module.run([step])[0], wanted)
        module.reset()


@pytest.mark.parametrize("hop", [4, 12])
@pytest.mark.parametrize("wrapped", [False, True])
def test_fused_lstm_resets_when_windows_overlap(tmp_path: Path, hop: int, wrapped: bool) -> None:
    file = sequence_classifier()
    module, oracle = Module(file, tmp_path, wrapped=wrapped, hop=hop), Oracle(file)
    signal = recording(module.summary.stream.inputs[0], 1, 60, np.random.default_rng(1))
    reference = RuntimeFactory(ModelFiles(module.summary, file), []).open_second()
    for end in range(12 + hop, 73, hop):
        oracle = oracle if hop == 12 else Oracle(file)
        wanted, new = oracle.run([ending(signal, 1, end, 12)], 1), [ending(signal, 1, end, hop)]
        np.testing.assert_array_equal(module.run(new), wanted)
        np.testing.assert_array_equal(reference.run(new), wanted)
    assert ("is reset in each window" in module.notes) == (hop < 12)


def test_self_streaming_model_gets_no_time_step_twice(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"streams by itself .* leave --stream out"):
        Module(streaming().to_bytes(), tmp_path, hop=1)


def test_state_fed_repeated_time_steps_gets_a_note(tmp_path: Path) -> None:
    n = Net(6, 1, 4)
    n.inputs["h"] = (1, 1, 8)
    cell = (n.weights(1, 24, 4), n.weights(1, 24, 8), "", "", "h")
    file = n.model(*n("GRU", "x", *cell, results=2, hidden_size=8))
    for hop, said in ((2, True), (6, False)):
        notes = Module(file, tmp_path / str(hop), hop=hop, state={"1": "1"}).notes
        assert ("its state gets each step several times" in notes) == said


def _summary(inputs: str, outputs: str, format: ModelFormat = ModelFormat.TFLITE) -> ModelSummary:
    def specs(text: str) -> tuple[TensorSpec, ...]:
        pairs = (each.split("/") for each in text.split())
        return tuple(TensorSpec(name=n, shape=(int(s),), dtype=DType.FLOAT32) for n, s in pairs)

    return ModelSummary.model_construct(format=format, inputs=specs(inputs), outputs=specs(outputs))


@pytest.mark.parametrize(
    ("inputs", "outputs", "pairs"),
    [
        ("input/4 h0/8 c0/8", "output/8 cn/8 hn/8", ((1, 2), (2, 1))),  # PyTorch's names
        ("input/4 state/8 sr/1", "output/1 stateN/8", ((1, 1),)),  # Silero VAD's
        (
            "mix/4 conv_cache/8 tra_cache/8",
            "enh/4 tra_cache_out/8 conv_cache_out/8",
            ((1, 2), (2, 1)),
        ),
        ("x/4 h1/8 h2/8", "y/2 h2n/8 h1n/8", ((1, 2), (2, 1))),
        ("x/4 h0/8", "y/8 h1/8", ((1, 1),)),
        ("input_1/4 input_2/4", "output_1/4 output_2/4", ()),
        ("left/4 right/4", "left_out/4 right_out/4", ()),
        ("image/4 mask/8", "scores/2 boxes/8", ()),
    ],
)
def test_state_pairs_are_recognised_by_name(inputs: str, outputs: str, pairs: tuple) -> None:
    summary = _summary(inputs, outputs)
    assert state_pairs.pair_by_name(summary) == pairs
    assert bool(state_pairs.suggest_option(summary)) == bool(pairs)


def test_state_pairs_are_recognised_by_shape_unless_ambiguous() -> None:
    assert state_pairs.detect_pairs(_summary("a/8 b/4 c/6", "p/6 q/2 r/8")) == ((0, 2), (2, 0))
    denoiser = _summary("a/4 b/8", "p/4 q/8", ModelFormat.ONNX)
    assert state_pairs.detect_pairs(denoiser) == ((1, 1),)
    with pytest.raises(UsageError, match="several ways; name each as --state INPUT=OUTPUT"):
        state_pairs.detect_pairs(_summary("a/4 b/8 c/8", "p/8 q/2 r/8"))
    with pytest.raises(UsageError, match=r"no output looks like .* name each as --state"):
        state_pairs.detect_pairs(_summary("a/4 b/8", "p/8 q/2", ModelFormat.ONNX))


@pytest.mark.parametrize(
    ("inputs", "outputs"), [("a/4 b/8", "p/2"), ("a/4 b/8", "p/2 q/6"), ("a/4", "p/4")]
)
def test_naming_pairs_is_not_advised_where_none_can_fit(inputs: str, outputs: str) -> None:
    with pytest.raises(UsageError, match=r"has no such pair\. Leave out --state$"):
        state_pairs.detect_pairs(_summary(inputs, outputs))


@pytest.mark.parametrize(
    ("names", "said"),
    [
        ({"h": "q"}, "has no input 'h'; it has a, b, c"),
        ({"a": "q"}, "differ in size, type or scale"),
        ({"b": "q", "c": "q"}, "an output is named twice"),
        ({"a": "p", "b": "q"}, "no output left"),
    ],
)
def test_invalid_state_pair_is_refused(names: dict, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        state_pairs.resolve_user_pairs(_summary("a/4 b/8 c/8", "p/4 q/8"), names)


@pytest.mark.parametrize(
    ("inputs", "outputs", "format"),
    [
        ("audio_in/4 far_end/4 h_in/8", "audio_out/4 voice/1 h_out/8", ModelFormat.ONNX),
        ("gain/2 micIn/4 h_in/8", "micOut/4 level/1 h_out/8", ModelFormat.TFLITE),
        ("ecg_in/4 gain/2 h_in/8", "ecg_out/4 beat/1 h_out/8", ModelFormat.ONNX),
        ("x/2 far_end/4 h_in/8", "level/1 estimate/4 h_out/8", ModelFormat.ONNX),
    ],
)
def test_pair_that_could_be_the_signal_is_not_treated_as_state(inputs, outputs, format) -> None:
    summary = _summary(inputs, outputs, format)
    with pytest.raises(UsageError, match="could be the input signal and not a state; name each as"):
        state_pairs.detect_pairs(summary)
    assert state_pairs.pair_by_name(summary) == ((2, 2),)
    assert bool(state_pairs.skipped_pair_notes(summary)) == ("estimate" not in outputs)


@pytest.mark.parametrize(
    ("inputs", "outputs"),
    [
        ("h_in/8 audio/4", "h_out/8 y/2"),
        ("z_in/8 x/4", "z_out/8 y/2"),
        ("audio_buffer_in/8 audio/4", "audio_buffer_out/8 y/2"),
        ("prev_frame/8 frame/4", "next_frame/8 y/2"),
    ],
)
def test_a_state_may_come_first_or_hold_a_part_of_the_signal(inputs, outputs) -> None:
    assert state_pairs.detect_pairs(_summary(inputs, outputs, ModelFormat.ONNX)) == ((0, 0),)
