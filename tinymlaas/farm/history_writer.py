"""Adds ended jobs to their tenants' history and usage, on a thread of the active scheduler.

It collects them into batches, which a finisher stores. The records stay the truth: whatever a
killed or earlier scheduler has left out is read from them when this one becomes active.

A tenant's *ledger* holds its usage, and the time up to which its history is complete
(`whole_until`). The *catch-up scan* compares the records with the history. A job that ends
meanwhile may come both from that scan and from `add`, so whichever *claims* it first writes it.

A job is *doubtful* if its record was found in the store, so that it may be in the history already.

A job's *record* is its stored result, and its *line* is the summary in the history. A *segment* is
a stored file of such lines. A *finisher* is a standby scheduler that writes for the active one.
"""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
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
_URGENT_JOBS = 150  # so many are written at once, as a scheduler remembers only 200 for its lists
_MAX_QUEUED_JOBS = 20_000  # beyond that they are read from their records later
# S3 refuses a client whose clock is further from its own.
_MAX_CLOCK_SKEW = timedelta(minutes=15)
_MAX_SORTED_RECORDS = 20_000  # the scan sorts so many records by time at once
_MAX_READ_RECORDS = 200  # it reads so many for one batch
_SIZES_BYTES = 4 << 20  # of the cache of files' sizes
_CLAIM_SECONDS = 60.0  # a finisher's answer may come after the scan has found its record
_MAX_DOUBTFUL_AGE = timedelta(days=1)  # retention may have removed an older job from the history
_log = logging.getLogger(__name__)


class _Entry(NamedTuple):
    """The part of a job's record that the history needs, and the paths of the job's files."""

    line: EndLine
    build_seconds: float
    files: tuple[str, ...]


@dataclass
class _Batch:
    """Finished jobs of one tenant that are written to the history together, with retries."""

    tenant: str
    entries: list[_Entry]
    # If set, the history is complete up to this time once the batch is written.
    whole_until: datetime | None = None
    name: str = field(default_factory=lambda: secrets.token_hex(8))
    # The files to write. They are made once, so that a retry writes the same.
    segments: dict[keys.Key, bytes] | None = None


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
        # A job waits here by its tenant, and then in `_batches` until its write has succeeded.
        self._waiting: dict[str, list[_Entry]] = defaultdict(list)
        self._batches: list[_Batch] = []
        # How many jobs have been queued, and how many of those are written or dropped.
        self._added = self._written = 0
        self._ledgers: dict[str, UsageLedger] = {}
        self._sizes = RecentValues[str, int](_SIZES_BYTES)
        self._needs_scan = True
        self._scan: Iterator[_Batch] | None = None
        self._claimed: set[tuple[str, str, datetime]] = set()  # by tenant, job id and time
        # Until this monotonic time, jobs are still claimed although the scan has ended.
        self._claim_until = 0.0
        self._doubtful: list[_Entry] = []  # jobs that may be in the history already
        # `_urgent` ends the thread's pause, and `_fault` is the text of its last write error.
        self._urgent = self._closed = False
        self._fault = ""

    def schedule_catch_up_scan(self) -> None:
        """Schedule a scan for finished jobs that an earlier scheduler left out of the history."""
        with self._changed:
            self._needs_scan = self._urgent = True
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
            if self._added - self._written + len(self._doubtful) >= _MAX_QUEUED_JOBS:
                self._needs_scan = True
            elif not is_new:
                if record.time is not None and now - record.time < _MAX_DOUBTFUL_AGE:
                    self._doubtful.append(entry)
            elif not self._needs_claims or self._claim_job(entry.line):
                self._waiting[entry.line.tenant].append(entry)
                self._added += 1
            if self._added - self._written == _URGENT_JOBS:
                self._urgent = True
                self._changed.notify_all()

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
            entries = [*self._waiting.get(tenant, ())]
            entries += (
                e for batch in self._batches if batch.tenant == tenant for e in batch.entries
            )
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
        """Wait up to `seconds` until missing jobs, and with `waiting` queued ones, are written."""
        with self._changed:
            added = self._added if waiting else 0

            def settled() -> bool:
                is_complete = self._written >= added and not self._is_catching_up
                return is_complete or bool(self._fault) or not self._active()

            if not settled():
                self._urgent = True
                self._changed.notify_all()
                self._changed.wait_for(settled, seconds)

    def close(self) -> None:
        """Flush the queued jobs to the history and stop.

        The next scheduler adds any that remain.
        """
        if not self._is_catching_up:
            self.wait_until_written(_PAUSE_SECONDS)
        self._closed = True

    def run(self) -> None:
        """Write finished jobs to the history about once a second, until `close` is called."""
        while not self._closed:
            try:
                has_more = self.write_pending_jobs()
            except Exception as error:
                self._log_write_failure(error)
                continue
            with self._changed:
                self._fault = ""
                self._changed.notify_all()
                if not has_more:  # a scheduler is activated a moment before it counts as active
                    pause = _PAUSE_SECONDS / 10 if self._needs_scan else _PAUSE_SECONDS
                    self._changed.wait_for(lambda: self._urgent, pause)
                self._urgent = False

    def _log_write_failure(self, error: Exception) -> None:
        if str(error) != self._fault:
            is_internal_error = not isinstance(error, StoreError)
            _log.warning(
                "the job history cannot be written",
                extra={"reason": str(error)},
                exc_info=is_internal_error,
            )
        with self._changed:
            self._fault = str(error) or type(error).__name__
            self._changed.notify_all()
        time.sleep(_AFTER_A_FAULT_SECONDS)

    def write_pending_jobs(self) -> bool:
        """Write queued jobs to the history, plus one batch of those an earlier scheduler missed.

        Return whether more missed jobs may remain.

        Raises:
            StoreError: it is to be called again.
        """
        with self._changed:
            if not self._active():
                self._drop_unwritten_jobs()
                return False
            if self._needs_scan:
                self._needs_scan, self._scan = False, self._missing_from_history()
            added = self._added
            complete_until = None if self._scan else datetime.now(UTC)
            self._batches += (_Batch(*pair, complete_until) for pair in self._waiting.items())
            self._waiting.clear()
            doubtful = len(self._doubtful)
        self._write_batches()
        self._written = added
        if self._scan is None:
            self._write_doubtful_jobs(doubtful)
            if not self._needs_claims:
                self._claimed.clear()
            return False
        try:
            batch = next(self._scan, None)
        except Exception:
            self._needs_scan = True
            raise
        if batch is None:
            self._claim_until = time.monotonic() + _CLAIM_SECONDS
            self._scan = None
            return False
        self._batches.append(batch)
        self._write_batches()
        return True

    def _drop_unwritten_jobs(self) -> None:
        """Leave all queued jobs to the active scheduler, whose scan would count them again."""
        with self._changed:
            self._waiting.clear()
            self._batches.clear()
            self._doubtful.clear()
            self._claimed.clear()
            self._written = self._added
            self._needs_scan = True
            self._scan = None

    @property
    def _is_catching_up(self) -> bool:
        return self._needs_scan or self._scan is not None

    @property
    def _needs_claims(self) -> bool:
        return self._is_catching_up or time.monotonic() < self._claim_until

    def _write_doubtful_jobs(self, count: int) -> None:
        """Write those of the first `count` doubtful jobs that are not in the history."""
        for entry in self._doubtful[: min(count, _MAX_READ_RECORDS)]:
            line = entry.line
            if not self._is_in_history(line) and self._claim_job(line):
                self._batches.append(_Batch(line.tenant, [entry]))
            del self._doubtful[0]
        self._write_batches()

    def _claim_job(self, line: EndLine) -> bool:
        """Claim a job for the history; return False if `add` or the catch-up scan already has."""
        name = line.tenant, line.job_id, line.time
        with self._changed:
            first = name not in self._claimed
            self._claimed.add(name)
        return first

    def _write_batches(self) -> None:
        """Write each batch's segments and its tenant's next ledger, in order."""
        while self._batches:
            batch = self._batches[0]
            batch_usage = self._usage_by_month(batch.entries)
            if batch.segments is None:
                lines = (job.line for job in batch.entries)
                batch.segments = self._appender.make_segments(batch.tenant, lines)
            ledger = self._ledgers.get(batch.tenant) or read_ledger(self._store, batch.tenant)
            # A ledger names the last batch that it counts, so a retry counts nothing twice.
            # If another writer has taken the next version, the batch is added on top of that.
            while ledger.batch != batch.name:
                if not self._active():  # that writer may be a successor, which counts these jobs
                    self._drop_unwritten_jobs()
                    return
                months = {
                    m: ledger.months.get(m, Amounts()) + amounts
                    for m, amounts in batch_usage.items()
                }
                ledger = UsageLedger(
                    number=ledger.number + 1,
                    months=dict(sorted((ledger.months | months).items(), reverse=True)),
                    limits=self.limits(batch.tenant),
                    whole_until=batch.whole_until or ledger.whole_until,
                    batch=batch.name,
                )
                work = StoreHistory(
                    segments={key.path: data for key, data in batch.segments.items()},
                    ledger_path=keys.usage_ledger_key(batch.tenant, ledger.number).path,
                    ledger=ledger.model_dump_json().encode(),
                )
                if not self._finish(work).written:
                    ledger = read_ledger(self._store, batch.tenant)
            with self._changed:
                self._ledgers[batch.tenant] = ledger
                del self._batches[0]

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

    def _missing_from_history(self) -> Iterator[_Batch]:
        """Yield the jobs whose records are not in the history; this lists all records once."""
        began = datetime.now(UTC)
        records = (
            (keys.parse_job_key(info.key), write_time)
            for info, write_time in self._store.list_dated(keys.JOBS)
        )
        # Each pair is ((tenant, job id), time of writing), and the listing is sorted by tenant.
        for tenant, tenant_records in groupby(records, key=lambda pair: pair[0][0]):
            ledger = self._ledgers[tenant] = read_ledger(self._store, tenant)
            since = ledger.whole_until and ledger.whole_until - _MAX_CLOCK_SKEW
            listed_jobs = self._read_listed_jobs(tenant, since)
            # A finisher may still hold a batch of the previous scheduler. An empty batch takes the
            # ledger's next version, after which that batch can no longer be counted.
            self._batches.append(_Batch(tenant, []))
            self._write_batches()
            if self._ledgers.get(tenant, ledger).number != ledger.number + 1:
                # The finisher has written first, so the history has grown.
                listed_jobs = self._read_listed_jobs(tenant, since)
            # In `listed_jobs`, None marks a job that cannot run again. It needs no look.
            doubtful = (
                (write_time, job_id)
                for (_, job_id), write_time in tenant_records
                if (since is None or write_time >= since)
                and listed_jobs.get(job_id, began) is not None
            )
            while chunk := sorted(islice(doubtful, _MAX_SORTED_RECORDS), reverse=True):
                for start in range(0, len(chunk), _MAX_READ_RECORDS):
                    entries = (
                        self._read_job(tenant, *time_and_id)
                        for time_and_id in chunk[start : start + _MAX_READ_RECORDS]
                    )
                    unwritten_entries = [
                        e
                        for e in entries
                        if e and self._is_unwritten(e.line, listed_jobs, since, began)
                    ]
                    yield _Batch(tenant, unwritten_entries)
            yield _Batch(tenant, [], began)
        for tenant, ledger in self._ledgers.copy().items():
            if ledger.number and ledger.whole_until is None:
                yield _Batch(tenant, [], began)  # its first job has ended meanwhile

    def _read_listed_jobs(self, tenant: str, since: datetime | None) -> dict[str, datetime | None]:
        """Return the ids of the jobs in the history.

        Each has the time of its latest end if the job can run again, and else None.
        """
        listed_jobs: dict[str, datetime | None] = {}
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

    def _is_unwritten(
        self,
        line: EndLine,
        listed_jobs: dict[str, datetime | None],
        since: datetime | None,
        began: datetime,
    ) -> bool:
        """Return whether the scan that `began` must add this job, and claim a recent one."""
        if listed_jobs.get(line.job_id) == line.time:
            return False
        if since is not None and line.time < since - _MAX_CLOCK_SKEW and self._is_in_history(line):
            return False  # stored long after its end: the store was away, or the bucket was copied
        with self._changed:
            if line.time < began - _MAX_CLOCK_SKEW:
                return (line.tenant, line.job_id, line.time) not in self._claimed
            return self._claim_job(line)

    def _is_in_history(self, line: EndLine) -> bool:
        position = job_history.Position.from_summary(line)
        # A page lists what is before a position, and a longer id sorts just after this job's.
        just_after = position._replace(job_id=f"{line.job_id}-")
        page = job_history.read_history_page(
            self._store, line.tenant, JobFilter(since=line.time), just_after, 1
        )
        return [job_history.Position.from_summary(summary) for summary in page.lines] == [position]


def _entry_from_record(record: JobEnded, written: datetime) -> _Entry:
    end = record.data
    digests = [payload.digest for payload in end.order.payloads()] if end.order else []
    files = [f"tenants/{end.tenant}/blobs/{digest}" for digest in digests]
    if end.result is not None and keys.is_key(end.result.module or ""):
        files.append(end.result.module or "")
    return _Entry(summarise(record, written), (record.buildmilliseconds or 0) / 1000, tuple(files))
