"""What a stream is checked on, and what is said where that is little."""

from __future__ import annotations

import wave
from pathlib import Path

import numpy as np

from tests.support.compiler.onnx_networks import Net
from tinymlaas.contract.front_ends.stream import StreamRequest, Window
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.recordings import load_recording_part
from tinymlaas.data.user_files.excerpts import Excerpt, UserFile
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference import budget, jobs
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.build.verification.weak_checks import unfilled_warning


def _stream(channels: int, steps: int, hop: int) -> ModelSummary:
    n = Net(1, channels, steps)
    found = inspect(n.model(n("GlobalAveragePool", n.conv("x", 2, channels, 3))), "model")
    return add_stream_summary(found, StreamRequest(hop=hop, axis=2)).summary


def test_golden_hops_fill_the_window_as_far_as_they_have_room() -> None:
    assert budget.golden_input_count(_stream(3, 100, 2)) == 55
    assert budget.golden_input_count(_stream(3, 100, 50)) == 32
    assert budget.golden_input_count(_stream(100, 1000, 100)) == 5
    assert budget.golden_input_count(_stream(3, 100, 2).unstreamed()) == 5


def test_stream_window_never_filled_in_verification_is_reported() -> None:
    summary = _stream(3, 100, 2)
    assert "only 9 hops were compared, and it takes 50" in unfilled_warning(summary, 9)
    assert not unfilled_warning(summary, 51)
    assert not unfilled_warning(summary.unstreamed(), 9)


def test_generated_recording_begins_with_a_rarely_predicted_class() -> None:
    n = Net(1, 3, 16)
    logits = n.dense(n("Flatten", n.conv("x", 1, 3, 3)), 2, 14)
    scores = n("Softmax", n("Add", n("Mul", logits, np.float32(20)), np.float32([[80, 0]])))
    found = add_stream_summary(inspect(n.model(scores), "model"), StreamRequest(hop=4))
    answers = jobs.generate_vectors(
        ModelFiles(found.summary, found.model), jobs.Effort.ONE_REFERENCE
    ).answers
    second = answers.outputs[0][:, 0, 1] > 0.5
    assert second.mean() < 0.2
    assert second[3]


def test_a_long_wav_file_is_decoded_once(tmp_path: Path) -> None:
    sound = np.random.default_rng(0).integers(-3000, 3000, 5_000_000, np.int16)
    with wave.open(str(path := tmp_path / "long.wav"), "wb") as file:
        file.setparams((1, 2, 16000, 0, "NONE", ""))
        file.writeframes(sound.tobytes())
    ends = ModelTensors([TensorSpec(name="x", shape=(1, 160), dtype=DType.INT16)])
    window, asked = Window(inputs=(0,), axis=1, length=16000, hop=160), []

    def read(excerpt: Excerpt):
        asked.append(excerpt.held)
        return load_recording_part(excerpt, path.name, ends, CutSettings(window))

    loaded, _ = UserFile.at(path, "data", 1 << 30).read(read)
    assert len(asked) == 2, "once with the file's ends, once with its samples"
    np.testing.assert_array_equal(loaded.inputs[0].ravel(), sound)
