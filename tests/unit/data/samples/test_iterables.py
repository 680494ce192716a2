"""Samples as generators, functions and data sets hold them."""

import itertools

import numpy as np
import pytest

from tinymlaas.client.orders.sample_files import collect_job_samples
from tinymlaas.contract.codes import fields_of
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.samples.formats import iterables
from tinymlaas.data.samples.formats.iterables import (
    MAX_SAMPLES,
    collect_samples,
    is_iterable_source,
)

X = np.arange(20 * 4 * 3, dtype=np.float32).reshape(20, 4, 3)
Y = np.arange(20) % 3


def batches(size):
    return ((X[at : at + size], Y[at : at + size]) for at in range(0, len(X), size))


def refilled():
    buffer = np.empty_like(X[:1])
    for x in X:
        buffer[0] = x
        yield [buffer]


class Indexed:
    def __init__(self, count):
        self.count = count

    def __len__(self):
        return self.count

    def __getitem__(self, at):
        return X[at % len(X)], 3 * at // self.count


@pytest.mark.parametrize("inputs", [(), [None], [(None, 4, 3)], [(1, None, 3)]])
@pytest.mark.parametrize(
    ("make", "is_labelled"),
    [
        (lambda: refilled, False),
        (lambda: iter(X), False),
        (lambda: (x for x, _ in batches(1)), False),
        (lambda: (x for x, _ in batches(8)), False),
        (lambda: ([x] for x, _ in batches(4)), False),
        (lambda: (("serving_default", {"x": x}) for x, _ in batches(1)), False),
        (lambda: zip(X, Y, strict=True), True),
        (lambda: list(zip(X, Y.tolist(), strict=True)), True),
        (lambda: batches(4), True),
        (lambda: map(list, batches(19)), True),
        (lambda: ((x, y, np.ones(len(y))) for x, y in batches(3)), True),
        (lambda: ({"y": y, "x": x} for x, y in batches(4)), True),
    ],
)
def test_every_form_gives_the_same_arrays(make, is_labelled, inputs):
    source = make()
    assert is_iterable_source(source)
    arrays, notes = collect_samples(source, "data", inputs)
    np.testing.assert_array_equal(arrays["x"], X)
    np.testing.assert_array_equal(arrays.get("y", ()), Y if is_labelled else ())
    assert not notes


def test_models_input_tells_bare_batches_from_samples():
    for inputs, shape in (([(None, 4, 3)], X.shape), ([(None, 5, 4, 3)], (4, 5, 4, 3))):
        arrays, _ = collect_samples((x for x, _ in batches(5)), "data", inputs)
        assert arrays["x"].shape == shape


def test_a_list_gives_one_array_to_each_model_input():
    arrays, _ = collect_samples(([x, x[:, 0]] for x, _ in batches(1)), "data")
    assert {name: x.shape for name, x in arrays.items()} == {"input:0": X.shape, "input:1": (20, 3)}


@pytest.mark.parametrize("source", [X, (X, Y), {"x": X}, X.tolist(), [*X], "x.npz", b"PK", 3])
def test_arrays_and_files_are_left_alone(source):
    assert not is_iterable_source(source)


def test_endless_source_is_cut_at_a_count_or_a_size(monkeypatch):
    arrays, (note,) = collect_samples(itertools.cycle(batches(7)), "data")
    assert len(arrays["x"]) == len(arrays["y"]) == fields_of(note)["samples"] == MAX_SAMPLES
    monkeypatch.setattr(iterables, "MAX_BYTES", X.nbytes)
    arrays, (note,) = collect_samples(itertools.cycle(X), "data")
    assert len(arrays["x"]) == fields_of(note)["samples"] == len(X)


def test_long_sorted_data_set_keeps_all_its_classes():
    arrays, notes = collect_samples(Indexed(10**9), "data")
    assert np.bincount(arrays["y"]).min() > 0.3 * MAX_SAMPLES
    assert len(notes) == 1


def test_long_data_set_keeps_its_order_where_that_matters(monkeypatch):
    monkeypatch.setattr(iterables, "MAX_SAMPLES", 12)
    arrays, (note,) = collect_samples(Indexed(len(X)), "data", in_order=True)
    np.testing.assert_array_equal(arrays["x"], X[:12])
    assert "the first 12" in note


def test_one_generator_serves_both_options():
    source = batches(4)
    options, _ = collect_job_samples(Options(calibration=source, data=source), ())
    assert len(options.calibration["x"]) == len(options.data["x"]) == len(X)


@pytest.mark.parametrize(
    ("source", "said"),
    [
        (iter(()), "read only once"),
        (iter([()]), "empty item"),
        (iter([X[0], X[0, :, :2]]), r"shapes \(4, 3\) and \(4, 2\)"),
        (iter([X[0], (X[0], 1)]), "differ in their parts"),
        (iter([object()]), "not an array of numbers"),
        (lambda count: X, "no arguments"),
        (lambda: 3, "yield the samples"),
    ],
)
def test_unusable_source_gets_one_line(source, said):
    with pytest.raises(UsageError, match=said):
        collect_samples(source, "data")
