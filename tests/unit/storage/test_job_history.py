"""Pages of the history against a plain sorted list, and what a page costs."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.job_filter import parse_job_filter
from tinymlaas.contract.job.queue_messages import EndLine
from tinymlaas.storage import job_history
from tinymlaas.storage.memory import MemoryStore

NOW = datetime(2026, 3, 1, tzinfo=UTC)


def line(number: int, seconds: float, state: str = "done", **more: Any) -> EndLine:
    time = NOW - timedelta(seconds=seconds)
    return EndLine(
        tenant="acme", job_id=f"j{number}", state=state, name="m", time=time, seconds=0, **more
    )


@pytest.mark.parametrize("seed", range(12))
def test_history_pages_list_each_matching_job_once_in_order(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    dice, store = random.Random(seed), MemoryStore()
    monkeypatch.setattr(job_history, "_MAX_SEGMENTS", dice.choice([1, 3, 400]))
    lines = [
        line(
            number,
            dice.randrange(30) * [0.5, 7, 100][seed % 3],  # many end at the same moment
            dice.choice(["done", "done", "failed", "rejected"]),
            board=dice.choice(["a", "b", None]),
            labels={name: dice.choice("xy") for name in dice.sample("pq", dice.randrange(3))},
        )
        for number in range(90)
    ]
    appender = job_history.HistoryAppender(store)
    for start in range(10, 90, 10):  # batches overlap and repeat jobs; the first ten are recent
        appender.write("acme", lines[start : start + 14])
    appender.write("acme-2", [line(999, 0)])
    for _ in range(8):
        states = dice.sample(["done", "failed", "rejected", "queued"], dice.randrange(3))
        board = dice.choice([None, None, "A"])
        labels = dict.fromkeys(dice.sample("pq", dice.randrange(3)), "x")
        since, until = (dice.choice([None, dice.choice(lines).time]) for _ in range(2))
        expected = [
            each
            for each in sorted(lines, key=lambda each: (each.time, each.job_id), reverse=True)
            if each.state in (states or [each.state]) and (not board or each.board == "a")
            if all(each.labels.get(name) == "x" for name in labels)
            if (not since or each.time >= since) and (not until or each.time < until)
        ]
        wanted, most = (
            parse_job_filter(NOW, states, board, labels, since, until),
            dice.choice([2, 7, 50]),
        )
        found, before = [], None
        while True:
            page = job_history.read_history_page(store, "acme", wanted, before, most, lines[:12])
            assert len(page.lines) <= most
            found += page.lines
            if page.next is None:
                break
            before = job_history.Position.from_cursor(page.next.cursor)
        assert found == expected


def test_history_page_cost_does_not_grow_with_the_history() -> None:
    reads = []
    for count in (600, 6000):
        store = Mock(wraps=MemoryStore())
        lines = [
            line(n, n / 10, labels={"run": "x"} if n == count - 1 else {}) for n in range(count)
        ]
        job_history.HistoryAppender(store).write("acme", lines)
        job_history.read_history_page(
            store, "acme", parse_job_filter(NOW), job_history.Position.from_summary(lines[-290]), 50
        )
        rare = job_history.read_history_page(
            store, "acme", parse_job_filter(NOW, labels="Run=x"), None, 50
        )
        assert rare.lines == (lines[-1],)
        reads.append(store.get.call_count)
    assert reads == [2, 2]


def test_jobs_that_end_one_by_one_are_read_many_at_a_time() -> None:
    store = Mock(wraps=MemoryStore())
    appender, lines = job_history.HistoryAppender(store), [line(n, 3600 * n) for n in range(80)]
    for each in reversed(lines):
        appender.write("acme", [each])
    second = [*store.list("tenants/acme/history/all/")][1]
    store.delete(second.key)  # as by retention: its copies do not bring it back
    assert job_history.read_history_page(store, "acme", parse_job_filter(NOW), None, 50).lines == (
        lines[0],
        *lines[2:51],
    )
    assert store.get.call_count <= 3


@pytest.mark.parametrize(
    "text", ["2026-02-28", "24h", "2026-02-28t01:00:00+01:00", "2026-02-28T01:00:00 01:00"]
)
def test_time_filter_accepts_common_formats(text: str) -> None:
    assert parse_job_filter(NOW, since=text).since == NOW - timedelta(days=1)


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ({"since": "2026-02-28T01:00"}, "time zone"),
        ({"until": "30"}, "say the unit"),
        ({"state": "done,finished"}, "write queued"),
        ({"labels": ["a=1", "A=2"]}, "twice"),
        ({"labels": "branch"}, "NAME=VALUE"),
    ],
)
def test_invalid_history_filter_is_refused(given: dict[str, Any], advice: str) -> None:
    with pytest.raises(UsageError, match=advice):
        parse_job_filter(NOW, **given)
