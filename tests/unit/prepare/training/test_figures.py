"""The figures of a trained model on its test windows."""

from __future__ import annotations

from itertools import product

import numpy as np

from tinymlaas.data.evaluate.dependence import Dependence
from tinymlaas.prepare.training.figures import balanced_accuracy


def test_a_model_without_mistakes_beats_guessing_whatever_the_sizes_of_its_classes() -> None:
    for sizes in product(range(30, 40), repeat=2):
        labels = np.repeat([0, 2], sizes)
        right = np.ones(len(labels), bool)
        found = balanced_accuracy(right, labels, Dependence.of(labels, 2, labels))
        assert found.value == 1
        assert found.low > 0.5, sizes
