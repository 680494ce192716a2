"""Adds ended jobs to their tenants' history and usage, on a thread of the active scheduler.

It collects them into batches, which a finisher stores. The records stay the truth: whatever a
killed or earlier scheduler has left out is read from them when this one becomes active.

A tenant's *ledger* holds its usage, and the time up to which its history is complete
(`whole_until`). The *catch-up scan* compares the records with the history. A job that ends
meanwhile may come both from that scan and from `add`, so whichever *claims* it first writes it.

A job is *doubtful* if its record was found in the store, so that it may be in the history already.

Only one writer can store each version of a ledger. A scheduler *takes a ledger over* by storing a
version that adds nothing, after which no batch of another scheduler can be counted. A writer that
finds its next version taken leaves its jobs to a new scan, since the other may have counted them.

A batch counts from the moment at which its version is stored, and its segments follow. That version
holds the batch's lines, so the history is completed from it before any scan. Thus a job is counted
exactly if it is in the history.

Each tenant has its own queue and its own retries, so a folder that fails delays no other tenant.

A job's *record* is its stored result, and its *line* is the summary in the history. A *segment* is
a stored file of such lines. A *finisher* is a standby scheduler that writes for the active one.
"""

from __future__ import annotations

import contextlib
import logging
import secrets
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import groupby, islice
from typing import NamedTuple

from pydantic import ValidationError

from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.job.job_filter import JobFilter
from tinymlaas.contract.job.queue_messages import EndLine, summarise
from tinymlaas.contract.job.usage import Amounts, MonthlyLimits, month_of
from tinymlaas.contract.wire import parse_stored
from tinymlaas.scheduler.runtime.finisher import StoreWriter
from tinymlaas.scheduler.runtime.finisher_work import Finish, StoreHistory
from tinymlaas.storage import job_history, keys
from tinymlaas.storage.ledger import UsageLedger, read_ledger
from tinymlaas.storage.port import ObjectNotFound, PagedStore
from tinymlaas.system.recent_values import RecentValues

_PAUSE_SECONDS = 1.0
_AFTER_A_FAULT_SECONDS = 5.0
# A tenant whose writes fail slowly pauses so many times longer than they took, up to the limit.
_SLOW_FAULT_FACTOR = 4
_MAX_FAULT_SECONDS = 60.0
_URGENT_JOBS = 150  # so many are written at once, as a scheduler remembers only 200 for its lists
_MAX_QUEUED_JOBS = 20_000  # beyond that they are read from their records later
_MAX_QUEUED_AFTER_A_FAULT = 1000  # likewise, for one tenant
# S3 refuses a client whose clock is further from its own.
_MAX_CLOCK_SKEW = timedelta(minutes=15)
_MAX_SORTED_RECORDS = 20_000  # the scan sorts so many records by time at once
_MAX_READ_RECORDS = 200  # it reads so many for one batch
_SIZES_BYTES = 4 << 20  # of the cache of files' sizes
_CLAIM_SECONDS = 60.0  # a finisher's answer may come after the scan has found its record
_MAX_DOUBTFUL_AGE = timedelta(days=1)  # retention may have removed an older job from the history
_log = logging.getLogger(__name__)

_ListedJobs = dict[str, datetime | None]  # see `_read_listed_jobs`
_DatedRecord = tuple[str, str, datetime]  # the tenant, the job id, and the time of writing


class _Entry(NamedTuple):
    """The part of a job's record that the history needs, and the paths of the job's files."""

    line: EndLine
    build_seconds: float
    files: tuple[str, ...]


@dataclass
class _Batch:
    """Finished jobs of one tenant that are written to the history together, with retries."""

    entries: list[_Entry]
    # If set, the history is complete up to this time once the batch is written.
    whole_until: datetime | None = None
    name: str = field(default_factory=lambda: secrets.token_hex(8))
    # The files to write. They are made once, so that a retry writes the same.
    segments: dict[keys.Key, bytes] | None = None


@dataclass(eq=False)
class _Account:
    """What remains to be written for one tenant, and how far that has come.

    Attributes:
        added: The jobs that `HistoryWriter.add` has queued.
        doubtful: The jobs that may be in the history already.
        missing: The jobs that the history is known to lack.
        batch: The jobs whose write has begun, but has not succeeded.
        ledger: The version that was last written here; None until the ledger is taken over.
        taken_over_at: When that was, if another scheduler may have counted jobs until then.
        scanned_until: The start of a scan that is complete, until a batch records that.
        needs_scan: Whether some jobs can be found only in the tenant's records.
        scan: The scan of only this tenant's records, while it is under way.
        claimed: The claimed jobs, by job id and time.
        claim_until: Until this monotonic time, jobs are still claimed although `scan` has ended.
        fault: The text of the last error, if no write has succeeded since.
        retry_at: The monotonic time at which the pause after that error ends.
    """

    tenant: str
    added: list[_Entry] = field(default_factory=list)
    doubtful: list[_Entry] = field(default_factory=list)
    missing: list[_Entry] = field(default_factory=list)
    batch: _Batch | None = None
    ledger: UsageLedger | None = None
    taken_over_at: datetime | None = None
    scanned_until: datetime | None = None
    needs_scan: bool = False
    scan: Iterator[bool] | None = None
    claimed: set[tuple[str, datetime]] = field(default_factory=set)
    claim_until: float = 0.0
    fault: str = ""
    retry_at: float = 0.0

    @property
    def is_catching_up(self) -> bool:
        return self.needs_scan or self.scan is not None

    @property
    def has_unbatched_work(self) -> bool:
        return bool(self.added or self.missing or self.scanned_until)

    @property
    def has_work(self) -> bool:
        return self.has_unbatched_work or self.is_catching_up or bool(self.batch or self.doubtful)

    def claim(self, line: EndLine) -> bool:
        """Claim a job for the history; return False if `add` or a scan already has."""
        name = line.job_id, line.time
        is_first = name not in self.claimed
        self.claimed.add(name)
        return is_first


class _AccountDropped(Exception):
    """An account's jobs are left to a later scan, as another scheduler may have counted them."""


class HistoryWriter:
    """Writes finished jobs to their tenants' history and usage, in batches.

    Any thread may call its methods, but only one may call `run` or `write_pending_jobs`.
    """

    def __init__(
        self,
        store: PagedStore,
        limits: Callable[[str], MonthlyLimits] = lambda _: MonthlyLimits(),
        active: Callable[[], bool] = lambda: True,
        finish: Finish | None = None,
    ) -> None:
        """Prepare to write job history to `store`, which happens only while `active` is true.

        `finish` performs the writes, by default in this process.
        """
        self._finish = finish or StoreWriter(store).perform
        self.limits = limits
        self._store = store
        self._active = active
        self._appender = job_history.HistoryAppender(store)
        self._changed = threading.Condition()
        self._accounts: dict[str, _Account] = {}
        # How many jobs have been queued, and for how many of those a write has been tried.
        self._added = self._tried = 0
        self._ledgers: dict[str, UsageLedger] = {}  # the latest that are known, for quotas
        self._sizes = RecentValues[str, int](_SIZES_BYTES)
        # These three are about the scan of all tenants, as those of `_Account` are about one's.
        self._needs_scan = True
        self._scan: Iterator[bool] | None = None
        self._claim_until = 0.0
        # `_urgent` ends the thread's pause, and `_fault` is the last error that is no one tenant's.
        self._urgent = self._closed = False
        self._fault = ""

    def schedule_catch_up_scan(self) -> None:
        """Schedule a scan for finished jobs that an earlier scheduler left out of the history."""
        with self._changed:
            self._drop_accounts()
            self._urgent = True
            self._ledgers.clear()
            self._changed.notify_all()

    def add(self, record: JobEnded, is_new: bool = True) -> None:
        """Queue a finished job's record for the tenant's history and usage.

        A record that was found in the store is not `is_new`, and is added only if the history lacks
        it. That happens if the answer of the store or of a finisher was lost.
        """
        now = datetime.now(UTC)
        entry = _entry_from_record(record, now)
        with self._changed:
            account = self._open_account(entry.line.tenant)
            if self._is_queue_full(account):
                account.needs_scan = True
            elif not is_new:
                if record.time is not None and now - record.time < _MAX_DOUBTFUL_AGE:
                    account.doubtful.append(entry)
            elif not self._needs_claims(account) or account.claim(entry.line):
                account.added.append(entry)
                self._added += 1
            if self._added - self._tried == _URGENT_JOBS:
                self._urgent = True
                self._changed.notify_all()

    def _open_account(self, tenant: str) -> _Account:
        with self._changed:
            if tenant not in self._accounts:
                self._accounts[tenant] = _Account(tenant)
            return self._accounts[tenant]

    def _is_queue_full(self, account: _Account) -> bool:
        if account.fault:
            return len(account.added) + len(account.doubtful) >= _MAX_QUEUED_AFTER_A_FAULT
        return self._added - self._tried + len(account.doubtful) >= _MAX_QUEUED_JOBS

    def remember_sizes(self, sizes: Mapping[str, int]) -> None:
        """Keep the sizes of tenants' files by their paths, which saves asking the store."""
        for path, size in sizes.items():
            self._sizes.put(path, size)

    def has_usage(self, tenant: str) -> bool:
        """Return whether the tenant's stored usage has been read into memory."""
        return tenant in self._ledgers

    def read_usage(self, tenant: str) -> None:
        """Read a tenant's stored usage, unless it is known. Raises StoreError."""
        if not self.has_usage(tenant):
            self._ledgers.setdefault(tenant, read_ledger(self._store, tenant))

    def cached_usage(self, tenant: str, month: str) -> Amounts:
        """Return a tenant's usage as far as it is known here, without asking the store.

        The bytes of jobs that are not written yet are missing.
        """
        with self._changed:
            ledger = self._ledgers.get(tenant)
            account = self._open_account(tenant)
            entries = [*account.added, *account.missing]
            entries += account.batch.entries if account.batch else ()
        entries = [job for job in entries if month_of(job.line.time) == month]
        unwritten_usage = Amounts(
            jobs=len(entries), build_seconds=sum(job.build_seconds for job in entries)
        )
        return (
            unwritten_usage + ledger.months[month]
            if ledger and month in ledger.months
            else unwritten_usage
        )

    def wait_until_written(self, seconds: float, *, waiting: bool = True) -> None:
        """Wait up to `seconds` until missing jobs, and with `waiting` queued ones, are written.

        A tenant whose writes fail is not waited for.
        """
        with self._changed:
            added = self._added if waiting else 0

            def settled() -> bool:
                is_complete = self._tried >= added and not self._has_missing_jobs()
                return is_complete or bool(self._fault) or not self._active()

            if not settled():
                self._urgent = True
                self._changed.notify_all()
                self._changed.wait_for(settled, seconds)

    def close(self) -> None:
        """Flush the queued jobs to the history and stop.

        The next scheduler adds any that remain.
        """
        if not self._has_missing_jobs():
            self.wait_until_written(_PAUSE_SECONDS)
        self._closed = True

    def run(self) -> None:
        """Write finished jobs to the history about once a second, until `close` is called."""
        while not self._closed:
            now = time.monotonic()
            pausing = {
                account.tenant for account in self._list_accounts() if now < account.retry_at
            }
            try:
                has_more = self.write_pending_jobs(pausing)
            except Exception as error:
                with self._changed:
                    self._fault = _log_failure(error, self._fault)
                    self._changed.notify_all()
                time.sleep(_AFTER_A_FAULT_SECONDS)
                continue
            with self._changed:
                self._fault = ""
                self._changed.notify_all()
                if not has_more:  # a scheduler is activated a moment before it counts as active
                    pause = _PAUSE_SECONDS / 10 if self._needs_scan else _PAUSE_SECONDS
                    self._changed.wait_for(lambda: self._urgent, pause)
                self._urgent = False

    def write_pending_jobs(self, skipped_tenants: Collection[str] = ()) -> bool:
        """Write the queued jobs to the history, and advance each scan by one batch.

        Return whether more missing jobs may remain. The error of one tenant is only logged, and
        its jobs stay queued.

        Raises:
            StoreError: the records cannot be listed, so it is to be called again.
        """
        with self._changed:
            if not self._active():
                self._drop_accounts()
                return False
            if self._needs_scan:
                self._needs_scan = False
                self._scan = self._scan_all_tenants()
            added = self._added
        for account in self._list_accounts():
            if account.has_work and account.tenant not in skipped_tenants:
                with self._isolate_failure(account):
                    self._serve_account(account)
            if account.claimed and not self._needs_claims(account):
                account.claimed.clear()
        self._tried = added
        if self._scan is not None and not next(self._scan, False):
            self._claim_until = time.monotonic() + _CLAIM_SECONDS
            self._scan = None
        scans = (account.scan for account in self._list_accounts() if not account.fault)
        return self._scan is not None or any(scans)

    def _list_accounts(self) -> list[_Account]:
        with self._changed:
            return list(self._accounts.values())

    def _drop_accounts(self) -> None:
        """Leave all queued jobs to the next scan, whichever scheduler does it."""
        self._accounts.clear()
        self._tried = self._added
        self._needs_scan = True

    def _check_not_dropped(self, account: _Account) -> None:
        with self._changed:
            if not self._active():
                self._drop_accounts()
            if self._accounts.get(account.tenant) is not account:
                raise _AccountDropped

    @property
    def _is_catching_up(self) -> bool:
        return self._needs_scan or self._scan is not None

    def _has_missing_jobs(self) -> bool:
        accounts = (account for account in self._list_accounts() if not account.fault)
        return self._is_catching_up or any(account.is_catching_up for account in accounts)

    def _needs_claims(self, account: _Account) -> bool:
        claim_until = max(self._claim_until, account.claim_until)
        return self._is_catching_up or account.is_catching_up or time.monotonic() < claim_until

    @contextlib.contextmanager
    def _isolate_failure(self, account: _Account) -> Iterator[None]:
        """Log an error in the work for one tenant, and let only that tenant pause."""
        began = time.monotonic()
        try:
            yield
        except _AccountDropped:
            pass
        except Exception as error:
            now = time.monotonic()
            pause = max(_AFTER_A_FAULT_SECONDS, _SLOW_FAULT_FACTOR * (now - began))
            account.retry_at = now + min(pause, _MAX_FAULT_SECONDS)
            account.fault = _log_failure(error, account.fault, tenant=account.tenant)

    def _serve_account(self, account: _Account) -> None:
        """Write a tenant's queued jobs, then look for its doubtful and its missing ones."""
        doubtful_count = min(len(account.doubtful), _MAX_READ_RECORDS)
        self._write_queued_jobs(account)
        if not (self._is_catching_up or account.is_catching_up):
            self._write_doubtful_jobs(account, doubtful_count)
        if account.needs_scan:
            account.scan = self._scan_one_tenant(account)
            account.needs_scan = False
        if account.scan is not None and not next(account.scan, False):
            account.claim_until = time.monotonic() + _CLAIM_SECONDS
            account.scan = None
        account.fault = ""

    def _write_doubtful_jobs(self, account: _Account, count: int) -> None:
        """Write those of a tenant's first `count` doubtful jobs that are not in the history."""
        if count and account.ledger is None:
            self._take_over_ledger(account)
        for entry in account.doubtful[:count]:
            is_missing = not self._is_in_history(entry.line)
            with self._changed:
                if is_missing and account.claim(entry.line):
                    account.missing.append(entry)
                del account.doubtful[0]
        if account.missing:
            self._write_queued_jobs(account)

    def _write_queued_jobs(self, account: _Account) -> None:
        """Repeat the tenant's batch that has failed, if any, and write its other jobs as one."""
        if account.batch is not None:
            self._write_batch(account, account.batch)
        if not account.has_unbatched_work:
            return
        if account.ledger is None:
            self._take_over_ledger(account)
        added = account.added.copy()
        uncounted = self._leave_out_counted(account, added)
        with self._changed:
            is_complete = not (self._is_catching_up or account.is_catching_up)
            whole_until = datetime.now(UTC) if is_complete else account.scanned_until
            batch = account.batch = _Batch(uncounted + account.missing, whole_until)
            del account.added[: len(added)]
            account.missing = []
            account.scanned_until = None
        self._write_batch(account, batch)

    def _leave_out_counted(self, account: _Account, entries: list[_Entry]) -> list[_Entry]:
        """Return `entries` without the jobs that another scheduler's scan has counted."""
        earliest = min((entry.line.time for entry in entries), default=None)
        if earliest is None or account.taken_over_at is None or earliest > account.taken_over_at:
            return entries
        counted_jobs = self._list_ends_since(account.tenant, earliest)
        return [job for job in entries if (job.line.job_id, job.line.time) not in counted_jobs]

    def _list_ends_since(self, tenant: str, since: datetime) -> set[tuple[str, datetime]]:
        lines = job_history.summaries_since(self._store, tenant, since)
        return {(line.job_id, line.time) for line in lines}

    def _read_and_complete_ledger(self, tenant: str) -> UsageLedger:
        """Return the latest version of a ledger, once the history has all jobs that it counts."""
        ledger = read_ledger(self._store, tenant)
        if ledger.lines:
            listed_ends = self._list_ends_since(tenant, min(line.time for line in ledger.lines))
            unlisted = (
                line for line in ledger.lines if (line.job_id, line.time) not in listed_ends
            )
            # A job without a record has left the history by its age.
            self._appender.write(
                tenant,
                (
                    line
                    for line in unlisted
                    if self._store.head(keys.job_result(tenant, line.job_id))
                ),
            )
        return ledger

    def _take_over_ledger(self, account: _Account, ledger: UsageLedger | None = None) -> bool:
        """Store a version that adds nothing; return whether it has followed `ledger` directly."""
        is_direct = ledger is not None
        ledger = ledger or self._read_and_complete_ledger(account.tenant)
        batch = _Batch([])
        while (ledger := self._store_version(account, ledger, batch)).batch != batch.name:
            is_direct = False
        if ledger.number > 1:
            account.taken_over_at = datetime.now(UTC)
        account.ledger = self._ledgers[account.tenant] = ledger
        return is_direct

    def _write_batch(self, account: _Account, batch: _Batch) -> None:
        """Write a batch on top of the account's ledger, or else drop the account."""
        assert account.ledger is not None  # noqa: S101 - it is taken over before the first batch
        ledger = self._store_version(account, account.ledger, batch)
        with self._changed:
            self._ledgers[account.tenant] = ledger
            # A ledger names the last batch that it counts, so a retry counts nothing twice.
            if ledger.batch == batch.name:
                account.ledger = ledger
                account.batch = None
                return
            # The pause lets a former scheduler notice that it is no longer the active one.
            retry_at = time.monotonic() + _AFTER_A_FAULT_SECONDS
            self._accounts[account.tenant] = _Account(
                account.tenant, needs_scan=True, retry_at=retry_at
            )
        raise _AccountDropped

    def _store_version(self, account: _Account, ledger: UsageLedger, batch: _Batch) -> UsageLedger:
        """Try to store `batch` as the version after `ledger`, and return the latest version."""
        tenant = account.tenant
        months = {
            month: ledger.months.get(month, Amounts()) + amounts
            for month, amounts in self._usage_by_month(batch.entries).items()
        }
        lines = tuple(job.line for job in batch.entries)
        if batch.segments is None:
            batch.segments = self._appender.make_segments(tenant, lines)
        next_ledger = UsageLedger(
            number=ledger.number + 1,
            months=dict(sorted((ledger.months | months).items(), reverse=True)),
            limits=self.limits(tenant),
            whole_until=batch.whole_until or ledger.whole_until,
            batch=batch.name,
            lines=lines,
        )
        work = StoreHistory(
            segments={key.path: data for key, data in batch.segments.items()},
            new_ledger_path=keys.usage_ledger_key(tenant, next_ledger.number).path,
            ledger=next_ledger.model_dump_json().encode(),
        )
        self._check_not_dropped(account)
        return next_ledger if self._finish(work).written else self._read_and_complete_ledger(tenant)

    def _usage_by_month(self, entries: Iterable[_Entry]) -> dict[str, Amounts]:
        monthly_usage: dict[str, Amounts] = defaultdict(Amounts)
        for line, seconds, files in entries:
            size = sum(map(self._stored_file_bytes, files))
            monthly_usage[month_of(line.time)] += Amounts(jobs=1, build_seconds=seconds, bytes=size)
        return monthly_usage

    def _stored_file_bytes(self, path: str) -> int:
        size = self._sizes.get(path)
        if size is None and (info := self._store.head(keys.Key(path))) is not None:
            self._sizes.put(path, size := info.size)
        return size or 0

    def _scan_all_tenants(self) -> Iterator[bool]:
        """Write the jobs that are not in the history, and yield True after each batch.

        This lists all records once. A tenant for which that fails gets a scan of its own.
        """
        began = datetime.now(UTC)
        for tenant, records in groupby(self._list_all_records(), key=lambda record: record[0]):
            account = self._open_account(tenant)
            steps = self._scan_records(account, records, began)
            has_more = True
            while has_more:
                has_more = False
                if account.fault and account.scan is None:
                    account.needs_scan = True
                if not account.is_catching_up:
                    with self._isolate_failure(account):
                        has_more = next(steps, False)
                    yield True
        for account in self._list_accounts():
            is_new = account.ledger is not None and account.ledger.whole_until is None
            if is_new and not account.is_catching_up:
                account.scanned_until = began  # its first job has ended meanwhile

    def _list_all_records(self) -> Iterator[_DatedRecord]:
        try:
            yield from self._list_records(keys.JOBS)
        except Exception:
            self._needs_scan = True
            raise

    def _list_records(self, prefix: str) -> Iterator[_DatedRecord]:
        for info, write_time in self._store.list_dated(prefix):
            yield *keys.parse_job_key(info.key), write_time

    def _scan_one_tenant(self, account: _Account) -> Iterator[bool]:
        records = self._list_records(f"{keys.JOBS}{account.tenant}/")
        return self._scan_records(account, records, datetime.now(UTC))

    def _scan_records(
        self, account: _Account, records: Iterator[_DatedRecord], began: datetime
    ) -> Iterator[bool]:
        """Write those of a tenant's `records` that its history lacks; yield True after each batch.

        Their listing `began` then. After an error the tenant needs another scan.
        """
        with self._changed:
            for queued_job in account.added:  # those from before claims were needed
                account.claim(queued_job.line)
        try:
            ledger = account.ledger or self._read_and_complete_ledger(account.tenant)
            self._ledgers[account.tenant] = ledger
            since = ledger.whole_until and ledger.whole_until - _MAX_CLOCK_SKEW
            listed_jobs = self._read_listed_jobs(account.tenant, since)
            if account.ledger is None and not self._take_over_ledger(account, ledger):
                # A batch of the previous scheduler has come first, so the history has grown.
                listed_jobs = self._read_listed_jobs(account.tenant, since)
            # In `listed_jobs`, None marks a job that cannot run again. It needs no look.
            doubtful = (
                (write_time, job_id)
                for _, job_id, write_time in records
                if (since is None or write_time >= since)
                and listed_jobs.get(job_id, began) is not None
            )
            while chunk := sorted(islice(doubtful, _MAX_SORTED_RECORDS), reverse=True):
                for start in range(0, len(chunk), _MAX_READ_RECORDS):
                    for write_time, job_id in chunk[start : start + _MAX_READ_RECORDS]:
                        entry = self._read_job(account.tenant, write_time, job_id)
                        if entry and not self._is_listed(entry.line, listed_jobs, since):
                            self._queue_missing_job(account, entry, began)
                    self._write_queued_jobs(account)
                    yield True
            account.scanned_until = began
            self._write_queued_jobs(account)
        except Exception:
            account.needs_scan = True
            raise

    def _read_listed_jobs(self, tenant: str, since: datetime | None) -> _ListedJobs:
        """Return the ids of the jobs in the history.

        Each has the time of its latest end if the job can run again, and else None.
        """
        listed_jobs: _ListedJobs = {}
        for line in job_history.summaries_since(
            self._store, tenant, since and since - _MAX_CLOCK_SKEW
        ):
            before = listed_jobs.get(line.job_id, line.time)
            listed_jobs[line.job_id] = (
                before and max(before, line.time) if line.state.repeatable else None
            )
        return listed_jobs

    def _read_job(self, tenant: str, written: datetime, job_id: str) -> _Entry | None:
        try:
            job = _entry_from_record(
                parse_stored(self._store.get(keys.job_result(tenant, job_id)), JobEnded), written
            )
        except (ObjectNotFound, ValidationError):
            return None
        return job if (job.line.tenant, job.line.job_id) == (tenant, job_id) else None

    def _is_listed(self, line: EndLine, listed_jobs: _ListedJobs, since: datetime | None) -> bool:
        """Return whether a job is in the history, whose `listed_jobs` go back to `since`."""
        if listed_jobs.get(line.job_id) == line.time:
            return True
        # A record may be stored long after its end: the store was away, or the bucket was copied.
        is_old = since is not None and line.time < since - _MAX_CLOCK_SKEW
        return is_old and self._is_in_history(line)

    def _queue_missing_job(self, account: _Account, entry: _Entry, began: datetime) -> None:
        """Queue a job for the scan that `began` then, unless it is claimed. Claim a recent one."""
        line = entry.line
        with self._changed:
            if (line.job_id, line.time) not in account.claimed:
                account.missing.append(entry)
                if line.time >= began - _MAX_CLOCK_SKEW:
                    account.claim(line)

    def _is_in_history(self, line: EndLine) -> bool:
        position = job_history.Position.from_summary(line)
        # A page lists what is before a position, and a longer id sorts just after this job's.
        just_after = position._replace(job_id=f"{line.job_id}-")
        page = job_history.read_history_page(
            self._store, line.tenant, JobFilter(since=line.time), just_after, 1
        )
        return [job_history.Position.from_summary(summary) for summary in page.lines] == [position]


def _log_failure(error: Exception, last_fault: str, **fields: str) -> str:
    """Log an error unless its text is `last_fault`, and return that text."""
    fault = str(error) or type(error).__name__
    if fault != last_fault:
        _log.warning(
            "the job history cannot be written",
            extra={"reason": fault, **fields},
            exc_info=None if isinstance(error, StoreError) else error,
        )
    return fault


def _entry_from_record(record: JobEnded, written: datetime) -> _Entry:
    end = record.data
    digests = [payload.digest for payload in end.order.payloads()] if end.order else []
    files = [f"tenants/{end.tenant}/blobs/{digest}" for digest in digests]
    if end.result is not None and keys.is_key(end.result.module or ""):
        files.append(end.result.module or "")
    return _Entry(summarise(record, written), (record.buildmilliseconds or 0) / 1000, tuple(files))
