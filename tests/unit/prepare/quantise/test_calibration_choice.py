"""Which samples calibrate: some from all over a file and from every class, and no glitches."""

import io

import numpy as np
import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import encode_npz, prefetch_sampled_rows
from tinymlaas.data.samples.formats import file_formats
from tinymlaas.data.user_files.excerpts import ExcerptReader, UserFile, try_read
from tinymlaas.models.stratified_rows import stratified_rows
from tinymlaas.prepare.quantise.calibration import MAX_SAMPLES, load_calibration
from tinymlaas.prepare.quantise.glitches import find_outlier_samples
from tinymlaas.prepare.quantise.precheck import SampleCheckResult


def spec(*shape):
    return TensorSpec(name="x", shape=shape, dtype=DType.FLOAT32)


SCORES = TensorSpec(name="scores", shape=(1, 3), dtype=DType.FLOAT32)
LABELS = np.repeat([0, 1, 2], [9000, 7, 993])


def numbered(width):
    """Return samples whose values are their own row numbers."""
    return np.repeat(np.arange(len(LABELS), dtype=np.float32)[:, None], width, axis=1)


def saved(save, **arrays):
    file = io.BytesIO()
    save(file, **arrays)
    return file.getvalue()


def as_table(file, x, labels):
    np.savetxt(file, np.c_[x, labels], "%d", ",", header="a,b,labels", comments="")


def assert_spread(known):
    rows = np.array([int(x.flat[0]) for (x,) in known.samples.samples])
    assert len(set(rows)) == MAX_SAMPLES
    assert np.diff(rows, prepend=0, append=len(LABELS)).max() < 25
    assert np.array_equal(known.labels, LABELS[rows])
    assert np.count_nonzero(known.labels == 1) == 7
    return rows


@pytest.mark.parametrize("save", [np.savez, np.savez_compressed, as_table])
def test_a_sorted_file_gives_samples_from_everywhere_and_all_of_a_rare_class(save):
    known = load_calibration(saved(save, x=numbered(2), labels=LABELS), "c", [spec(1, 2)], SCORES)
    assert assert_spread(known).tolist() == list(known.file_indices)
    assert known.warnings == (
        "1,000 of the 10,000 samples were used, taken from all over the file",
    )


def test_a_large_array_in_memory_is_thinned_in_the_same_way():
    data = encode_npz({"x": numbered(64), "labels": LABELS}, MAX_SAMPLES)
    assert len(data) < 300_000
    assert_spread(load_calibration(data, "c", [spec(1, 64)], SCORES))


def test_alternating_classes_are_all_sampled_without_labels():
    assert np.bincount(stratified_rows(10_000, 1000) % 10).min() > 70


def test_as_many_classes_as_samples_get_one_each():
    labels = np.arange(5000) // 5
    assert np.array_equal(labels[stratified_rows(5000, 1000, labels)], np.arange(1000))


@pytest.mark.parametrize("knows_model", [True, False])
def test_of_a_huge_file_only_the_picked_samples_are_read(tmp_path, knows_model):
    np.savez(tmp_path / "c.npz", x=numbered(1024), labels=LABELS)
    file, calls = UserFile.at(tmp_path / "c.npz", "calibration file", 1 << 30), []

    def load(reader):
        return load_calibration(reader, "c", [spec(1, 1024)], SCORES)

    def read(reader):
        calls.append(
            load(reader) if knows_model else prefetch_sampled_rows(reader, "c", MAX_SAMPLES)
        )

    _, excerpt = file.read(
        lambda part: calls.append(part) or SampleCheckResult(try_read(part, read))
    )
    assert excerpt.held < file.size / 8
    assert len(calls) <= 4
    assert_spread(load(ExcerptReader(excerpt)))


def test_a_huge_compressed_file_says_which_part_was_used(monkeypatch):
    monkeypatch.setattr(file_formats, "_MAX_SCANNED", 5000 * 8)
    known = load_calibration(saved(np.savez_compressed, x=numbered(2)), "c", [spec(1, 2)], SCORES)
    assert 4990 < known.file_indices[-1] < 5000
    assert "from the first 5,000 only" in known.warnings[0]


def test_a_bad_sample_is_named_by_its_number_in_the_file():
    x = numbered(2)
    x[9003] = np.inf
    with pytest.raises(UsageError, match="sample 9003 of 'x'"):
        load_calibration(saved(np.savez, x=x, labels=LABELS), "c", [spec(1, 2)], SCORES)


def test_the_windows_of_a_long_recording_reach_its_end_and_its_short_event():
    data, stream = saved(np.savez, x=numbered(3), labels=LABELS), StreamRequest(hop=1, axis=1)
    known = load_calibration(data, "c", [spec(1, 4, 3)], SCORES, stream=stream)
    assert known.samples.samples[-1][0].max() > 9980
    assert np.count_nonzero(known.labels == 1) == 7


def noise(*shape, seed=0):
    return np.random.default_rng(seed).standard_normal(shape).astype(np.float32)


def glitches_of(x, classes=None):
    return find_outlier_samples([[each] for each in x], classes)


@pytest.mark.parametrize("classes", [None, np.arange(600) % 3])
def test_a_spike_a_stuck_sensor_and_a_wrong_unit_are_glitches(classes):
    x = noise(600, 1, 32)
    x[5, 0, 7], x[77], x[300] = 65535, -999, 1000 * x[300]
    assert glitches_of(x, classes) == [5, 77, 300]


def test_a_glitch_in_a_small_unit_is_found_beside_a_large_unit():
    x = noise(200, 1, 3) * np.float32([2, 8, 300]) + np.float32([21, 45, 101325])
    x[9, 0, 0] = -127
    assert glitches_of(x) == [9]


@pytest.mark.parametrize("labelled", [True, False])
def test_a_rare_class_with_large_values_is_kept_and_a_glitch_beyond_it_is_not(labelled):
    x, classes = noise(1000, 1, 32), np.zeros(1000, int)
    x[:3], classes[:3], x[500, 0, 0] = 50 * x[:3], 1, 1e6
    assert glitches_of(x, classes if labelled else None) == [500]


@pytest.mark.parametrize("seed", range(5))
def test_healthy_samples_have_no_glitches(seed):
    generator = np.random.default_rng(seed)
    sparse = generator.random((300, 8, 8)) * (generator.random((300, 8, 8)) < 0.002)
    for x in (noise(30, 4, seed=seed), generator.laplace(size=(500, 49, 10)), sparse):
        assert glitches_of(x.astype(np.float32)) == []


def test_glitches_are_left_out_by_the_models_classes_and_named():
    x = noise(400, 1, 2)
    x[3, 0, 0], x[8, 0, 1] = 500, -500
    known = load_calibration(saved(np.savez, x=x), "c", [spec(1, 2)], SCORES)
    outputs = [[np.float32([[0, 0, 1] if at == 3 else [1, 0, 0]])] for at in range(400)]
    known, kept = known.without_glitches(outputs, ["scores"])
    assert len(kept) == len(known.samples.samples) == 399
    assert 8 not in known.file_indices
    assert known.warnings[0].startswith("calibration sample 8 has values far beyond")
