"""Defines the errors of a run through a debug probe, by who is at fault."""

from __future__ import annotations

from tinymlaas.contract.errors import Failure, UsageError


class BoardError(Failure):
    """The board, its probe or the debug server is at fault. The module may be fine."""


class BoardUnavailable(BoardError):
    """The board cannot be reached or controlled through its probe. Its state is unchanged."""


class BoardNeedsReset(BoardError):
    """The firmware's state could not be restored, so it must be restarted."""


class WrongBoard(UsageError):
    """The board works, but has another core or too little memory for this module."""


class ModuleFailed(Failure):
    """The module faulted, did not finish or returned an error. The board was restored."""
