"""Follows a job or a rollout through server-sent events, reconnecting if the stream breaks."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Iterator

from tinymlaas.client.http.requests import ErrorBody, Errors, Requests
from tinymlaas.contract.client_errors import FarmUnavailable, NotFinished
from tinymlaas.contract.errors import Failure

_SLICE_SECONDS = 0.25  # Windows interrupts no wait for Ctrl-C
_AGAIN_SECONDS = 1.0
_END = "end"


def follow(
    requests: Requests, path: str, errors: Errors, timeout: float | None, unfinished: str
) -> Iterator[bytes]:
    """Yield the data of the events at `path`, up to the one called ``end``.

    Raises:
        NotFinished: `timeout` seconds have passed; its reason is `unfinished`.
        TinymlaasError: see `Requests.call`.
    """
    inbox: queue.SimpleQueue[tuple[str, bytes] | Exception] = queue.SimpleQueue()
    left = threading.Event()

    def receive() -> None:
        try:
            for event in _read_events_reconnecting(requests, path, errors, left):
                inbox.put(event)
        except Exception as error:  # raised again by the thread that waits
            inbox.put(error)

    until = None if timeout is None else time.monotonic() + timeout
    threading.Thread(target=receive, name="farm-events", daemon=True).start()
    try:
        while True:
            try:
                received = inbox.get(timeout=_SLICE_SECONDS)
            except queue.Empty:
                pass
            else:
                if isinstance(received, Exception):
                    raise received
                yield received[1]
                if received[0] == _END:
                    return
            if until is not None and time.monotonic() >= until and inbox.empty():
                raise NotFinished(unfinished)
    finally:
        left.set()


def _read_events_reconnecting(
    requests: Requests, path: str, errors: Errors, left: threading.Event
) -> Iterator[tuple[str, bytes]]:
    """Yield server-sent events, reconnecting as needed, until the last or until `left` is set."""
    away_since: float | None = None
    while not left.is_set():
        token_ended = False
        problem: Failure = FarmUnavailable(
            f"the event stream of the farm at {requests.url} was interrupted"
        )
        try:
            for number, (name, data) in enumerate(requests.events(path, errors)):
                if left.is_set():
                    return
                if name == "error":
                    told = requests.parse(data, ErrorBody)
                    problem, token_ended = Failure(*told.reasons), told.error == "unauthenticated"
                    break
                if number:  # the first event comes also where all that follows fails
                    away_since = None
                if name in ("status", _END):
                    yield name, data
                if name == _END:
                    return
        except FarmUnavailable as error:
            if not requests.has_answered:
                raise
            problem = error
        if token_ended:  # the farm is there; the next request has a new token, or is refused
            away_since = None
        else:
            away_since = away_since or time.monotonic()
            if time.monotonic() - away_since > requests.patience:
                raise problem
        left.wait(_AGAIN_SECONDS)
