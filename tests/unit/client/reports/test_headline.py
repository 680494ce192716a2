"""A headline says that a model fits and was verified only where that is true."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.web.status.facts import report
from tinymlaas.client.reports.headline import describe_outcome
from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.manifest import Level, RegionUse
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic

FITS = {"regions": (RegionUse.of("flash", 100, 1000),)}
WEAK = Coverage.model_construct(weak=True)


def describe(changes: dict[str, Any]) -> str:
    chosen = report("native", **FITS | changes)
    return describe_outcome(chosen, is_trained=False, has_reasons=False)


def test_a_verified_module_that_was_linked_for_its_board() -> None:
    assert describe({}) == (
        "The model fits the board. Its code was verified against the model. "
        "The compiler was native (tinymlaas's own)."
    )


@pytest.mark.parametrize(
    ("changes", "said", "not_said"),
    [
        ({"regions": ()}, "was compiled", "fits"),
        ({"regions": (RegionUse.of("flash", 1001, 1000),)}, "was compiled", "fits"),
        ({"size_level": Level.ESTIMATED}, "going by estimated sizes", "board."),
        ({"status": "built"}, "is not verified", "was verified"),
        ({"bit_exact": False, "max_rel_error": 0.01}, "close, but not equal", "model."),
        ({"quantised": True}, "quantised it to int8", "weights"),
        ({"quantised": True, "int8_weights": True}, "its weights to int8", "it to int8"),
        ({"quantised": True, "mixed": True}, "wider type", "int8"),
        ({"coverage": WEAK}, "only weakly verified", "was verified"),
        (
            {"status": "built", "own_arithmetic": OwnArithmetic(reference="LiteRT")},
            "cannot be verified",
            "was measured",
        ),
    ],
)
def test_a_headline_claims_no_more_than_is_known(
    changes: dict[str, Any], said: str, not_said: str
) -> None:
    assert said in describe(changes)
    assert not_said not in describe(changes)


def test_a_training_that_has_learnt_nothing_is_not_announced_as_a_success() -> None:
    headline = describe_outcome(report("native", **FITS), is_trained=True, has_reasons=True)
    assert headline == "The trained model is not accurate enough."
