"""Every record is in the history and in the usage once, whatever happens to schedulers."""

from __future__ import annotations

import contextlib
import itertools
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tinymlaas.contract.errors import FarmBusy, StoreError
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded
from tinymlaas.contract.job.job_filter import JobFilter
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.job.usage import Amounts, MonthlyLimits, month_of
from tinymlaas.farm.history_writer import HistoryWriter
from tinymlaas.scheduler.jobs.admission import Admission, Policy, Quota
from tinymlaas.scheduler.runtime.finisher import StoreWriter
from tinymlaas.scheduler.runtime.finisher_work import Receipt, Work
from tinymlaas.scheduler.runtime.store import FarmStore
from tinymlaas.storage import damage, job_history, keys, retention
from tinymlaas.storage.ledger import read_ledger
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import StoreUnavailable

MODEL = Payload.of(b"model", "acme")


class Flaky(MemoryStore):
    """Loses the answer to one write, or the write itself."""

    def __init__(self, fails: int = -1) -> None:
        super().__init__()
        self.put(keys.tenant_blob("acme", MODEL.digest), b"model")
        self.moments, self.fails = itertools.count(), fails

    def put_if_absent(self, key: keys.Key, data: bytes) -> bool:
        self.moment()
        written = super().put_if_absent(key, data)
        self.moment()
        return written

    def moment(self) -> None:
        if next(self.moments) == self.fails:
            raise StoreUnavailable("away")


def record(job_id: str, state: str = "done", days: int = 0) -> JobEnded:
    order = CompileOrder(tenant="acme", model=MODEL, board="host").by_reference()
    end = JobEnd(tenant="acme", job_id=job_id, state=state, order=order)
    time = datetime.now(UTC) - timedelta(days=days)
    return JobEnded(id=job_id, source="test", time=time, data=end, buildmilliseconds=1500)


def settled(writer: HistoryWriter) -> HistoryWriter:
    for _ in range(12):
        with contextlib.suppress(StoreError):
            writer.write_pending_jobs()
    return writer


def listed(store: MemoryStore) -> list[str]:
    lines = job_history.read_history_page(store, "acme", JobFilter(), None, 50).lines
    return [f"{each.job_id} {each.state}" for each in lines]


def counted(store: MemoryStore) -> Amounts:
    return sum(read_ledger(store, "acme").months.values(), Amounts())


@pytest.mark.parametrize("fails", range(26))
def test_job_is_recorded_once_whichever_store_request_fails(fails: int) -> None:
    store = Flaky()
    FarmStore(store).save_final(record("earlier", days=40))
    store.moments, store.fails = itertools.count(), fails
    writer = HistoryWriter(store)
    records, ended = FarmStore(store, recorded=writer.add), [record("a"), record("b")]
    for each in ended:
        for _ in range(3):  # tried again, and delivered again
            with contextlib.suppress(StoreError):
                records.save_final(each)
        settled(writer)
    settled(HistoryWriter(store))
    assert listed(store) == ["b done", "a done", "earlier done"]
    assert counted(store) == Amounts(jobs=3, build_seconds=4.5, bytes=15)


def test_damaged_ledger_is_reported_and_keeps_earlier_usage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reports: list[str] = []
    monkeypatch.setattr(damage, "_listener", [lambda _, message: reports.append(message)])
    store = Flaky()
    limits = MonthlyLimits(jobs=2)
    FarmStore(store).save_final(record("a"))
    settled(HistoryWriter(store, lambda _: limits))
    damaged = keys.usage_ledger_key("acme", read_ledger(store, "acme").number + 1)
    store.put_if_absent(damaged, b'{"numb')
    assert read_ledger(store, "acme").limits == limits
    assert damaged.path in reports[0]
    FarmStore(store).save_final(record("b"))
    settled(HistoryWriter(store))
    assert counted(store).jobs == 2


def test_next_scheduler_writes_history_left_by_its_predecessor() -> None:
    store, active = Flaky(), [True]
    first = settled(HistoryWriter(store, active=lambda: active[0]))
    records = FarmStore(store, recorded=first.add)
    failed = records.save_final(record("a", "failed"))
    settled(first)
    records.save_final(record("a"), replaces=failed)
    records.save_final(record("b"))
    store.put_if_absent(keys.job_result("acme", "damaged"), b"{")
    active[0] = False
    settled(HistoryWriter(store))
    settled(first)
    active[0] = True
    settled(first)
    assert listed(store) == ["b done", "a done", "a failed"]
    assert counted(store).jobs == 3


def test_record_that_a_finisher_stores_after_the_takeover_is_counted_once() -> None:
    store = Flaky()
    writer = settled(HistoryWriter(store))
    FarmStore(store).save_final(record("a"))  # its answer goes to the scheduler that has died
    records = FarmStore(store, recorded=writer.add)
    for _ in range(2):
        records.save_final(record("a"))
        records.save_final(record("a"))
        settled(writer)
    assert (listed(store), counted(store).jobs) == (["a done"], 1)


def test_batch_whose_slow_write_outlasts_the_lock_is_counted_once() -> None:
    store = Flaky()
    successors: list[HistoryWriter] = []

    def write_after_takeover(work: Work) -> Receipt:
        if work.segments and not successors:
            successors.append(settled(HistoryWriter(store)))
        return StoreWriter(store).perform(work)

    former = HistoryWriter(store, active=lambda: not successors, finish=write_after_takeover)
    FarmStore(store, recorded=settled(former).add).save_final(record("a"))
    settled(former)
    assert successors
    assert (listed(store), counted(store).jobs) == (["a done"], 1)


@pytest.mark.parametrize("earlier_writes", range(3))
def test_batch_that_a_finisher_stores_during_the_takeover_is_counted_once(
    earlier_writes: int,
) -> None:
    store = Flaky()
    finisher = StoreWriter(store)
    in_flight: list[Work] = []
    writes = itertools.count()

    def send_and_die(work: Work) -> Receipt:
        in_flight.append(work)
        raise SystemExit

    def finish_late_batch_first(work: Work) -> Receipt:
        if next(writes) == earlier_writes:
            finisher.perform(in_flight.pop())
        return finisher.perform(work)

    killed = settled(HistoryWriter(store, finish=send_and_die))
    FarmStore(store, recorded=killed.add).save_final(record("a"))
    with pytest.raises(SystemExit):
        killed.write_pending_jobs()
    settled(HistoryWriter(store, finish=finish_late_batch_first))
    assert (listed(store), counted(store).jobs) == (["a done"], 1)
    assert not in_flight


def test_answer_that_comes_after_the_scan_has_found_its_record_is_not_counted() -> None:
    store = Flaky()
    ended = FarmStore(store).save_final(record("a"))
    writer = settled(HistoryWriter(store))
    writer.add(ended)
    settled(writer)
    assert counted(store).jobs == 1


def test_retention_removes_old_history_and_keeps_usage() -> None:
    store = Flaky()
    for each in (record("old", days=40), record("new")):
        FarmStore(store).save_final(each)
    settled(HistoryWriter(store))
    retention.sweep(store, timedelta(days=30), datetime.now(UTC))
    assert listed(store) == ["new done"]
    retention.sweep(store, timedelta(days=30), datetime.now(UTC) + timedelta(days=31))
    assert (listed(store), counted(store).jobs) == ([], 2)


@pytest.mark.parametrize("limits", [{"jobs": 2}, {"build_seconds": "3s"}, {"bytes": 10}])
def test_monthly_limit_rejects_jobs_until_the_next_month(limits: dict[str, Any]) -> None:
    store, now = Flaky(), [datetime(2025, 12, 31, 23, tzinfo=UTC)]
    policy = Policy(monthly_of={"acme": MonthlyLimits(**limits)})

    def admit(tenant: str, again: bool = False) -> None:
        quota = Quota(policy.limits, settled(HistoryWriter(store)).cached_usage, lambda: now[0])
        Admission(policy, quota).admit(tenant, b"{}", again=again)

    for job_id in "ab":
        admit("acme")
        FarmStore(store).save_final(record(job_id).model_copy(update={"time": now[0]}))
    with pytest.raises(FarmBusy, match="try again on 2026-01-01") as raised:
        admit("acme")
    assert raised.value.retry_after == 3600
    admit("lab")
    admit("acme", again=True)
    now[0] += timedelta(hours=1)
    admit("acme")


def test_jobs_that_are_not_written_yet_count_in_their_own_month() -> None:
    writer, old, new = HistoryWriter(Flaky()), record("old", days=40), record("new")
    for each in (old, new):
        writer.add(each)
    assert [writer.cached_usage("acme", month_of(each.time)).jobs for each in (old, new)] == [1, 1]


def test_after_a_takeover_no_job_is_admitted_before_the_usage_is_read() -> None:
    store, policy = Flaky(), Policy(monthly=MonthlyLimits(jobs=1))
    writer = HistoryWriter(store)
    writer.read_usage("acme")  # when it was active before
    FarmStore(store).save_final(record("a"))
    settled(HistoryWriter(store))
    writer.schedule_catch_up_scan()
    quota = Quota(policy.limits, writer.cached_usage, lambda: datetime.now(UTC), writer.has_usage)
    with pytest.raises(FarmBusy, match="is being read"):
        quota.check("acme", 0)
    for tenant in ("acme", "lab"):
        writer.read_usage(tenant)
    with pytest.raises(FarmBusy, match="limit of jobs"):
        quota.check("acme", 0)
    quota.check("lab", 0)
