"""Beside an Ethos-U the core computes features, and keeps a stream's window and a model's state."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.support.compiler.operators.networks import KIND
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.stream.networks import (
    KEYWORD_FEATURES,
    KEYWORD_FRAMES,
    keywords,
    recurrent_cell,
    tflite_network,
)
from tests.support.compiler.stream.running import ending, recording
from tests.support.compiler.stream.stateful_models import sequence_classifier
from tests.support.feature_libraries import sound
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.running import Module
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.ethos_u.memories import Memories

needs("ethosu", "ethos-u")
NPU = "ethos-u55-128"


def streamed(file: bytes, **asked) -> ModelSummary:
    return add_stream_summary(inspect(file, "model"), StreamRequest(**asked)).summary


def behind_features(summary: ModelSummary) -> ModelSummary:
    features, continuous = tinymlaas.read_features(KEYWORD_FEATURES), summary.stream is not None
    return summary.behind(front_end(features, summary.inputs[0], continuous=continuous, fpu=True))


def quantised_features(samples: np.ndarray) -> np.ndarray:
    _, scale, zero = KIND
    steps = (
        np.rint(tinymlaas.compute_features(KEYWORD_FEATURES, samples) / np.float32(scale)) + zero
    )
    return steps.clip(-128, 127).astype(np.int8)[None, ..., None]


@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=[pytest.mark.slow] * (n >= 2)) for n in range(12)]
)
def test_a_stream_equals_its_model_on_every_window(seed: int, tmp_path: Path) -> None:
    network, rng = tflite_network(seed, quantised=True), np.random.default_rng(0)
    axis, hop = network.axis, 4 * network.hop + 1  # unlike the core, the NPU takes any hop
    summary = streamed(network.file, hop=hop, axis=axis)
    accelerator = (NPU, "ethos-u85-256")[seed % 2]
    module = Module(network.file, accelerator, tmp_path, summary=summary, overlap=seed % 3 == 2)
    assert module.calls == 0, "the setup must not need the NPU"
    (spec,), oracle = summary.stream.inputs, Oracle(network.file)
    length = spec.shape[axis]
    for count in (length // hop + 3, 2):  # the second recording follows a reset
        signal = recording(spec, axis, count * hop, rng)
        for end in range(length + hop, signal.shape[axis] + 1, hop):
            wanted = oracle.run([ending(signal, axis, end, length)], 1)
            np.testing.assert_array_equal(module.run([ending(signal, axis, end, hop)]), wanted)
        module.reset()


@pytest.mark.parametrize("weights_in_ram", [False, True])
def test_state_is_fed_back(weights_in_ram: bool, tmp_path: Path) -> None:
    n = recurrent_cell()
    file, (_, h), (new, _) = n.graph.file(), n.graph.inputs, n.graph.outputs
    summary, memories = streamed(file, state={"1": "0"}), Memories(weights_in_ram=weights_in_ram)
    module = Module(file, NPU, tmp_path, summary=summary, memories=memories)
    assert (module.made.built.state.size, module.made.built.state.needs_init) == (8, weights_in_ram)
    oracle, (scale, zero), (own, own_zero) = Oracle(file), n.graph.steps[h], n.graph.steps[new]
    for steps in np.random.default_rng(0).integers(-128, 128, (2, 20, 1, 6), np.int8):
        state = np.full((1, 8), zero, np.int8)
        for step in steps:
            state, wanted = oracle.run([step, state], 2)
            real = (state.astype(int) - own_zero) * float(own)
            state = (np.rint(real / float(scale)) + zero).clip(-128, 127).astype(np.int8)
            np.testing.assert_array_equal(module.run([step]), [wanted])
        module.reset()


def test_lstm_on_the_cpu_resets_in_each_window(tmp_path: Path) -> None:
    file = sequence_classifier(then="HARD_SWISH")
    summary = streamed(file, hop=4)
    module = Module(file, NPU, tmp_path, summary=summary)
    signal = recording(summary.stream.inputs[0], 1, 24, np.random.default_rng(1))
    for end in range(16, 37, 4):
        wanted = Oracle(file).run([ending(signal, 1, end, 12)], 1)
        np.testing.assert_array_equal(module.run([ending(signal, 1, end, 4)]), wanted)


def test_features_of_a_clip_feed_the_npu_and_borrow_its_memory(tmp_path: Path) -> None:
    file = keywords()
    summary = behind_features(inspect(file, "model").summary)
    module, (spec,) = Module(file, NPU, tmp_path, summary=summary), summary.inputs
    for seed in range(3):
        clip = sound(spec.size, seed)
        wanted = Oracle(file).run([quantised_features(clip)], 1)
        np.testing.assert_array_equal(module.run([clip.reshape(spec.shape)]), wanted)
    (samples,) = module.made.built.program.inputs
    assert module.made.built.layout.values[samples] + spec.nbytes <= module.made.shared


def test_a_stream_of_samples_computes_only_the_new_frames(tmp_path: Path) -> None:
    file = keywords()
    summary = behind_features(streamed(file, hop=2, frame=8))
    module, (spec,) = Module(file, NPU, tmp_path, summary=summary), summary.inputs
    assert spec.size == 2 * KEYWORD_FEATURES["hop"]
    audio, oracle = sound(12 * spec.size, 1), Oracle(file)
    window = (KEYWORD_FRAMES - 1) * KEYWORD_FEATURES["hop"] + KEYWORD_FEATURES["window"]
    for end in range(spec.size, audio.size + 1, spec.size):
        got = module.run([audio[end - spec.size : end].reshape(spec.shape)])
        if end >= window:
            wanted = oracle.run([quantised_features(audio[end - window : end])], 1)
            np.testing.assert_array_equal(got, wanted)
