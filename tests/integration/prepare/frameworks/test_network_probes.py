"""The search for a network's ranges and classes, on functions whose gradients are written out."""

import numpy as np
import pytest

from tinymlaas.prepare.frameworks.keras_names import find_layer
from tinymlaas.prepare.frameworks.network_probes import (
    describe_weakness,
    find_learnt_ranges,
    search_classes,
)

ZEROS = [np.zeros((1, 3), np.float32)]


@pytest.mark.parametrize(
    ("mean", "deviation"), [([300, 1500, -40], [2, 150, 0.1]), ([0, 0, 1e5], [255, 1e-3, 1e4])]
)
def test_learnt_range_is_the_mean_and_deviation_of_a_scaler(mean, deviation):
    mean, deviation = np.float32(mean), np.float32(deviation)

    def scale_and_transpose(inputs):
        return [((inputs[0] - mean) / deviation).T], lambda weights: [weights[0].T / deviation]

    (found,) = find_learnt_ranges(scale_and_transpose, ZEROS)
    np.testing.assert_allclose(found.centre[0], mean, rtol=1e-3)
    np.testing.assert_allclose(found.spread[0], deviation, rtol=1e-3)


def test_what_is_no_scaling_has_no_range():
    def identity(inputs):
        return list(inputs), list

    def square(inputs):
        return [inputs[0] ** 2], lambda weights: [2 * inputs[0] * weights[0]]

    def without_gradient(inputs):
        raise LookupError

    for front in (identity, square, without_gradient):
        assert find_learnt_ranges(front, ZEROS) == [None]


@pytest.mark.parametrize("seed", range(5))
def test_search_reaches_the_classes_that_random_inputs_miss(seed):
    generator = np.random.default_rng(seed)
    matrix, bias = generator.normal(size=(64, 10)), 8 * generator.normal(size=10)

    def classify(inputs):
        logits = inputs[0] @ matrix + bias
        p = np.exp(logits - logits.max())
        p /= p.sum()
        return [p], lambda weights: [(p * (weights[0] - (p * weights[0]).sum())) @ matrix.T]

    calls = [[generator.random((1, 64))] for _ in range(8)]
    outputs = [classify(each)[0] for each in calls]
    (note,) = describe_weakness(outputs, "NumPy")
    assert "of 10 classes" in note
    found = [classify(each)[0] for each in search_classes(classify, calls, outputs)]
    assert [p.argmax() for (p,) in found] == list(range(10))
    assert not describe_weakness(found, "NumPy")


def test_numbers_are_weak_only_if_they_never_change():
    assert not describe_weakness([[np.array([[9.0, step]])] for step in range(4)], "NumPy")
    assert describe_weakness([[np.array([[9.0, 2]])]] * 4, "NumPy")


def test_keras_3_scope_is_its_layers_name_with_one_more_number():
    names = {"dense_#/": "dense", "dense_1_#/": "dense_1", "/output 0": "head"}
    tensors = ("net_1/dense_1/MatMul;net_1/dense_1_2/Add", "net_1/dense_1_2/Tanh", "y", "t5")
    assert [find_layer(x, names, ["y"]) for x in tensors] == ["dense", "dense_1", "head", ""]
