"""Follows a job or a rollout through server-sent events, or by polling if a proxy holds them."""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import TypeVar

from tinymlaas.client.jobs.http.requests import ErrorBody, Errors, Requests
from tinymlaas.contract.client_errors import FarmUnavailable, NotFinished
from tinymlaas.contract.errors import Failure

T = TypeVar("T")
Event = tuple[str, bytes]  # the name and the data of a server-sent event

# Long waits are cut into slices, because Ctrl-C does not interrupt a wait on Windows.
_SLICE_SECONDS = 0.25
_AGAIN_SECONDS = 1.0  # between two polls, or two attempts to connect
_FIRST_EVENT_SECONDS = 5.0  # a farm sends the present status at once
_NEXT_EVENT_SECONDS = 25.0  # and a comment after 15 seconds without news
_POLLING_SECONDS = 60.0  # before the stream is tried again
_STATUS = "status"
_END = "end"


@dataclass(frozen=True)
class WatchTarget:
    """A job or a rollout: the paths of its `events` and its `status`, and the `errors` of both.

    `has_ended` reads a status. If the end is `provisional`, only the stream can confirm it.
    """

    events: str
    status: str
    errors: Errors
    has_ended: Callable[[bytes], bool]
    provisional: bool = False


def follow(
    requests: Requests, subject: WatchTarget, timeout: float | None, unfinished: str
) -> Iterator[bytes]:
    """Yield the status of `subject` until it has ended; a status may come more than once.

    Raises:
        NotFinished: `timeout` seconds have passed; its reason is `unfinished`.
        TinymlaasError: see `Requests.call`.
    """
    deadline = None if timeout is None else time.monotonic() + timeout
    follower = _Follower(requests, subject)
    try:
        for event in _read_in_thread(follower.events()):
            if event is not None:
                yield event[1]
                if event[0] == _END:
                    return
            elif deadline is not None and time.monotonic() >= deadline:
                raise NotFinished(unfinished)
    finally:
        follower.left.set()


def _read_in_thread(items: Iterator[T]) -> Generator[T | None]:
    """Yield `items`, and None whenever the next has not come yet, so that the caller can stop."""
    # An item is wrapped in a tuple, to tell it from an error. StopIteration marks the end.
    inbox: queue.SimpleQueue[tuple[T] | Exception] = queue.SimpleQueue()
    closed = threading.Event()

    def receive() -> None:
        try:
            for item in items:
                if closed.is_set():
                    return
                inbox.put((item,))
            inbox.put(StopIteration())
        except Exception as error:  # raised again by the thread that waits
            inbox.put(error)

    threading.Thread(target=receive, name="farm-events", daemon=True).start()
    try:
        while True:
            with contextlib.suppress(queue.Empty):
                received = inbox.get(timeout=_SLICE_SECONDS)
                if isinstance(received, StopIteration):
                    return
                if isinstance(received, Exception):
                    raise received
                yield received[0]
            if inbox.empty():
                yield None
    finally:
        closed.set()


class _Follower:
    """Reads the stream while it delivers, and polls while it does not, until `left` is set."""

    def __init__(self, requests: Requests, subject: WatchTarget) -> None:
        self._requests = requests
        self._subject = subject
        # When the present outage of the farm began; None while the farm answers.
        self._away_since: float | None = None
        # The answer to the latest poll, so that only changes are reported.
        self._polled = b""
        # Set once the caller has stopped listening, or the subject has ended.
        self.left = threading.Event()

    def events(self) -> Iterator[Event]:
        """Yield events called ``status``, up to the one called ``end``."""
        while not self.left.is_set():
            try:
                if not (yield from self._read_stream()):
                    yield from self._poll()
            except FarmUnavailable as error:
                if not self._requests.has_answered:
                    raise
                self._tolerate(error)
            self.left.wait(_AGAIN_SECONDS)

    def _tolerate(self, problem: Failure) -> None:
        """Ignore `problem`, unless the farm has been unavailable for longer than our patience."""
        self._away_since = self._away_since or time.monotonic()
        if time.monotonic() - self._away_since > self._requests.patience:
            raise problem

    def _read_stream(self) -> Generator[Event, None, bool]:
        """Yield the events of one connection; return whether another one is worth opening."""
        stream = _read_in_thread(self._requests.events(self._subject.events, self._subject.errors))
        count = 0
        deadline = time.monotonic() + _FIRST_EVENT_SECONDS
        # If the farm is away, and not only its stream, the first poll says so.
        with contextlib.closing(stream), contextlib.suppress(FarmUnavailable):
            for event in stream:
                if self.left.is_set():
                    break
                if event is None:
                    if time.monotonic() > deadline:
                        return False
                    continue
                if event[0] == "error":
                    self._handle_error_event(event[1])
                    return True
                # Only a second event ends an outage: a farm sends the first one even if all that
                # follows fails.
                if count:
                    self._away_since = None
                count = count + 1
                deadline = time.monotonic() + _NEXT_EVENT_SECONDS
                if event[0] in (_STATUS, _END):
                    yield event
                if event[0] == _END:
                    self.left.set()
        if count:  # the farm has answered, and a proxy has cut the stream
            self._away_since = None
        return count > 0

    def _handle_error_event(self, data: bytes) -> None:
        error_body = self._requests.parse(data, ErrorBody)
        if error_body.error == "unauthenticated":  # the next request has a new token, or is refused
            self._away_since = None
        else:
            self._tolerate(Failure(*error_body.reasons))

    def _poll(self) -> Iterator[Event]:
        """Poll the status for up to `_POLLING_SECONDS`, and yield an event for each change."""
        subject = self._subject
        deadline = time.monotonic() + _POLLING_SECONDS
        while time.monotonic() < deadline and not self.left.is_set():
            data = self._requests.call(
                "GET", subject.status, errors=subject.errors, repeatable=False
            )
            is_new = data != self._polled
            self._polled = data
            self._away_since = None
            has_ended = subject.has_ended(data)
            if has_ended and not subject.provisional:
                yield _END, data
                self.left.set()
            elif is_new:
                yield _STATUS, data
                if has_ended:
                    # Let the stream confirm the end. Even a proxy that buffers events passes
                    # them on once the stream has ended.
                    return
            self.left.wait(_AGAIN_SECONDS)
