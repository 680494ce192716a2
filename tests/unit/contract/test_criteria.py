"""The options of the evaluation reach the order and its tasks."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.contract.evaluated_orders import messages, order
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.task_kinds import QUANTISE
from tinymlaas.contract.models.evaluation import Criteria, Meaning, MetricLimit, MetricName
from tinymlaas.contract.requests.options import Options, flag
from tinymlaas.scheduler.work_items import make_quantise_task

ALL = {"meanings": "logits", "limits": "recall:fault=90%", "accept_loss": True}
NEW_WORDS = ("meanings", "metrics", "accept_loss", "criteria")


@pytest.mark.parametrize(
    ("meanings", "limits"),
    [
        (["Values", "a=b=logits"], ["Recall: x=1:y =90%", "false_alarms=0.05"]),
        ({"a=b": Meaning.LOGITS, "*": "values"}, {"false-alarms": "5%", "recall:x=1:y": 0.9}),
    ],
)
def test_each_option_spelling_gives_the_same_evaluation_criteria(
    meanings: Any, limits: Any
) -> None:
    assert order(meanings=meanings, limits=limits).criteria == Criteria(
        meanings={"*": Meaning.VALUES, "a=b": Meaning.LOGITS},
        limits=(
            MetricLimit(name=MetricName.FALSE_ALARMS, bound=0.05),
            MetricLimit(name=MetricName.RECALL, part="x=1:y", bound=0.9),
        ),
    )


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"meanings": "odds"}, "--meaning odds: write KIND or OUTPUT=KIND"),
        ({"meanings": ["logits", "values"]}, "is given twice"),
        ({"limits": "recall"}, "--limit recall: write METRIC=SHARE"),
        ({"limits": "recall:=1"}, "write METRIC=SHARE"),
        ({"limits": "recall=90"}, "write at most 1 or 100%"),
        ({"limits": "auc:fault=0.9"}, "the auc is one figure for all classes"),
        ({"limits": ["recall=0.9", "RECALL=0.8"]}, "recall is given twice"),
    ],
)
def test_a_malformed_option_is_refused(options: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        Options(**options).checked(flag)


def test_evaluation_limit_requires_samples() -> None:
    with pytest.raises(UsageError, match="needs samples to measure it on"):
        order(calibration=None, limits="recall=90%")


def test_messages_omit_unset_evaluation_options() -> None:
    for message in messages(order(meanings=[], limits={}, accept_loss=False)):
        assert not any(word in message.to_json().decode() for word in NEW_WORDS)


def test_evaluation_options_survive_every_message() -> None:
    for message in messages(order(**ALL)):
        assert type(message).model_validate_json(message.to_json()).data == message.data


def test_each_evaluation_option_changes_the_action_digest() -> None:
    orders = [order(), *(order(**{name: value}) for name, value in ALL.items())]
    assert len({QUANTISE.key(make_quantise_task(each), "1") for each in orders}) == len(orders)
    assert len({each.mark() for each in orders}) == len(orders)
