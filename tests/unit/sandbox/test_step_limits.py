"""Limits of steps as settings."""

from __future__ import annotations

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.sandbox import WorkKind, calls
from tinymlaas.sandbox.step_limits import DEFAULTS, cap_memory, parse


def test_every_step_has_limits() -> None:
    assert set(DEFAULTS) == set(WorkKind)
    assert parse("") == dict(DEFAULTS)


def test_setting_one_step_limit_leaves_the_others() -> None:
    found = parse(" compile.memory=2GiB , simulate.seconds=900,")
    assert found[WorkKind.COMPILE].memory == 2 << 30
    assert found[WorkKind.COMPILE].files == DEFAULTS[WorkKind.COMPILE].files
    assert found[WorkKind.SIMULATE].seconds == 900
    assert found[WorkKind.LINK] == DEFAULTS[WorkKind.LINK]


def test_uppercase_suffix_is_a_binary_multiplier_for_any_limit() -> None:
    found = parse("link.seconds=2M, link.cpu=2m, link.memory=2G, link.files=0.5g")[WorkKind.LINK]
    assert (found.seconds, found.cpu, found.memory, found.files) == (2 << 20, 120, 2 << 30, 1 << 29)


def test_all_step_limit_errors_are_reported() -> None:
    with pytest.raises(UsageError) as caught:
        parse("compile=1,brew.memory=1GiB,link.sugar=1,link.memory=x,link.memory=1,link.seconds=0")
    reasons = caught.value.reasons
    assert len(reasons) == 6
    assert all(reason.startswith("TINYMLAAS_SANDBOX_LIMITS: '") for reason in reasons)


def test_step_limits_are_capped_by_the_machine() -> None:
    found = cap_memory(DEFAULTS, 1 << 30)
    assert {each.memory for each in found.values()} == {1 << 30}
    assert cap_memory(DEFAULTS, None) == dict(DEFAULTS)


def test_a_long_job_raises_only_limits_on_time_that_are_the_defaults() -> None:
    job = calls.JobOptions(step=WorkKind.SIMULATE, what="a run", min_seconds=5000)
    limits = parse("simulate.cpu=100")[WorkKind.SIMULATE]
    adjusted = calls._adjust_limits(limits, job)
    assert (adjusted.seconds, adjusted.cpu) == (5000, 100)
    assert calls._adjust_limits(limits, job | {"min_seconds": 5}) == limits
