"""The person, machine or recording of each sample, from every source to every way of reading."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.samples.files import npz, read, spec, values
from tinymlaas.client.orders.sample_files import collect_job_samples, open_job_samples
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.recordings import load_recording_part, split_into_calls
from tinymlaas.prepare.quantise.calibration import load_calibration

X = np.arange(24.0).reshape(12, 2)
PEOPLE = np.repeat(["eve", "bob", "ann"], 4)


def _names(found) -> list[str]:
    return [found.group_names[number] for number in found.groups]


@pytest.mark.parametrize("groups", [PEOPLE, PEOPLE.astype("S"), np.repeat([7.0, 3, 5], 4)[:, None]])
def test_an_array_of_groups_is_neither_an_input_nor_unread(groups):
    found = read(npz(readings=X, groups=groups), spec(1, 2), limit=9)
    expected = PEOPLE if groups.dtype.kind != "f" else np.repeat(["7", "3", "5"], 4)
    assert (_names(found), found.remarks) == (expected[:9].tolist(), ())


def test_groups_that_do_not_fit_are_named_and_cost_nothing_else():
    found = read(npz(x=X, groups=[1, 2]), spec(1, 2))
    assert found.groups is None
    assert found.remarks == (
        "not read: groups, which must have one number or name for each sample",
    )


def test_an_input_may_be_called_groups():
    found = read(npz(a=X, groups=X), spec(1, 2, name="a"), spec(1, 2, name="groups"))
    assert (found.groups, values(found, 1).ravel().tolist()) == (None, X.ravel().tolist())


def test_subsampled_calibration_samples_keep_their_groups():
    x = np.arange(5000.0)[:, None].repeat(2, 1)
    found = load_calibration(npz(x=x, groups=x[:, 0] // 100), "d", [spec(1, 2)], spec(1, 2)).samples
    assert _names(found) == [str(int(each) // 100) for each in values(found)[:, 0, 0]]


@pytest.mark.parametrize("window", [None, Window(inputs=(0,), axis=1, length=4, hop=2)])
def test_each_log_of_a_folder_is_a_group_with_one_entry_for_each_label(tmp_path, window):
    for name, count in (("0/a.csv", 8), ("1/b.csv", 4)):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text("x,y,z\n" + "1,2,3\n" * count)
    ends = ModelTensors([spec(1, 2 if window else 4, 3)], spec(1, 2))
    cut = CutSettings(window, stream=bool(window))
    part = load_recording_part(open_samples(tmp_path, "data").whole(), "d", ends, cut)
    found = split_into_calls(part, ends, cut, "d")
    assert _names(found) == [("d/0/a.csv", "d/1/b.csv")[label] for label in found.labels]


@pytest.mark.parametrize("data", [X, (X, np.arange(12) % 2), {"x": X}])
def test_groups_in_python_go_with_the_samples_that_are_as_many(data):
    options, _ = collect_job_samples(Options(data=data, calibration=X[:5], groups=PEOPLE), ())
    files = [open_job_samples(x, "data", True, options) for x in (options.data, X[:5])]
    first, second = (read(file.data, spec(1, 2), output=spec(1, 2)) for file in files)
    assert (_names(first), second.groups) == (PEOPLE.tolist(), None)


def test_groups_argument_is_accepted_with_a_list_of_input_arrays():
    options, _ = collect_job_samples(Options(data=([X, X + 1], [0, 1] * 6), groups=PEOPLE), ())
    file = open_job_samples(options.data, "data", True, options)
    found = read(file.data, spec(1, 2, name="a"), spec(1, 2, name="b"), output=spec(1, 2))
    assert _names(found) == PEOPLE.tolist()


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"data": X[:5]}, "has 12 values, and neither"),
        ({"data": "samples1.npz"}, "has 12 values, and neither"),
        ({"data": X, "calibration": X + 1}, "fits both"),
    ],
)
def test_groups_in_python_that_fit_no_samples_or_two_are_refused(given, message):
    with pytest.raises(UsageError, match=message):
        collect_job_samples(Options(**given, groups=PEOPLE), ())
