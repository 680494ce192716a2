"""Logs and counts the stored objects that had to be made again."""

from __future__ import annotations

import logging
from collections.abc import Callable

from tinymlaas.storage.port import ObjectNotAuthentic, ObjectNotFound, ObjectUnusable

Listener = Callable[[str, str], None]
"""Takes ``missing``, ``damaged`` or ``unauthenticated``, and a sentence that names the object."""

_log = logging.getLogger(__name__)


def _log_unusable(reason: str, message: str) -> None:
    # Results without a trusted signature are usual during an upgrade.
    level = logging.INFO if reason == "unauthenticated" else logging.WARNING
    _log.log(level, "a stored object cannot be used, and will be made again: %s", message)


# The list always has one element, which `on_unusable` replaces without a `global` statement.
_listener: list[Listener] = [_log_unusable]


def on_unusable(listener: Listener) -> None:
    """Send this process's reports of unusable objects to `listener` instead of the log."""
    _listener[0] = listener


def count_unusable(count: Callable[[str], None]) -> Listener:
    """Install and return a listener that logs each unusable object and calls `count(reason)`."""

    def listener(reason: str, message: str) -> None:
        _log_unusable(reason, message)
        count(reason)

    on_unusable(listener)
    return listener


def report_unusable(error: ObjectUnusable) -> None:
    """Report an object that is damaged, or that is missing although something refers to it."""
    if isinstance(error, ObjectNotFound):
        reason = "missing"
    else:
        reason = "unauthenticated" if isinstance(error, ObjectNotAuthentic) else "damaged"
    _listener[0](reason, str(error))
