"""Decides what is written to the broker's queue of saved cancellations.

That queue is a log. Nothing can be taken out of it, and when it is full, each new message pushes
out the oldest. So a cancellation whose job has ended for good is voided by a later message, and one
that must not be pushed out is written again.
"""

from __future__ import annotations

import contextlib
from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pydantic import ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.wire import parse_stored
from tinymlaas.scheduler.effects import JobKey

MAX_CANCELLATIONS = 50_000  # the queue's length: one for each job that a farm may have
# Tenants have equal shares of these. As they are half, at most every other write is a repetition.
RESERVED_CANCELLATIONS = MAX_CANCELLATIONS // 2


class _LogMessage(Model):
    tenant: str
    job_id: str
    sent: float | None = None
    refused: str | None = None
    has_ended: bool = False  # this voids the job's earlier cancellations


class SavedCancellation(NamedTuple):
    """A job's latest cancellation in the queue.

    Attributes:
        sent: The time of its event, by the client's clock.
        refused: The sending that was refused as busy before it came.
        position: How many messages were written to the queue before it.
    """

    sent: float | None
    refused: str | None
    position: int


class CancellationLog:
    """Tracks the cancellations in the queue. Its methods return the messages to append to it."""

    def __init__(self, bodies: Iterable[bytes]) -> None:
        """Start with the messages that earlier schedulers have written, the oldest first."""
        self._saved: OrderedDict[JobKey, SavedCancellation] = OrderedDict()  # by position
        self._tenant_counts: Counter[str] = Counter()
        self._next_position = 0
        for body in bodies:
            with contextlib.suppress(ValidationError):
                self._apply(parse_stored(body, _LogMessage))

    def __contains__(self, key: JobKey) -> bool:
        return key in self._saved

    def __iter__(self) -> Iterator[tuple[JobKey, SavedCancellation]]:
        return iter(self._saved.items())

    def save(self, key: JobKey, sent: float | None, refused: str | None) -> bytes:
        """Add a cancellation. Call `make_room` first."""
        return self._append(_LogMessage(tenant=key[0], job_id=key[1], sent=sent, refused=refused))

    def void(self, key: JobKey) -> bytes:
        """Void the cancellation of a job that has ended for good. Call `make_room` first."""
        return self._append(_LogMessage(tenant=key[0], job_id=key[1], has_ended=True))

    def make_room(self) -> tuple[list[bytes], JobKey | None]:
        """Return the messages to repeat before one more is written, and the job that loses its own.

        This is the second-chance algorithm: the cancellation that would be pushed out is written
        again if its tenant is within its share.
        """
        repetitions: list[bytes] = []
        while self._saved:
            key, oldest = next(iter(self._saved.items()))
            # The next message does not push this one out yet.
            if oldest.position > self._next_position - MAX_CANCELLATIONS:
                break
            # `key[0]` is the tenant. Its share is `RESERVED_CANCELLATIONS` ÷ the number of tenants.
            if self._tenant_counts[key[0]] * len(self._tenant_counts) > RESERVED_CANCELLATIONS:
                self._remove(key)
                return repetitions, key
            repetitions.append(self.save(key, oldest.sent, oldest.refused))
        return repetitions, None

    def _append(self, message: _LogMessage) -> bytes:
        self._apply(message)
        return message.model_dump_json(exclude_defaults=True).encode()

    def _apply(self, message: _LogMessage) -> None:
        key = message.tenant, message.job_id
        if key in self._saved:
            self._remove(key)
        if not message.has_ended:
            self._saved[key] = SavedCancellation(message.sent, message.refused, self._next_position)
            self._tenant_counts[message.tenant] += 1
        self._next_position += 1

    def _remove(self, key: JobKey) -> None:
        del self._saved[key]
        self._tenant_counts[key[0]] -= 1
        if not self._tenant_counts[key[0]]:
            del self._tenant_counts[key[0]]
