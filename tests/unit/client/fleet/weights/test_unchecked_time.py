"""A module's ``--max-time`` that cannot be checked stops new weights, unless it is dropped."""

from __future__ import annotations

import math

import pytest

from tinymlaas.client.fleet.weights.weights_limits import (
    find_max_seconds,
    merge_limits,
    require_checked_time,
)
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.module.module_record import ModuleLimits, ModuleRecord
from tinymlaas.contract.requests.options import Options


def test_an_unchecked_time_limit_stops_unless_it_is_dropped() -> None:
    record = ModuleRecord(limits=ModuleLimits(seconds=0.02))
    notes = [Code.TIME_LIMIT_UNCHECKED(limit_ms=20)]
    with pytest.raises(Rejection, match=r"--max-time 20ms cannot be .* --drop-limit max-time"):
        require_checked_time(notes, merge_limits(record, Options()))
    dropping = Options(drop_limits="max-time")
    require_checked_time(notes, merge_limits(record, dropping))
    assert (find_max_seconds(dropping), find_max_seconds(Options())) == (math.inf, None)
