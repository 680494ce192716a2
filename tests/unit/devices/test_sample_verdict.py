"""What the start of a rollout concludes from two modules' outputs on the user's samples."""

from __future__ import annotations

import numpy as np
import pytest

from tests.unit.devices.compared_answers import of_values
from tinymlaas.client.inference.former_module import choose_rows
from tinymlaas.contract.fleets.field import LIMITS
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.sample_verdict import SampleVerdict, judge_samples, match_classes
from tinymlaas.data.evaluate.truth import Truth, TruthKind
from tinymlaas.devices.answers import judge_answers

LABELS = np.arange(400) % 4
DRIFTED = np.maximum(LABELS, 1)  # class 0 is taken for class 1


def judge(
    was: np.ndarray, now: np.ndarray, labels: np.ndarray | None, **more: object
) -> SampleVerdict:
    context = Context(["y"], {"y": Meaning.PROBABILITIES}, labels)
    before, after = (np.eye(max(each.max(), 3) + 1)[each] for each in (was, now))
    return judge_samples([before], [after], context, **more)


def test_labels_say_which_model_is_better_and_without_them_the_two_only_differ() -> None:
    better, worse = judge(DRIFTED, LABELS, LABELS), judge(LABELS, DRIFTED, LABELS)
    assert (better.figures, better.worse, better.differs) == (
        "the accuracy is 100%, and was 75%",
        "",
        "",
    )
    assert worse.worse == "the accuracy is 75%, and was 100%"
    unknown = judge(DRIFTED, LABELS, None)
    assert (unknown.worse, bool(unknown.differs), unknown.expected) == ("", True, None)


def test_class_may_lose_recall_that_it_had_only_by_taking_all_inputs() -> None:
    now = np.where(np.arange(400) % 12 == 1, 2, LABELS)
    assert not judge(np.ones(400, int), now, LABELS).worse


def test_deaf_detector_is_worse_although_its_accuracy_is_higher() -> None:
    labels, was = (np.arange(20_000) % 1000 == 7) * 1, (np.arange(20_000) % 25 == 7) * 1
    rows = choose_rows(len(labels), 4096, labels)
    found = judge(was[rows], 0 * rows, labels[rows])
    assert (labels[rows].sum(), found.worse) == (20, "the recall of class '1' is 0%, and was 100%")


@pytest.mark.parametrize(("names", "was"), [("eabcd", 100), ("EABCD", 100), ("abcde", 0)])
def test_classes_are_matched_by_name(names: str, was: int) -> None:
    found = judge(LABELS, LABELS + 1, LABELS + 1, new_indices=match_classes("abcd", names))
    assert found.figures.endswith(f"was {was}%")


@pytest.mark.parametrize(
    ("field", "differs"),
    [(LABELS, False), (DRIFTED, False), (np.array([0, 1, 3, 2])[LABELS], True)],
)
def test_devices_are_judged_against_the_change_that_the_samples_have_shown(
    field: np.ndarray, differs: bool
) -> None:
    pairs = [of_values(np.eye(4)[DRIFTED], np.eye(4)[field])] * 5
    expected = judge(DRIFTED, LABELS, LABELS).expected
    found = judge_answers(pairs, None, Meaning.CLASS, LIMITS, fleet=5, expected=expected)
    assert bool(found.difference and found.difference.proven) == differs
    unexpected = judge_answers(pairs, None, Meaning.CLASS, LIMITS, fleet=5).difference
    assert bool(unexpected) == (field is not DRIFTED)


@pytest.mark.parametrize(("accepted", "changed"), [(False, 0), (True, 0.25)])
def test_new_mistakes_are_expected_only_if_the_owner_accepts_them(
    accepted: bool, changed: float
) -> None:
    assert judge(LABELS, DRIFTED, LABELS, accepts_worse=accepted).expected.changed == changed


@pytest.mark.parametrize(("offset", "differs"), [(0, False), (-9, True)])
def test_corrected_offset_of_values_is_expected(offset: float, differs: bool) -> None:
    truth = np.random.default_rng(0).normal(10, 1, (400, 1))
    found = judge_samples(
        [truth + 3], [truth], Context(["y"], truth=Truth(TruthKind.VALUES, truth))
    )
    pairs = [of_values(truth + 3, truth + offset)] * 5
    verdict = judge_answers(pairs, None, Meaning.VALUES, LIMITS, fleet=5, expected=found.expected)
    assert (found.worse, bool(verdict.difference)) == ("", differs)
