"""Every record is in the history and in the usage once, whatever happens to schedulers."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tinymlaas.contract.errors import FarmBusy, StoreError
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded
from tinymlaas.contract.job.job_filter import JobFilter
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.job.usage import Amounts, MonthlyLimits, month_of
from tinymlaas.farm import history_writer
from tinymlaas.farm.history_writer import HistoryWriter
from tinymlaas.scheduler.jobs.admission import Admission, Policy, Quota
from tinymlaas.scheduler.runtime.finisher import StoreWriter
from tinymlaas.scheduler.runtime.finisher_work import Receipt, Work
from tinymlaas.scheduler.runtime.store import FarmStore
from tinymlaas.storage import damage, job_history, keys, retention
from tinymlaas.storage.ledger import read_ledger
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectInfo, StoreUnavailable

MODEL = Payload.of(b"model", "acme")


class Flaky(MemoryStore):
    """Loses the answer to one write, or the write itself."""

    def __init__(self, fails: int = -1) -> None:
        super().__init__()
        self.put(keys.tenant_blob("acme", MODEL.digest), b"model")
        self.moments, self.fails = itertools.count(), fails
        self.on_failure = lambda: None

    def put_if_absent(self, key: keys.Key, data: bytes) -> bool:
        self.moment()
        written = super().put_if_absent(key, data)
        self.moment()
        return written

    def moment(self) -> None:
        if next(self.moments) == self.fails:
            self.on_failure()
            raise StoreUnavailable("away")


def record(job_id: str, state: str = "done", days: int = 0, tenant: str = "acme") -> JobEnded:
    model = Payload.of(b"model", tenant)
    order = CompileOrder(tenant=tenant, model=model, board="host").by_reference()
    end = JobEnd(tenant=tenant, job_id=job_id, state=state, order=order)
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


def counted(store: MemoryStore, tenant: str = "acme") -> Amounts:
    return sum(read_ledger(store, tenant).months.values(), Amounts())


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


@pytest.mark.parametrize("first_end", range(0, 14, 2))
def test_job_is_counted_once_wherever_two_schedulers_are_killed(first_end: int) -> None:
    for second_end in range(0, 16, 2):
        store = Flaky()
        for job_id, end in (("a", first_end), ("b", second_end)):
            store.fails = -1
            FarmStore(store).save_final(record(job_id))
            store.moments, store.fails = itertools.count(), end
            writer = HistoryWriter(store, active=lambda store=store: store.fails >= 0)
            store.on_failure = lambda store=store: setattr(store, "fails", -1)
            settled(writer)
        store.fails = -1
        settled(HistoryWriter(store))
        assert listed(store) == ["b done", "a done"]
        assert counted(store) == Amounts(jobs=2, build_seconds=3, bytes=10)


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


@pytest.mark.parametrize("has_written_before", [True, False])
@pytest.mark.parametrize("ends_before_takeover", [True, False])
def test_former_scheduler_that_still_feels_active_counts_nothing_twice(
    has_written_before: bool, ends_before_takeover: bool
) -> None:
    store = Flaky()
    former = settled(HistoryWriter(store))
    if has_written_before:
        FarmStore(store, recorded=former.add).save_final(record("earlier"))
        settled(former)
    ended = FarmStore(store).save_final(record("a"))
    if ends_before_takeover:
        former.add(ended)
    successor = settled(HistoryWriter(store))
    if not ends_before_takeover:
        former.add(ended)
    settled(former)
    FarmStore(store, recorded=successor.add).save_final(record("b"))
    settled(successor)
    assert listed(store)[:2] == ["b done", "a done"]
    assert counted(store).jobs == 2 + has_written_before


class Locked(Flaky):
    """Refuses one kind of request below a folder."""

    def __init__(self) -> None:
        self.refused = ("", "")
        super().__init__()

    def check(self, verb: str, path: str) -> None:
        if verb == self.refused[0] and path.startswith(self.refused[1]):
            raise StoreError(f"cannot {verb} {path}")

    def put_if_absent(self, key: keys.Key, data: bytes) -> bool:
        self.check("write", key.path)
        return super().put_if_absent(key, data)

    def get(self, key: keys.Key) -> bytes:
        self.check("read", key.path)
        return super().get(key)

    def list_after(self, prefix: str, after: str) -> Iterator[ObjectInfo]:
        self.check("list", prefix)
        return super().list_after(prefix, after)


@pytest.mark.parametrize("is_restarted", [True, False])
@pytest.mark.parametrize(
    "refused",
    [
        ("write", "tenants/abc/"),
        ("write", "tenants/abc/history/"),
        ("write", "tenants/abc/usage/"),
        ("read", "tenants/abc/"),
        ("list", "tenants/abc/"),
        ("read", "jobs/abc/"),
    ],
)
def test_one_tenants_folder_stops_no_other_and_catches_up(
    refused: tuple[str, str], is_restarted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history_writer, "_MAX_QUEUED_AFTER_A_FAULT", 2)
    store = Locked()
    writer = settled(HistoryWriter(store))
    FarmStore(store, recorded=writer.add).save_final(record("first", tenant="abc"))
    settled(writer)
    if is_restarted:
        for tenant in ("abc", "acme"):
            FarmStore(store).save_final(record("missed", tenant=tenant))
        writer = HistoryWriter(store)
    store.refused = refused
    for job_id, tenant in itertools.product("abcde", ("abc", "acme")):
        FarmStore(store, recorded=writer.add).save_final(record(job_id, tenant=tenant))
        settled(writer)
    assert counted(store).jobs == len(listed(store)) == 5 + is_restarted
    store.refused = ("", "")
    settled(writer)
    assert counted(store, "abc").jobs == 6 + is_restarted


@pytest.mark.parametrize("earlier_writes", range(3))
def test_batch_that_a_finisher_stores_during_the_takeover_is_counted_once(
    earlier_writes: int,
) -> None:
    store = Flaky()
    finisher = StoreWriter(store)
    in_flight: list[Work] = []
    writes = itertools.count()

    def send_and_die(work: Work) -> Receipt:
        if not work.segments:
            return finisher.perform(work)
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
