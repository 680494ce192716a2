"""Each reading of a data set is used once, and signals that are merely alike are no copies."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.samples.logs import list_lengths, noise, read, to_lines, write
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples.training_sets import shared_runs
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set

TAKES = {f"{'ab'[at % 2]}/{at}": noise(at) for at in range(8)}


def write_takes(folder, change=lambda x: x, suffix=""):
    for name, readings in TAKES.items():
        write(folder / f"{name}{suffix}.csv", "x,y,z", *to_lines(change(readings)))


def count_repeats(data) -> int:
    rows = np.concatenate([each.readings for each in data.recordings])
    return len(rows) - len(np.unique(rows, axis=0))


@pytest.mark.parametrize("max_runs", [1 << 21, 400])
@pytest.mark.parametrize(
    "change", [lambda x: x, lambda x: x[30:70], np.random.default_rng(0).permutation]
)
def test_copies_are_left_out_and_named(change, max_runs, tmp_path, monkeypatch):
    monkeypatch.setattr(shared_runs, "_MAX_RUNS", max_runs)
    write_takes(tmp_path)
    write_takes(tmp_path, change, "_copy")
    data = read(tmp_path)
    assert list_lengths(data) == [100] * 8
    assert not count_repeats(data)
    assert Code.COPIES_LEFT_OUT.matches(data.notes[0])
    assert "a/0_copy.csv" in data.notes[0]


def test_folders_of_copies_are_neither_people_nor_classes(tmp_path):
    write_takes(tmp_path / "raw")
    write_takes(tmp_path / "trimmed", lambda x: x[5:-5])
    assert not read(tmp_path, file_pattern="{group}/{label}/*").has_named_groups
    with pytest.raises(UsageError, match="the classes raw, trimmed have the same readings"):
        read(tmp_path)


def test_overlapping_parts_of_a_take_stay_in_one_group(tmp_path):
    write_takes(tmp_path, lambda x: x[:58])
    write_takes(tmp_path, lambda x: x[42:], "_end")
    data = read(tmp_path)
    assert list_lengths(data) == [58, 42] * 8
    assert len(data.groups) == 8
    assert not data.has_named_groups


def test_an_aborted_take_does_not_keep_a_copy_of_its_file(tmp_path):
    stamps = np.r_[0, 60_000 + np.arange(99) * 20]
    for name in ("1", "1_copy"):
        write(tmp_path / f"{name}.csv", "time_ms,x,y,z", *to_lines(stamps, noise(0)))
    data = read(tmp_path)
    assert list_lengths(data) == [1, 99]
    assert data.groups == ("1.csv",)


def test_a_copy_is_found_although_it_is_resampled(tmp_path):
    lines = to_lines(np.arange(100) * 20, noise(0))
    write(tmp_path / "1.csv", "time_ms,x,y,z", *lines)
    write(tmp_path / "2.csv", "time_ms,x,y,z", *lines[7:])
    assert [each.file for each in read(tmp_path, rate=37).recordings] == ["1.csv"]


@pytest.mark.parametrize(("copied", "overlap", "repeats"), [(2, "removed", 0), (8, "kept", 640)])
def test_an_overlap_with_the_users_test_reaches_the_worker(copied, overlap, repeats, tmp_path):
    write_takes(tmp_path / "train")
    for name in list(TAKES)[:copied]:
        write(tmp_path / f"test/{name}.csv", "x,y,z", *to_lines(TAKES[name][10:90]))
    data = read(tmp_path)
    assert "train/a/0.csv" in data.notes[0]
    assert sum(each.split == "test" for each in data.recordings) == copied
    assert count_repeats(data) == repeats
    assert unpack_data_set(pack_data_set(data)).test_overlap == overlap


def test_windows_may_overlap_only_while_they_are_in_order():
    windows = noise(0, 2000)[np.arange(0, 1900, 32)[:, None] + np.arange(64)]
    assert len(read(windows).recordings) == len(windows)
    assert not count_repeats(read(np.random.default_rng(0).permutation(windows)))


@pytest.mark.parametrize("axes", [1, 3])
@pytest.mark.parametrize(
    "make",
    [
        lambda random, shape: np.zeros(shape),
        lambda random, shape: 512.0 + (random.random(shape) < 0.03),
        lambda random, shape: random.integers(-1, 2, shape) * 0.004,
        lambda random, shape: random.integers(-6, 7, shape),
        lambda random, shape: random.integers(-1, 2, shape).cumsum(axis=0),
        lambda random, shape: np.ones(shape).cumsum(axis=0) // 10 % 2 * 1023,
    ],
)
def test_silence_rest_and_coarse_sensors_are_no_copies(make, axes):
    random = np.random.default_rng(0)
    lengths = list(range(500, 540))
    assert list_lengths(read([make(random, (each, axes)) for each in lengths])) == lengths


def test_the_silence_of_a_coarse_recorder_among_fine_ones_is_no_copy(tmp_path):
    random = np.random.default_rng(0)
    for at in range(12):
        values = random.integers(-8, 8, 900) if at < 6 else random.integers(-999, 999, 900)
        if at < 6:
            values[:800] = random.random(800) < 0.3
            values *= 256
        write(tmp_path / f"{at}.csv", "level", *to_lines(values))
    write(tmp_path / "0_copy.csv", *(tmp_path / "0.csv").read_text().split()[:-9])
    data = read(tmp_path)
    assert list_lengths(data) == [900] * 12
    assert data.notes[0] == Code.COPIES_LEFT_OUT(copies="0_copy.csv", originals="0.csv")


def shape_noise(level: np.ndarray, random: np.random.Generator) -> np.ndarray:
    """Round as a sigma-delta converter does, which carries each error to the next reading."""
    return np.diff(np.floor(level.cumsum(axis=0) + random.random()), axis=0, prepend=0)


@pytest.mark.parametrize("axes", [1, 3])
@pytest.mark.parametrize(("offset", "hiss"), [(0.38, 0), (0.1, 0), (7.5, 0.03)])
def test_the_regular_flicker_of_a_last_bit_is_no_copy(offset, hiss, axes):
    random = np.random.default_rng(1)
    takes = []
    for _ in range(24):
        level = offset + np.linspace(0, random.normal(0, 0.02, axes), 3000)
        level += random.normal(0, hiss, level.shape)
        for start in (100, 2500):
            level[start : start + 300] += random.normal(0, 500, (300, axes))
        takes.append(shape_noise(level, random))
    assert list_lengths(read([*takes, takes[0][50:-50]])) == [3000] * 24


@pytest.mark.parametrize(
    "make",
    [
        lambda random: 1.0 * (random.random(2000) < 0.2),
        lambda random: np.rint(random.normal(0, 0.5, 2000)),
        lambda random: shape_noise(random.normal(0.5, 0.3, 2000), random),
    ],
)
def test_a_trimmed_copy_of_a_quiet_signal_is_found(make):
    random = np.random.default_rng(2)
    takes = [make(random)[:, None] for _ in range(12)]
    data = read([*takes, takes[3][211:-90]])
    assert list_lengths(data) == [2000] * 12
    assert Code.COPIES_LEFT_OUT.matches(data.notes[0])


@pytest.mark.parametrize("ignore_split", [False, True])
def test_takes_with_one_chime_in_their_middle_lose_only_the_chime(ignore_split, tmp_path):
    for at in range(24):
        readings = noise(at, 400)
        readings[170:230] = noise(99, 60)
        split = "test" if at < 4 and ignore_split else "train"
        write(tmp_path / f"{split}/{'ab'[at % 2]}/{at}.csv", "x,y,z", *to_lines(readings))
    data = read_for_training(tmp_path, None, ReadOptions(), Training(ignore_split=ignore_split))
    assert sum(list_lengths(data)) == 24 * 340 + 60
    assert len(data.groups) == 24
    assert not count_repeats(data)
