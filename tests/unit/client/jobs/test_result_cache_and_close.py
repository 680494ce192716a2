"""What a client remembers is bounded, and a closed one says so."""

from __future__ import annotations

import time

import pytest

from tinymlaas.client.jobs.events import RecentResults
from tinymlaas.client.jobs.farms.connection import BrokerConnection
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState


def end(job_id: str) -> bytes:
    data = JobEnd(
        tenant="a",
        job_id=job_id,
        state=JobState.FAILED,
        reasons=("x" * 900,),
    )
    return JobEnded(id=f"a-{job_id}", source="s", data=data).to_json()


def test_client_keeps_latest_job_results_up_to_a_byte_limit() -> None:
    ends = RecentResults(10_000)
    for number in range(100):
        ends.put(("a", f"{number}"), end(f"{number}"))
    assert 5_000 < ends.size <= 10_000
    found = ends.get(("a", "99"))
    assert found is not None
    assert found.data.job_id == "99"
    assert ("a", "0") not in ends
    assert ends.get(("a", "0")) is None
    ends.forget(("a", "99"))
    assert ends.get(("a", "99")) is None


def test_closed_client_raises_immediately() -> None:
    connection = BrokerConnection("amqp://127.0.0.1:1/", "", 30.0)
    connection.close()
    began = time.monotonic()
    with (
        pytest.raises(UsageError, match="closed"),
        connection.open_job_inbox(("a", "1"), events=True),
    ):
        pass
    assert time.monotonic() - began < 20
