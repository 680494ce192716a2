"""The table of options that do not go together names real options, and its stages agree."""

from __future__ import annotations

import pytest

from tests.support.web.status.facts import order
from tinymlaas.contract.requests.combinations import (
    IMAGE_FEATURES,
    RULES,
    CombinationRule,
    find_refusal,
)
from tinymlaas.contract.requests.options import OPTIONS


def test_rules_name_only_options_that_exist() -> None:
    named = {
        name for rule in RULES for name in (*rule.with_options, *rule.without) if "=" not in name
    }
    assert named - OPTIONS.keys() == {IMAGE_FEATURES}


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: "+".join(sorted(rule.with_options)))
def test_a_farm_enforces_each_rule_whatever_the_client(rule: CombinationRule) -> None:
    assert rule.order or rule.scheduler


def test_a_rule_needs_all_its_options_and_none_of_its_exceptions() -> None:
    given = {"max_loss", "calibration", "sequence"}
    assert "--sequence" in find_refusal(given, "client")
    assert "--" not in find_refusal(given, "order")
    assert find_refusal(given, "scheduler") is None
    assert find_refusal(given - {"sequence"}, "order") is None
    assert find_refusal(given | {"state"}, "order") is None


@pytest.mark.parametrize("option", ["updatable", "sequence"])
def test_compression_is_not_for_an_order_that_would_then_be_refused(option: str) -> None:
    assert order().can_take_max_loss
    assert not order().model_copy(update={option: True}).can_take_max_loss
