"""Which array is what, by the names that people give them."""

import io
import zipfile
from typing import Any

import numpy as np
import pytest

from tests.support.samples.files import npy, npz, read, spec, values
from tests.support.samples.loading import load_samples
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples import check_file


def zipped(member: str) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr(member, "text")
    return file.getvalue()


X, Y = np.arange(12.0).reshape(3, 4), np.array([2, 0, 1])
CLASSES = spec(1, 3, name="classes")


@pytest.mark.parametrize(
    "names",
    [
        *(("x", "labels"), ("X", "Y"), ("x_test", "y_test"), ("x_train", "y_train")),
        *(("data", "target"), ("arr_0", "arr_1"), ("image", "label"), ("IMAGE", "Labels")),
        *(("recordings", "y"), ("serving_default_image:0", "Target")),
    ],
)
def test_common_sample_and_label_array_names_are_recognised(names: tuple[str, str]) -> None:
    data = npz(**dict(zip(names, (X, Y), strict=True)))
    found = read(data, spec(4), output=CLASSES)
    np.testing.assert_array_equal(values(found), X)
    assert found.labels is not None
    assert found.labels.tolist() == [2, 0, 1]
    assert found.remarks == ()
    check_file(data, "d.npz", need_labels=True)


def test_input_name_and_labels_take_precedence_over_other_arrays() -> None:
    data = npz(x=X + 1, y=X, labels=Y, target=1 - Y)
    np.testing.assert_array_equal(values(read(data, spec(4, name="y"))), X)
    found = read(data, spec(4), output=CLASSES)
    np.testing.assert_array_equal(values(found), X + 1)
    assert found.labels is not None
    assert found.labels.tolist() == [2, 0, 1]
    assert found.remarks == ("not read: y, target",)


def test_only_array_that_fits_is_used_as_the_input() -> None:
    data = npz(pictures=X, names=np.array(["a", "b", "c"]), y=Y)
    found = read(data, spec(4), output=CLASSES)
    np.testing.assert_array_equal(values(found), X)
    assert found.remarks == ("not read: names",)


def test_missing_labels_array_is_reported() -> None:
    found = read(npz(x=X, kinds=Y), spec(4), output=CLASSES)
    assert found.labels is None
    assert found.remarks == ("no accuracy: it has no array 'labels' (but kinds)",)
    with pytest.raises(UsageError, match=r"no array 'labels'.*\(but x, kinds\)"):
        check_file(npz(x=X, kinds=Y), "d.npz", need_labels=True)


def test_ambiguous_sample_arrays_are_refused_with_advice() -> None:
    both = npz(x_train=X, y_train=Y, x_test=X, y_test=Y)
    with pytest.raises(UsageError, match=r"x_train, x_test may all be meant .* np\.savez"):
        read(both, spec(4))


def test_several_inputs_need_their_names() -> None:
    inputs = (spec(4, name="a:0"), spec(1, name="b"))
    found = read(npz(A=X, B=Y), *inputs)
    np.testing.assert_array_equal(values(found, 0), X)
    assert values(found, 1).tolist() == [[2], [0], [1]]
    with pytest.raises(UsageError, match=r'np\.savez\("samples\.npz", \*\*\{"a:0": samples_0, "b"'):
        read(npz(x=X), *inputs)


@pytest.mark.parametrize(
    ("data", "name", "words"),
    [
        (b"\x89HDF\r\n\x1a\n123", "a.h5", r"HDF5; np\.savez\(.*h5py"),
        (zipped("[Content_Types].xml"), "a.xlsx", "an Excel workbook; save its sheet as CSV"),
        (zipped("a/data.pkl"), "a.pt", r"PyTorch file; np\.savez.*torch\.load"),
        (b"\x80\x04\x95", "a.pkl", "pickle, which is not read"),
        (b"ID3\x041234", "a.mp3", r"a recording, but not WAV, FLAC or Ogg; np\.savez"),
        (bytes(range(256)), "a.bin", r"np\.savez\(.samples\.npz., x=samples, labels=classes\)"),
        (npy(np.array([{}], object)), "a.npy", r"\.npy: .*pickled Python objects.*np\.savez"),
    ],
)
def test_unsupported_sample_file_error_shows_how_to_convert_it(
    data: bytes, name: str, words: str
) -> None:
    for reader in (lambda: read(data, spec(4), name=name), lambda: check_file(data, name)):
        with pytest.raises(UsageError, match=words):
            reader()


def test_npy_file_holds_only_samples() -> None:
    found: Any = load_samples(npy(X), "x.npy", [spec(4)], 2)
    np.testing.assert_array_equal(values(found), X[:2])
    assert found.labels is None
