"""Limits how long a caller waits for a call that has no time limit of its own, or a long one."""

from __future__ import annotations

import atexit
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")

_THREAD_NAME = "timed-call"
_EXIT_SECONDS = 2.0
# Limits the running calls, because those that have timed out pile up while a service hangs.
_call_slots = threading.Semaphore(256)


def run_within(seconds: float, call: Callable[[], T], late: Exception) -> T:
    """Return the result of `call`, or raise `late` if it takes more than `seconds`.

    A late call keeps running in a daemon thread. An executor's thread would keep the program from
    exiting.
    """
    answer: Future[T] = Future()

    def run() -> None:
        try:
            answer.set_result(call())
        except Exception as error:
            answer.set_exception(error)
        finally:
            _call_slots.release()

    if not _call_slots.acquire(blocking=False):
        raise late
    threading.Thread(target=run, name=_THREAD_NAME, daemon=True).start()
    try:
        return answer.result(seconds)
    except TimeoutError:
        raise late from None


@atexit.register
def _await_late_calls() -> None:
    """At exit, wait briefly for calls that timed out in `run_within` and are still running.

    Older Pythons end a daemon thread with `pthread_exit`, which crashes the process if the
    thread is inside pydantic's Rust code (CPython's gh-87135). A call that hangs in a socket is in
    no such code, and is left behind.
    """
    deadline = time.monotonic() + _EXIT_SECONDS
    for thread in threading.enumerate():
        if thread.name == _THREAD_NAME:
            thread.join(max(0.0, deadline - time.monotonic()))
