"""What a network is given when a file is played through its module."""

import io

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from tests.support.scheduler.facts import summary_of
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest, Window
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import has_state_arrays
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.prepare.quantise.calibration import MAX_SAMPLES, from_recording
from tinymlaas.prepare.quantise.network_inputs import collect_inputs, history_in_calls
from tinymlaas.prepare.quantise.playback import read_playback

RECORDING = np.random.default_rng(0).normal(size=(40, 3)).astype(np.float32)


def spec(name, *shape):
    return TensorSpec(name=name, shape=shape, dtype=DType.FLOAT32)


def played(stream, run=None, **arrays):
    file = io.BytesIO()
    np.savez(file, **arrays)
    module = summary_of(inputs=stream.inputs, outputs=stream.outputs).streamed(stream)
    return collect_inputs(Excerpt.whole(file.getvalue()), "samples.npz", module, (), run)


WINDOWED = Stream(
    asked=StreamRequest(hop=2),
    inputs=(spec("x", 1, 3, 8),),
    outputs=(spec("y", 1, 40),),
    window=Window(inputs=(0,), axis=2, length=8, hop=2),
)


def test_a_recording_gives_its_full_windows_with_the_labels_of_their_last_rows():
    found = played(WINDOWED, x=RECORDING, labels=np.arange(40))
    assert np.array_equal(found.loaded.inputs[0][:, 0], sliding_window_view(RECORDING, 8, 0)[::2])
    assert found.calls.tolist() == list(range(3, 20))
    assert found.loaded.labels.tolist() == list(range(7, 40, 2))
    assert found.overlap == history_in_calls(WINDOWED, None) == 4


def test_clips_are_passed_to_the_network_unchanged():
    clips = RECORDING.reshape(5, 3, 8)
    found = played(WINDOWED, x=clips, labels=np.arange(5))
    assert np.array_equal(found.loaded.inputs[0][:, 0], clips)
    assert (found.calls.tolist(), found.overlap) == ([3, 7, 11, 15, 19], 1)


def test_state_is_what_the_model_computed_in_the_call_before():
    ends = {"inputs": (spec("h", 1, 3), spec("x", 1, 3)), "outputs": (spec("y", 1), spec("n", 3))}
    stream = Stream(asked=StreamRequest(state={}), state=((0, 1),), **ends)
    found = played(stream, lambda given: [np.zeros(1), (given[0] + given[1])[0]], x=RECORDING)
    sums = RECORDING.cumsum(0) - RECORDING
    np.testing.assert_allclose(found.loaded.inputs[0][:, 0], sums, 0, 1e-5)
    assert history_in_calls(stream, None) is None


def calibrated(stream, run, **arrays):
    file = io.BytesIO()
    np.savez(file, **arrays)
    module = summary_of(inputs=stream.inputs, outputs=stream.outputs).streamed(stream)
    excerpt = Excerpt.whole(file.getvalue())
    if has_state_arrays(excerpt, "samples.npz", stream):
        return None
    playback = read_playback(excerpt, "samples.npz", module, (), every_call=True)
    return from_recording(playback, "samples.npz", run)


def test_calibration_state_comes_from_the_whole_recording():
    ends = {"inputs": (spec("x", 1, 1), spec("h", 1, 1)), "outputs": (spec("y", 1), spec("n", 1))}
    stream = Stream(asked=StreamRequest(state={}), state=((1, 1),), **ends)
    ones = np.ones((3000, 1), np.float32)
    found = calibrated(stream, lambda given: [np.zeros(1), given[0] + given[1]], x=ones)
    assert [h.item() for _, h in found.samples.samples] == list(found.file_indices)
    assert (len(found.file_indices), found.file_indices[-1] > 2990) == (MAX_SAMPLES, True)
    assert calibrated(stream, None, x=ones, h=ones[:5]) is None


def test_calibration_has_the_state_inside_clips_too():
    ends = {"inputs": (*WINDOWED.inputs, spec("h", 1)), "outputs": (spec("y", 1, 5), spec("n", 1))}
    stream = WINDOWED.model_copy(update={"state": ((1, 1),), **ends})
    clips = RECORDING.reshape(5, 3, 8)
    found = calibrated(stream, lambda given: [None, given[1] + 1], x=clips, labels=np.arange(5))
    assert [h.item() for _, h in found.samples.samples] == list(range(3, 20))
    assert found.labels is None
