"""Defines the filter for listing jobs, and parses it from the user's arguments."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Annotated

from pydantic import AwareDatetime, Field, ValidationError

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.order import Labels
from tinymlaas.contract.job.queue_messages import EndLine, JobLine
from tinymlaas.contract.names import module_name
from tinymlaas.contract.quantities import parse, parse_age
from tinymlaas.contract.requests.option_parsers import read_labels
from tinymlaas.contract.wire import format_error

When = datetime | timedelta | str
"""A time with its zone, a day of UTC, or how long ago: ``2026-01-31``, ``12h``."""
_YEARS = range(1970, 3000)


MAX_SEARCH_CHARS = 64
# A list calls a job "digits on rpi-pico" or "Test of digits on rpi-pico", after its "digits.onnx".
_FILLER = re.compile("^test of | on ", re.IGNORECASE)
_FILE_SUFFIX = re.compile(r"(?<=.)\.[a-z][a-z0-9]{0,5}$", re.IGNORECASE)


class JobFilter(Model):
    """A filter for listing jobs by `states`, `board`, `labels` and the time when they ended.

    A job must have all `labels`, and have ended from `since` to before `until`. `search` is the
    beginning of its id, or terms from the names of its module, its model's file and its board, as
    in "digits pico", in any case. `board_terms` has those terms that only a board's title or chip
    has, by the board's name. A field that is not given excludes no job.
    """

    states: tuple[JobState, ...] = ()
    board: str | None = None
    labels: Labels = {}
    since: AwareDatetime | None = None
    until: AwareDatetime | None = None
    search: Annotated[str, Field(max_length=MAX_SEARCH_CHARS)] = omittable("")
    board_terms: dict[str, str] = omittable({})

    def matches(self, job: JobLine | EndLine) -> bool:
        """Return whether a job passes the filter, time aside."""
        return (
            (not self.search or self._is_found(job))
            and (not self.states or job.state in self.states)
            and (self.board is None or self.board.lower() == (job.board or "").lower())
            and self.labels.items() <= job.labels.items()
        )

    def _is_found(self, job: JobLine | EndLine) -> bool:
        board = job.board or ""
        names = (job.name, job.model_file, board, self.board_terms.get(board, ""))
        has_terms = all(any(_has_term(name, term) for name in names) for term in self.terms)
        return has_terms or job.job_id.lower().startswith(self.search.lower())

    @property
    def terms(self) -> list[str]:
        """The parts of the search between spaces, each of which a job must have."""
        terms = _FILLER.sub(" ", self.search).split()
        # Signs that stand alone are no term, as in "Teensy - 4.1".
        words = [_FILE_SUFFIX.sub("", term) for term in terms if any(map(str.isalnum, term))]
        return words or [self.search]

    def with_titles(self, titles: Mapping[str, str]) -> JobFilter:
        """Return a filter whose search also finds boards by their `titles`, given by name."""
        board_terms = {
            name: " ".join(terms)
            for name, title in titles.items()
            if (terms := [x for x in self.terms if _has_term(title, x) and not _has_term(name, x)])
        }
        return self.model_copy(update={"board_terms": board_terms})

    def has_time(self, time: datetime) -> bool:
        """Return whether a job that ended at `time` is within the filter's time range."""
        return (self.since or time) <= time and (self.until is None or time < self.until)

    @property
    def can_match_unfinished(self) -> bool:
        """Whether the job filter can match a job that has not finished."""
        return self.until is None and not (self.states and all(s.final for s in self.states))


def split_into_words(text: str) -> list[str]:
    """Return the runs of letters from a to z and digits in `text`, as a search compares them."""
    return re.findall("[a-z0-9]+", text.lower())


def _has_term(name: str, term: str) -> bool:
    if not term.isascii() and not re.search("[A-Za-z]", term):
        # A module's name has such letters as code points, and may have a word before them.
        return term.casefold() in name.casefold() or module_name(term).removeprefix("m_") in name
    # Signs between words do not count: a module's name has underscores for those of its file.
    words = " ".join(split_into_words(term))
    return bool(words) and words in " ".join(split_into_words(name))


def parse_job_filter(
    now: datetime,
    state: Iterable[str] | str = (),
    board: str | None = None,
    labels: object = None,
    since: When | None = None,
    until: When | None = None,
    search: str | None = None,
) -> JobFilter:
    """Parse a user's arguments into a filter for listing jobs.

    Raises:
        UsageError: an argument is malformed.
    """
    try:
        return JobFilter(
            states=parse(_parse_states, state, "state"),
            board=(board or "").strip() or None,
            labels=parse(read_labels, labels or {}, "label"),
            since=parse(lambda value: _parse_time(value, now), since, "since") if since else None,
            until=parse(lambda value: _parse_time(value, now), until, "until") if until else None,
            search=(search or "").strip().removesuffix("…"),  # as lists shorten an id
        )
    except ValidationError as error:
        raise UsageError(format_error(error)) from None


def _parse_states(state_names: Iterable[str] | str) -> tuple[JobState, ...]:
    words = (
        (state_names if isinstance(state_names, str) else ",".join(state_names))
        .lower()
        .replace(",", " ")
        .split()
    )
    if not set(words) <= set(JobState):
        raise ValueError(f"write {', '.join(JobState)}: these are the states of a job")
    return tuple(map(JobState, dict.fromkeys(words)))


def _parse_time(value: When, now: datetime) -> datetime:
    if isinstance(value, str):
        value = _parse_time_text(value.strip())
    time = now - value if isinstance(value, timedelta) else value
    if time.tzinfo is None:
        raise ValueError("say the time zone, as in 2026-01-31T12:00:00Z")
    # No job ends outside these years. A time is clamped, since converting it to UTC could overflow.
    year = min(max(time.year, _YEARS[0]), _YEARS[-1])
    return time.astimezone(UTC) if year == time.year else datetime(year, 1, 1, tzinfo=UTC)


def _parse_time_text(text: str) -> datetime | timedelta:
    if not re.match(r"\d{4}-", text):
        return parse_age(text)
    # In a query a "+" that was not escaped arrives as a space.
    text = re.sub(r"(:\d\d(?:\.\d+)?) (\d\d:?\d\d)$", r"\1+\2", text.upper())
    try:
        return datetime.fromisoformat(text if ":" in text else f"{text}T00:00Z")
    except ValueError:
        raise ValueError("write 2026-01-31, 2026-01-31T12:00:00Z, or an age as in 12h") from None
