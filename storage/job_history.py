"""Keeps a tenant's ended jobs in order of time: a page costs the same however many there are.

The lines of jobs that ended together are one *segment*, whose key sorts the latest first. Each line
is in several *indexes*: that of all jobs, and one for its state, its board and each of its labels.
Segments may overlap in time and repeat a line; a reader merges them.

A segment ends with copies of the small ones before it, each after a line with ``#`` and its name.
So a page takes few requests even where jobs end one by one.
"""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from heapq import merge
from typing import NamedTuple

from pydantic import ValidationError

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.job_filter import JobFilter
from tinymlaas.contract.job.queue_messages import EndLine
from tinymlaas.contract.patterns import JOB_ID
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound, ObjectStore, PagedStore
from tinymlaas.system.recent_values import RecentValues

CURSOR = rf"[0-9]{{1,16}}\.({JOB_ID}|~)"
_ALL = "all"
_SEGMENT_LINES = 200  # more than a busy scheduler writes at a time
_SEGMENT_MICROSECONDS = 60_000_000  # so a listing that begins this much later misses no line
_COPIED_BYTES = 6 << 10  # of earlier segments, at the end of one segment
_REMEMBERED_BYTES = 2 << 20  # of such copies in memory, for all indexes
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_AFTER_ALL_IDS = "~"  # sorts after every job id
_AT_ONCE = 8  # segments read at a time, where they have no copies
# A page ends early after this many lines or segments, where several conditions rarely meet.
_MAX_LINES = 2000
_MAX_SEGMENTS = 400


class Position(NamedTuple):
    """A job's position in the history: end time and id. Pages list the newest first."""

    microseconds: int
    job_id: str

    @staticmethod
    def from_summary(line: EndLine) -> Position:
        """Return the position in the job history of a finished job's summary `line`."""
        return Position(_epoch_microseconds(line.time), line.job_id)

    @staticmethod
    def from_cursor(cursor: str) -> Position:
        """Parse the pagination cursor that a page of the job history gave as `next`.

        Raises:
            UsageError: the cursor is malformed.
        """
        if not re.fullmatch(CURSOR, cursor):
            raise UsageError(
                "cursor: this value is malformed. Give the value of `next` from the page before "
                "in the list of jobs"
            )
        time, _, job_id = cursor.partition(".")
        return Position(int(time), job_id)

    @property
    def cursor(self) -> str:
        """The pagination cursor for this position in the history, which `from_cursor` parses."""
        return f"{self.microseconds}.{self.job_id}"

    @property
    def end_time(self) -> datetime:
        """When the job ended."""
        return _EPOCH + timedelta(microseconds=self.microseconds)


@dataclass(frozen=True)
class Page:
    """One page of finished jobs, newest first. `next` is where the next page starts, or None."""

    lines: tuple[EndLine, ...]
    next: Position | None


class HistoryAppender:
    """Appends finished jobs to tenants' histories in the store. Not thread-safe."""

    def __init__(self, store: ObjectStore) -> None:
        """Write to `store`, starting with an empty cache of recently written history segments."""
        self._store = store
        self._copies = RecentValues[str, list[bytes]](_REMEMBERED_BYTES)  # by index, latest first

    def write(self, tenant: str, lines: Iterable[EndLine]) -> None:
        """Add `lines` to the history; repeating it changes nothing."""
        for key, data in self.make_segments(tenant, lines).items():
            self._store.put_if_absent(key, data)

    def make_segments(self, tenant: str, lines: Iterable[EndLine]) -> dict[keys.Key, bytes]:
        """Return the objects that add `lines` to the history, in the order to store them in."""
        segments = {}
        for index, facts, data in _new_segments(lines):
            key = keys.history_segment(tenant, index, facts, sha256(data))
            prefix = keys.history_prefix(tenant, index)
            copies = self._copies.get(prefix) or []
            segments[key] = b"".join([data, *copies])
            # Remember this segment for the next one to copy, and drop the oldest that do not fit.
            copies = [b"#%b\n%b" % (_segment_file_name(key), data), *copies]
            while sum(map(len, copies)) > _COPIED_BYTES:
                copies.pop()
            self._copies.put(prefix, copies, sum(map(len, copies)))
        return segments


def _new_segments(lines: Iterable[EndLine]) -> Iterator[tuple[str, keys.HistorySegment, bytes]]:
    """Yield the history segments to write for finished jobs, index by index.

    The index of all jobs comes last, so that a job that is listed there is in all the other
    indexes.
    """
    indexes: dict[str, list[tuple[int, bytes]]] = defaultdict(list)
    for line in sorted(lines, key=Position.from_summary, reverse=True):
        entry = _epoch_microseconds(line.time), line.model_dump_json().encode() + b"\n"
        labels = (_label_index(*pair) for pair in line.labels.items())
        for name in (_ALL, line.state.value, _board_index(line.board), *labels):
            indexes[name].append(entry)
    # False sorts before True, so `_ALL` comes last.
    for name in sorted(indexes, key=_ALL.__eq__):
        for part in _split_into_segments(indexes[name]):
            data = b"".join(text for _, text in part)
            # The entries are (end time, line), the latest first.
            facts = keys.HistorySegment(part[0][0], part[0][0] - part[-1][0], len(part))
            yield name, facts, data


def _split_into_segments(entries: list[tuple[int, bytes]]) -> Iterator[list[tuple[int, bytes]]]:
    """Group (end time, line) pairs, the latest first, within a segment's limits of size and age."""
    part: list[tuple[int, bytes]] = []
    for entry in entries:
        if part and (len(part) == _SEGMENT_LINES or part[0][0] - entry[0] > _SEGMENT_MICROSECONDS):
            yield part
            part = []
        part.append(entry)
    yield part


def summaries_since(store: PagedStore, tenant: str, since: datetime | None) -> Iterator[EndLine]:
    """Yield the summaries of a tenant's jobs that ended after `since`, roughly in order.

    Some earlier jobs may be included.
    """
    for _, key in _segments(store, tenant, _ALL, None, since):
        yield from _parse_summaries(_read_segment(store, key)[0])


def read_history_page(
    store: PagedStore | None,
    tenant: str,
    job_filter: JobFilter,
    before: Position | None,
    max_jobs: int,
    recent: Iterable[EndLine] = (),
) -> Page:
    """Return up to `max_jobs` jobs before a position, from the store and the `recent` ones.

    Raises:
        StoreError: the store cannot be read.
    """
    if job_filter.until is not None:
        filter_end = Position(_epoch_microseconds(job_filter.until), "")
        before = min(filter_end, before or filter_end)
    collector = _PageCollector(job_filter, before, max_jobs)
    collector.add(recent)
    if store is None:
        return collector.to_page()
    latest = None if before is None else before.microseconds
    index_listings = (
        _segments(store, tenant, name, latest, job_filter.since)
        for name in _indexes_for(job_filter)
    )
    to_read: list[keys.Key] = []
    # `waiting_lines` counts the lines of the segments in `to_read`.
    line_count = segment_count = waiting_lines = 0
    copies: dict[bytes, bytes] = {}  # of earlier segments, from the segment that was read last
    unread = None  # where the page stops early, if it does
    with ThreadPoolExecutor(_AT_ONCE, "history") as pool:

        def read_waiting() -> None:
            for own_lines, earlier_copies in pool.map(partial(_read_segment, store), to_read):
                collector.add(_parse_summaries(own_lines))
                copies.clear()
                copies.update(earlier_copies)
            to_read.clear()

        # Every segment that is still to come is no later than the present one.
        for segment, key in merge(*index_listings, reverse=True):
            if collector.is_full_after(segment.latest):
                break
            is_over_budget = line_count >= _MAX_LINES or segment_count >= _MAX_SEGMENTS
            # Stop only at a time before this page's start, so that the next page makes progress.
            if is_over_budget and (latest is None or segment.latest < latest):
                unread = Position(segment.latest, _AFTER_ALL_IDS)
                break
            line_count = line_count + segment.lines
            segment_count = segment_count + 1
            if (copy := copies.get(_segment_file_name(key))) is not None:
                collector.add(_parse_summaries(copy))
                continue
            to_read.append(key)
            waiting_lines += segment.lines
            # Read at once if the segment is likely to hold copies of the next ones. Otherwise
            # collect several, to read them in parallel.
            if segment_count == 1 or copies or len(to_read) == _AT_ONCE or waiting_lines > max_jobs:
                read_waiting()
                waiting_lines = 0
        read_waiting()
    return collector.to_page(unread)


class _PageCollector:
    """Collects the newest jobs that match a filter: a page plus one, to detect a next page."""

    def __init__(self, job_filter: JobFilter, before: Position | None, max_jobs: int) -> None:
        self._wanted = job_filter
        self._before = before
        self._most = max_jobs
        self._lines: list[tuple[Position, EndLine]] = []

    def add(self, lines: Iterable[EndLine]) -> None:
        """Merge in the `lines` that match; a repeated line counts once."""
        job_filter = self._wanted
        lines_by_position = dict(self._lines)
        for line in lines:
            if job_filter.has_time(line.time) and job_filter.matches(line):
                position = Position.from_summary(line)
                if self._before is None or position < self._before:
                    lines_by_position[position] = line
        self._lines = [
            (line_position, lines_by_position[line_position])
            for line_position in sorted(lines_by_position, reverse=True)[: self._most + 1]
        ]

    def is_full_after(self, microseconds: int) -> bool:
        """Return whether the page is filled with jobs that all ended after this time."""
        return len(self._lines) > self._most and self._lines[-1][0].microseconds > microseconds

    def to_page(self, unread: Position | None = None) -> Page:
        """Return the collected jobs as a page. History older than `unread` has not been read."""
        complete = [pair for pair in self._lines if unread is None or pair[0] > unread]
        following = complete[self._most - 1][0] if len(complete) > self._most else unread
        return Page(tuple(line for _, line in complete[: self._most]), following)


def _indexes_for(job_filter: JobFilter) -> list[str]:
    """Choose the job history's indexes that cover a filter with the fewest extra entries."""
    states = [state.value for state in job_filter.states if state.final]
    if job_filter.states and not states:
        return []
    if job_filter.labels:
        # The label with the longest value is taken to be the rarest.
        return [_label_index(*max(job_filter.labels.items(), key=lambda pair: len(pair[1])))]
    if job_filter.board is not None and (not states or "done" in states):
        return [_board_index(job_filter.board)]
    return states or [_ALL]


def _label_index(name: str, value: str) -> str:
    return f"label-{sha256(f'{name}={value}'.encode())[:24]}"


def _board_index(board: str | None) -> str:
    return f"board-{sha256((board or '').lower().encode(errors='replace'))[:24]}"


def _segments(
    store: PagedStore, tenant: str, index: str, latest: int | None, since: datetime | None
) -> Iterator[tuple[keys.HistorySegment, keys.Key]]:
    """Yield the segments that may have lines from `since` to `latest`, the latest first."""
    prefix = keys.history_prefix(tenant, index)
    after = "" if latest is None else keys.history_start(prefix, latest + _SEGMENT_MICROSECONDS)
    for info in store.list_after(prefix, after):
        facts = keys.parse_segment_key(info.key)
        if facts is None or (since is not None and facts.latest < _epoch_microseconds(since)):
            return
        if latest is None or facts.latest - facts.span <= latest:
            yield facts, info.key


def _read_segment(store: ObjectStore, key: keys.Key) -> tuple[bytes, dict[bytes, bytes]]:
    """Return a history segment's own lines, and its copies of earlier segments by name.

    Both are empty if the segment has just expired.
    """
    try:
        own_lines, *copies = store.get(key).split(b"\n#")
    except ObjectNotFound:
        return b"", {}
    # A copy's first line is its name. `[::2]` drops the separator from the partition.
    return own_lines, dict(copy.partition(b"\n")[::2] for copy in copies)


def _parse_summaries(data: bytes) -> Iterator[EndLine]:
    """Parse the job summaries in a history segment, skipping damaged lines."""
    for text in data.splitlines():
        with contextlib.suppress(ValidationError):
            yield parse_stored(text, EndLine)


def _segment_file_name(key: keys.Key) -> bytes:
    return key.path.rpartition("/")[2].encode()


def _epoch_microseconds(time: datetime) -> int:
    return max(0, (time - _EPOCH) // timedelta(microseconds=1))
