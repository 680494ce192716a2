import numpy as np
import pytest

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.prepare.quantise.source_model import (
    max_relative_difference,
    pick_probe,
    reject_different_outputs,
    reject_non_finite_outputs,
)

WANT = np.array([0.0, 2.0, 4.0], np.float32)
Y = TensorSpec(name="y", shape=(3,), dtype=DType.FLOAT32)


def test_difference_is_relative_to_the_expected_range():
    assert max_relative_difference(WANT + np.float32(1), WANT) == 0.25
    assert max_relative_difference(WANT[:2], WANT) == float("inf")
    assert max_relative_difference(WANT * np.float32(np.nan), WANT) == float("inf")
    assert max_relative_difference(WANT[:0], WANT[:0]) == 0.0
    assert max_relative_difference(np.full(3, 5.5), np.full(3, 5.0)) == 0.1


def test_different_output_values_or_count_are_refused():
    reject_different_outputs([WANT], [WANT], "them")
    with pytest.raises(UnsupportedModel, match="different results from them"):
        reject_different_outputs([WANT, WANT + 1], [WANT, WANT], "them")
    with pytest.raises(UnsupportedModel, match="2 outputs, not 1"):
        reject_different_outputs([WANT, WANT], [WANT], "them")


def test_a_saturated_output_is_judged_by_its_range_over_all_samples():
    tiny, none = np.float32([1e-4]), np.float32([1e-9])
    reject_different_outputs([tiny], [none], "them", [1.0])
    with pytest.raises(UnsupportedModel, match="different results"):
        reject_different_outputs([tiny], [none], "them", [1e-4])


def test_most_informative_sample_is_chosen_as_the_probe():
    dull, telling = np.zeros((2, 2), np.float32), np.arange(4, dtype=np.float32).reshape(2, 2)
    (chosen,) = pick_probe([[dull], [telling], [dull]])
    assert chosen is telling


def test_constant_float_input_is_probed_with_noise():
    indices = np.zeros((2,), np.int64)
    noise, same = pick_probe([[np.zeros((2, 2), np.float32), indices]])
    assert len(np.unique(noise)) == 4
    assert noise.dtype == np.float32
    assert same is indices


def test_sample_without_a_valid_float_output_is_named():
    bad = np.array([0, np.inf, 1])
    with pytest.raises(UsageError, match=r"c\.npz: for sample 1 the float model's output 'y'"):
        reject_non_finite_outputs([[WANT], [bad]], [Y], "c.npz")
