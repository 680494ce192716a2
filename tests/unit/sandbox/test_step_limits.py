"""Limits of steps as settings."""

from __future__ import annotations

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.step_limits import DEFAULTS, at_most, parse


def test_every_step_has_limits() -> None:
    assert set(DEFAULTS) == set(WorkKind)
    assert parse("") == dict(DEFAULTS)


def test_a_limit_is_changed_and_no_other() -> None:
    found = parse(" compile.memory=2GiB , simulate.seconds=900,")
    assert found[WorkKind.COMPILE].memory == 2 << 30
    assert found[WorkKind.COMPILE].files == DEFAULTS[WorkKind.COMPILE].files
    assert found[WorkKind.SIMULATE].seconds == 900
    assert found[WorkKind.LINK] == DEFAULTS[WorkKind.LINK]


def test_a_capital_letter_multiplies_any_number() -> None:
    found = parse("link.seconds=2M, link.cpu=2m, link.memory=2G, link.files=0.5g")[WorkKind.LINK]
    assert (found.seconds, found.cpu, found.memory, found.files) == (2 << 20, 120, 2 << 30, 1 << 29)


def test_all_mistakes_are_told() -> None:
    with pytest.raises(UsageError) as caught:
        parse("compile=1,brew.memory=1GiB,link.sugar=1,link.memory=x,link.memory=1,link.seconds=0")
    reasons = caught.value.reasons
    assert len(reasons) == 6
    assert all(reason.startswith("TINYMLAAS_SANDBOX_LIMITS: '") for reason in reasons)


def test_nothing_gets_more_than_the_machine_gives() -> None:
    found = at_most(DEFAULTS, 1 << 30)
    assert {each.memory for each in found.values()} == {1 << 30}
    assert at_most(DEFAULTS, None) == dict(DEFAULTS)
