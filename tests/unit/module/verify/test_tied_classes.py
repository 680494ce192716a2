"""Which labels of a forest with rounded votes pass the check."""

import numpy as np

from tinymlaas.module.verify.tied_classes import accept_tied_classes


def accepted(reference, own):
    """Return the label expected of the second sample. The first shows that of class 1."""
    expected = np.int64([[7], [5]]), np.float32([[[0, 1]], [reference]])
    actual = np.int64([[7], [99]]), np.float32([[[0, 1]], [own]])
    return accept_tied_classes(expected, actual)[0][1, 0]


def test_the_class_of_the_modules_own_scores_is_expected_only_in_a_tie():
    assert accepted([0.500001, 0.499999], [0.49999, 0.50001]) == 7
    assert accepted([0.501, 0.499], [0.49999, 0.50001]) == 5
    assert accepted([0.5, 0.5], [0.5, 0.5]) == 5
