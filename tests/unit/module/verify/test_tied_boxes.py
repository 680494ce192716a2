"""A module may decide a tie between boxes otherwise than the reference, and nothing else."""

import numpy as np
import pytest

from tinymlaas.module.verify.reference.selections import Selection
from tinymlaas.module.verify.tied_boxes import accept_tied_boxes

SCORES = np.float32([1.0, 0.9999999, 0.8, 0.5, 0.5])
ROWS = np.column_stack(
    [np.arange(20, dtype="f4").reshape(5, 4), SCORES, np.float32([0, 1, 0, 1, 1])]
)
BOX, SCORE, CLASS = 0, 4, 5


def accept(rows, *, contested=(), suppresses=True):
    """Return whether the module's `rows` pass, and in how many samples some were not compared."""
    is_contested = np.isin(range(len(ROWS)), contested)
    selection = Selection((0,), suppresses, SCORES[None], is_contested[None])
    (expected,), count = accept_tied_boxes([ROWS[None, None]], [rows[None, None]], [0], selection)
    return np.allclose(expected, rows, atol=1e-4), count


def change(rows, row, column):
    rows = rows.copy()
    rows[row, column] += 0.25
    return rows


def test_only_tied_rows_may_change_places():
    assert accept(ROWS[[1, 0, 2, 4, 3]]) == (True, 0)
    assert accept(ROWS[[0, 2, 1, 3, 4]]) == (False, 0)
    assert accept(ROWS[[0, 0, 2, 3, 4]]) == (False, 0)


@pytest.mark.parametrize("column", [BOX, SCORE, CLASS])
@pytest.mark.parametrize("row", range(3))
def test_a_wrong_number_is_noticed_in_and_beside_rows_that_have_changed_places(row, column):
    assert accept(change(ROWS[[1, 0, 2, 3, 4]], row, column), contested=(3, 4)) == (False, 0)


def test_a_candidate_from_outside_the_list_may_take_a_tied_place_with_the_same_score():
    other_box = change(ROWS, 3, BOX)
    assert accept(other_box) == (False, 0)
    assert accept(other_box, contested=(3, 4)) == (True, 1)
    assert not accept(change(other_box, 3, SCORE), contested=(3, 4))[0]


def test_later_scores_may_differ_only_where_boxes_suppress_each_other():
    rows = change(change(ROWS, 3, BOX), 4, SCORE)
    assert accept(rows, contested=(3, 4))[0]
    assert not accept(rows, contested=(3, 4), suppresses=False)[0]
