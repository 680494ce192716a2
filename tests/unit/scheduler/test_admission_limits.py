"""Each limit on unfinished jobs holds exactly, and a job that ends gives its room back."""

from __future__ import annotations

import pytest

from tinymlaas.contract.errors import FarmBusy
from tinymlaas.scheduler.jobs.admission import Admission, Policy

ORDER = b'{"tenant":"a"}'


@pytest.fixture(params=[{"waiting": 2}, {"total": 2}, {"total_bytes": 2 * len(ORDER)}], ids=str)
def full(request: pytest.FixtureRequest) -> Admission:
    admission = Admission(Policy(**request.param))
    admission.admit("a", ORDER)
    admission.admit("a", ORDER)
    return admission


def test_ended_job_makes_room_for_exactly_one_more(full: Admission) -> None:
    for _ in range(3):
        with pytest.raises(FarmBusy):
            full.admit("a", ORDER)
        full.release("a", ORDER)
        full.admit("a", ORDER)


def test_redelivered_job_is_admitted_beyond_the_limit_and_counted(full: Admission) -> None:
    full.admit("a", ORDER, again=True)
    full.release("a", ORDER)
    with pytest.raises(FarmBusy):
        full.admit("a", ORDER)
