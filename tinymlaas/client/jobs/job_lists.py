"""Lists a tenant's jobs and usage: what a scheduler knows, and the history in the store."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from functools import partial

from tinymlaas.client.jobs.access import Farm
from tinymlaas.client.jobs.timeouts import run_within
from tinymlaas.contract.client_errors import NoScheduler
from tinymlaas.contract.errors import InvalidBoard, StoreError, UnknownBoard, UsageError
from tinymlaas.contract.job.job_filter import JobFilter
from tinymlaas.contract.job.queue_messages import MAX_LISTED, EndLine, FarmView, JobList
from tinymlaas.contract.job.usage import Amounts, Usage, month_of
from tinymlaas.storage import job_history
from tinymlaas.storage.ledger import read_ledger
from tinymlaas.storage.port import PagedStore
from tinymlaas.targets import catalog
from tinymlaas.targets.profile_files import file_of

_RECENT = timedelta(minutes=15)  # older jobs are in the store's history, whatever the clocks say
_STORE_SECONDS = 8.0
_INDEXING = "the scheduler is still reading older jobs from the store: some are missing here"

# Asks the scheduler for up to that many jobs that match the filter.
View = Callable[[int, JobFilter], FarmView]


def list_jobs(
    farm: Farm, view: View, job_filter: JobFilter, cursor: str | None, max_jobs: int
) -> JobList:
    """Return one page of a tenant's jobs, from the scheduler and the stored history.

    `view` asks the scheduler for a number of matching jobs. A board in the filter may be any alias
    that a job accepts, unless jobs exist for a profile of exactly that name.

    Raises:
        NoScheduler: none answers, and unfinished jobs are asked for.
        StoreError: the store cannot be read, and more than the latest jobs are asked for.
        UsageError: the cursor is malformed.
    """
    if (name := _canonical_board_name(job_filter.board)) is not None:
        as_written = _list_page(farm, view, job_filter, None, 1)
        if not (as_written.jobs or as_written.ended or as_written.next):
            job_filter = job_filter.model_copy(update={"board": name})
    return _list_page(farm, view, job_filter, cursor, max_jobs)


def _canonical_board_name(board: str | None) -> str | None:
    """Return the catalogue's name for a board alias, or None if it is the same or unknown."""
    if board is None or file_of(board):  # the catalogue would read that file
        return None
    try:
        name = catalog.get(board).name
    except (UnknownBoard, InvalidBoard):
        return None
    return None if name.lower() == board.lower() else name


def _list_page(
    farm: Farm, view: View, job_filter: JobFilter, cursor: str | None, max_jobs: int
) -> JobList:
    """Return one page of jobs. Only the first page, without a `cursor`, has unfinished jobs."""
    before = job_history.Position.from_cursor(cursor) if cursor else None
    now = datetime.now(UTC)
    lists_unfinished = before is None and job_filter.can_match_unfinished
    lists_unfinished &= job_filter.has_time(now)
    from_scheduler = FarmView()
    if before is None or before.end_time > now - _RECENT:
        try:
            from_scheduler = view(
                # The scheduler does not know the cursor, so a later page needs all that it has.
                MAX_LISTED if before else min(max_jobs + 1, MAX_LISTED),
                job_filter,
            )
        except NoScheduler:
            if lists_unfinished:
                raise
    if not max_jobs:
        return JobList(tenant=farm.tenant)
    read = partial(_read_history_page, farm, job_filter, before, max_jobs, from_scheduler.ended)
    if before is not None or job_filter != JobFilter():
        page, notes = read()
    else:  # people look at this list in an outage, too
        try:
            page, notes = run_within(
                _STORE_SECONDS,
                read,
                StoreError("the store does not answer. Run 'tinymlaas doctor' to check the farm"),
            )
        except StoreError as error:
            page = job_history.Page(from_scheduler.ended[:max_jobs], None)
            notes = (f"only the jobs that the scheduler remembers are listed: {error}",)
    # During an upgrade, the scheduler may have skipped a condition that it does not know.
    unfinished = tuple(filter(job_filter.matches, from_scheduler.jobs))
    return JobList(
        tenant=farm.tenant,
        jobs=unfinished[:max_jobs] if lists_unfinished else (),
        ended=page.lines,
        next=page.next and page.next.cursor,
        notes=notes,
    )


def _read_history_page(
    farm: Farm,
    job_filter: JobFilter,
    before: job_history.Position | None,
    max_jobs: int,
    recent: Iterable[EndLine],
) -> tuple[job_history.Page, tuple[str, ...]]:
    """Return a page of ended jobs, from the store and the scheduler's `recent` ones, and notes."""
    store = farm.store if isinstance(farm.store, PagedStore) else None
    page = job_history.read_history_page(store, farm.tenant, job_filter, before, max_jobs, recent)
    if store is None or page.next is not None:
        return page, ()
    # This is the last page. The tenant's ledger tells whether older jobs are still being indexed.
    ledger = read_ledger(store, farm.tenant)
    indexing = ledger.number > 0 and ledger.whole_until is None
    return page, (_INDEXING,) if indexing else ()


def usage(farm: Farm) -> Usage:
    """Return the tenant's monthly use of the farm, always including the current month.

    Raises:
        UsageError: it is the farm inside this process.
        StoreError: the store cannot be read.
    """
    if not isinstance(farm.store, PagedStore):
        raise UsageError("usage is counted on a farm, not on this machine. Name one with --farm")
    ledger = read_ledger(farm.store, farm.tenant)
    months = {month_of(datetime.now(UTC)): Amounts()} | ledger.months
    return Usage(tenant=farm.tenant, months=months, limits=ledger.limits)
