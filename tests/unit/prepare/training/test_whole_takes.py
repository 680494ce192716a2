"""A short gesture does not cut the long ones, and lengths alone teach nothing."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy.signal import lfilter

from tests.unit.prepare.training.recordings import make_recording, make_request
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.formats.file_formats import InMemoryArrays
from tinymlaas.data.samples.loading import load
from tinymlaas.data.samples.log_samples import read_log_files
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.training_sets import packed_logs
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.prepare.training import model_search
from tinymlaas.prepare.training.data_checks import split_recordings
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.train_and_test import train_model
from tinymlaas.prepare.training.whole_takes import are_events, surround_with_rest
from tinymlaas.prepare.training.windows import choose_padding, propose_lengths


def make_takes(name, length, strokes=(), memory=0.0):
    """Return 40 takes of noise, with a stroke for each pair of a start and a gain."""
    random = np.random.default_rng(list(name.encode()))
    takes = lfilter([1], [1, -memory], random.normal(0, 0.05, (40, 50 + length, 2)), axis=1)[:, 50:]
    for start, gain in strokes:
        takes[:, start : start + 12, 0] += gain * np.hanning(12)
    return [make_recording(each, name, f"{name}/{at}") for at, each in enumerate(takes)]


GESTURES = [
    *make_takes("tap", 14, [(1, 1)]),
    *make_takes("twice", 48, [(1, 1), (30, 1)]),
    *make_takes("back", 48, [(1, 1), (30, -1)]),
]


@pytest.fixture
def one_candidate(monkeypatch):
    def list_designs(data, x, outputs):
        shape = {"window": x.shape[1], "axes": 2, "outputs": outputs}
        return [Design(**shape, family="filters", size=64, int8=True)]

    monkeypatch.setattr(model_search, "list_designs", list_designs)


@pytest.mark.parametrize(
    ("name", "length", "strokes"),
    [("idle", 150, [(9, 1)]), ("hum", 150, []), ("log", 900, [(9, 9)])],
)
def test_background_and_long_logs_do_not_set_the_window(name, length, strokes):
    parts = split_recordings(make_request(GESTURES + make_takes(name, length, strokes)))
    assert propose_lengths(choose_padding(parts, None)) == [48]


def test_the_short_window_of_an_earlier_module_is_padded_as_before():
    assert choose_padding(split_recordings(make_request(GESTURES)), 14).hides_lengths


@pytest.mark.usefixtures("one_candidate")
def test_gestures_that_begin_alike_are_told_apart():
    result = train_model(make_request(GESTURES))
    assert (result.design.window, result.notes) == (48, ())
    assert result.report.accuracy.value > 0.95


@pytest.mark.usefixtures("one_candidate")
@pytest.mark.parametrize(("window", "memory"), [(None, 0), (None, 0.9), (48, 0.9)])
def test_equal_noise_of_different_lengths_teaches_nothing(window, memory):
    takes = make_takes("short", 16, memory=memory) + make_takes("long", 48, memory=memory)
    assert not train_model(make_request(takes, window=window)).report.learnt


def test_rest_continues_each_end_of_the_whole_take():
    take = np.repeat([[3.0], [9.0], [5.0]], 8, axis=0)
    random = np.random.default_rng(0)
    windows = np.array([surround_with_rest(take, 40, random, is_audio=False) for _ in range(9)])
    assert {(x[0], x[-1], (x == 9).sum()) for x in windows[..., 0]} == {(3, 5, 8)}
    assert len(np.unique(windows.argmax(axis=1))) > 3


def read_logs(counts, window, repeats=1, min_take_share=0):
    takes = [b"".join(b"%d,0.5\n" % at for at in range(count)) for count in counts]
    logs = [b"a,b\n" + b"\n".join([each] * repeats) for each in takes]
    spec = TensorSpec(name="x", shape=(1, window, 2), dtype=DType.FLOAT32)
    return read_logs_as_folder(logs, ModelTensors([spec], min_take_share=min_take_share))


def read_logs_as_folder(logs, ends):
    packed = {
        naming.LOGS: np.frombuffer(b"".join(logs), np.uint8),
        packed_logs.SIZES: np.array([*map(len, logs)]),
        packed_logs.NAMES: np.array(["short.csv", "long.csv"]),
    }
    return read_log_files(InMemoryArrays(packed), ends, CutSettings(None), "logs")


@pytest.mark.parametrize(
    ("counts", "rest", "note"), [((8, 8), range(8), "one signal"), ((8, 16), [7] * 8, "repeated")]
)
def test_a_loggers_buffers_are_joined_and_short_takes_are_filled(counts, rest, note):
    read = read_logs(counts, 16, repeats=6)
    assert read.get(naming.ANONYMOUS)[0, :, 0].tolist() == [*range(8), *rest]
    assert any(note in each for each in read.remarks)


def test_a_module_of_whole_takes_is_run_on_short_logs_too():
    read = read_logs((3, 9), 4)
    assert read.get(naming.ANONYMOUS)[..., 0].tolist() == [[0, 1, 2, 2], [0, 1, 2, 3], [4, 5, 6, 7]]


@pytest.mark.parametrize("step", [1, 0.004])
@pytest.mark.parametrize("noise", [0.22, 0.3, 0.4])
def test_the_flicker_of_a_coarse_sensor_is_no_event(noise, step):
    takes = np.random.default_rng(0).normal(0, noise, (40, 64, 1)).round()
    assert not are_events(step * takes)
    for at, take in enumerate(takes):
        take[at : at + 8, 0] += [9, -9] * 4
    assert are_events(step * takes)


def test_a_single_short_log_is_filled_only_for_a_module_of_whole_takes():
    log = Excerpt.whole(b"a,b\n3,0.5\n1,0.5\n2,0.5\n")
    spec = TensorSpec(name="x", shape=(1, 5, 2), dtype=DType.FLOAT32)
    ends = ModelTensors([spec], is_raw_window=True)
    read = load(ExcerptReader(log), "tap.csv", replace(ends, min_take_share=0))
    assert read.inputs[0][..., 0].ravel().tolist() == [3, 1, 2, 2, 2]
    with pytest.raises(UsageError, match="has 3 readings, and a window takes 5"):
        load(ExcerptReader(log), "tap.csv", ends)


@pytest.mark.parametrize(
    ("counts", "last_readings"),
    [((3, 6, 2), [2, 5, 1]), ((3, 5, 2), [2, 4, 1]), ((4, 4, 4), [1, 3])],
    ids=["short and long", "all short", "a logger's buffers"],
)
def test_each_take_of_a_single_log_gets_a_window(counts, last_readings):
    takes = [b"-,-\n" + b"".join(b"%d,0.5\n" % at for at in range(count)) for count in counts]
    spec = TensorSpec(name="x", shape=(1, 6, 2), dtype=DType.FLOAT32)
    log = ExcerptReader(Excerpt.whole(b"a,b\n" + b"".join(takes)))
    read = load(log, "takes.csv", ModelTensors([spec], min_take_share=0, is_raw_window=True))
    assert read.inputs[0][..., -1, 0].ravel().tolist() == last_readings


def test_a_nearly_full_take_is_filled_and_an_aborted_one_is_left_out():
    read = read_logs((2, 5), 6, min_take_share=0.5)
    assert read.get(naming.ANONYMOUS)[..., 0].tolist() == [[0, 1, 2, 3, 4, 4]]
    assert "logs/short.csv: was left out: a window takes 6 readings" in read.remarks


@pytest.mark.parametrize(
    "cells",
    [
        {f"{'xyz'[axis]}_{step}": 3 * step + axis for axis in range(3) for step in range(32)},
        {f"{'xyz'[axis]}[{step}]": 3 * step + axis for step in range(32) for axis in range(3)},
    ],
    ids=["axis after axis", "axes in turn"],
)
def test_file_and_folder_give_the_same_order_for_one_window_per_row(cells):
    table = f"{','.join(cells)}\n{','.join(map(str, cells.values()))}\n".encode()
    spec = TensorSpec(name="x", shape=(1, 32, 3), dtype=DType.FLOAT32)
    ends = ModelTensors([spec], is_raw_window=True)
    from_file = load(ExcerptReader(Excerpt.whole(table)), "rows.csv", ends).inputs[0]
    from_folder = read_logs_as_folder([table] * 2, ends).get(naming.ANONYMOUS)[0]
    assert from_file.ravel().tolist() == from_folder.ravel().tolist() == list(range(96))
