"""Says whether a message stops, warns or informs. `codes` declares the levels; errors stop."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from tinymlaas.contract import errors
from tinymlaas.contract.codes import (
    GENERAL_CODES,
    Code,
    CodeLevel,
    Message,
    code_of,
    declared_level,
)

ERRORS = tuple(
    error
    for error in vars(errors).values()
    if isinstance(error, type) and issubclass(error, errors.TinymlaasError) and error.code
)
"""The errors that have a code."""

LEVELS: Mapping[str, CodeLevel] = {
    **{error.code: CodeLevel.STOPS for error in ERRORS},
    **{code: declared_level(meaning) for code, meaning in GENERAL_CODES.items()},
    **{kind.code: declared_level(kind.value) for kind in Code},
}
"""The level of each code that this version knows."""


def level_of(message: str) -> CodeLevel:
    """Return the level of a note, reason or hint: ``stops``, ``warns`` or ``informs``.

    A sentence without a code informs.
    """
    sent_level = message.sent_level if isinstance(message, Message) else CodeLevel.INFORMS
    return LEVELS.get(code_of(message) or "", sent_level)


def find_stops(messages: Iterable[str]) -> tuple[str, ...]:
    """Return those of the `messages` that stop."""
    return tuple(message for message in messages if level_of(message) is CodeLevel.STOPS)


def raise_stops(messages: Iterable[str]) -> None:
    """Refuse the work if any of its `messages` stops.

    Raises:
        Rejection: with those messages as its reasons.
    """
    if stops := find_stops(messages):
        raise errors.Rejection(*stops)


def put_warnings_first(notes: Iterable[str]) -> list[str]:
    """Return `notes` by their level, so that a warning is not lost among routine remarks."""
    return sorted(notes, key=lambda note: list(CodeLevel).index(level_of(note)))
