"""What numbers stand for: beside a float model real ones, whatever type they are stored as."""

from typing import Any

import numpy as np
import pytest

from tests.support.samples.files import int8, npz, read, spec, values
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType

REAL = np.array([[0, 4, 8, 16], [16, 1, 2, 3]])
SIXTEEN = int8(4, low=0, high=16)
QUANTISED = np.round(REAL * 255 / 16) - 128


@pytest.mark.parametrize("kind", [np.int8, np.uint8, np.int64, np.float16, np.float64, ">i2"])
def test_real_sample_values_are_the_same_in_every_dtype(kind: Any) -> None:
    data = npz(x=REAL.astype(kind))
    np.testing.assert_array_equal(values(read(data, spec(4))), REAL.astype(np.float32))
    found = read(data, SIXTEEN, beside_float=True)
    np.testing.assert_array_equal(values(found), QUANTISED)
    assert found.remarks == ()


def test_samples_of_a_model_that_came_quantised_are_taken_as_stored() -> None:
    found = read(npz(x=REAL.astype(np.int8)), SIXTEEN)
    np.testing.assert_array_equal(values(found), REAL)


def test_implausible_real_values_are_treated_as_quantised_with_a_note() -> None:
    found = read(npz(x=QUANTISED.astype(np.int8)), SIXTEEN, beside_float=True)
    np.testing.assert_array_equal(values(found), QUANTISED)
    assert "treated as already quantised" in found.remarks[0]
    wide = int8(4, low=-1000, high=1000)  # no int8 recording has calibrated that
    found = read(npz(x=REAL.astype(np.int8)), wide, beside_float=True)
    np.testing.assert_array_equal(values(found), REAL)


@pytest.mark.parametrize("beside_float", [True, False])
def test_file_or_option_can_mark_samples_as_quantised(beside_float: bool) -> None:
    stored = REAL.astype(np.int8)
    for data, said in (
        (npz(x=stored, quantised=True), None),
        (npz(x=stored, Quantized=np.uint8(1)), None),
        (npz(x=stored), True),
        (npz(x=REAL.astype(np.int64)), True),
    ):
        found = read(data, SIXTEEN, beside_float=beside_float, quantised=said)
        np.testing.assert_array_equal(values(found), REAL)
        assert found.remarks == ()
    for data, said in ((npz(x=stored, quantised=False), None), (npz(x=stored), False)):
        found = read(data, SIXTEEN, beside_float=beside_float, quantised=said)
        np.testing.assert_array_equal(values(found), QUANTISED)
    with pytest.raises(UsageError, match="the model's input is float32: give real numbers"):
        read(npz(x=stored, quantised=True), spec(4))
    with pytest.raises(UsageError, match="'quantised' must be True or False"):
        read(npz(x=stored, quantised="yes"), SIXTEEN)


def test_integers_of_another_width_are_taken_if_they_fit() -> None:
    tokens = spec(2, dtype=DType.INT32)
    found = values(read(npz(x=np.array([[1, 70000]], np.int64)), tokens))
    assert (found.dtype, found.tolist()) == (np.int32, [[1, 70000]])
    assert values(read(npz(x=[[1.0, 2.0]]), tokens)).tolist() == [[1, 2]]
    for wrong in ([[1, 1 << 40]], [[1.5, 2]], [[np.nan, 2]]):
        with pytest.raises(UsageError, match="but the input takes int32 only"):
            read(npz(x=wrong), tokens)
