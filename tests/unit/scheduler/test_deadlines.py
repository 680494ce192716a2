"""The deadlines of waiting jobs outlast those of any number of finished ones."""

from __future__ import annotations

from tinymlaas.scheduler.jobs.deadlines import Deadlines


def test_purging_finished_jobs_keeps_the_other_deadlines_in_order() -> None:
    waiting = {("a", "late"): 30.0, ("a", "early"): 10.0, ("b", "middle"): 20.0}
    deadlines = Deadlines(waiting)
    for key, at in waiting.items():
        deadlines.add(at, key)
    for number in range(10_000):
        deadlines.add(100.0, ("finished", str(number)))
    assert len(deadlines) < 2000
    assert [job for _, (_, job) in deadlines.pop_expired(20.0)] == ["early", "middle"]
    assert [job for _, (_, job) in deadlines.pop_expired(99.0)] == ["late"]
