"""Tests the finishers' queue on a real RabbitMQ."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.waiting import until
from tinymlaas.broker.finisher_queue import FinisherQueue
from tinymlaas.broker.topology import Names
from tinymlaas.contract.errors import StoreError

Start = Callable[..., FinisherQueue]


@pytest.fixture
def start(amqp_url: str, names: Names) -> Iterator[Start]:
    """A function that connects a replica. By default no answer is given up for being late."""
    with contextlib.ExitStack() as stack:

        def connect(
            perform: Callable[[bytes], bytes],
            is_standby: Callable[[], bool] = lambda: True,
            silence_seconds: float = 3600,
        ) -> FinisherQueue:
            link = FinisherQueue(amqp_url, names, perform, is_standby, silence_seconds)
            stack.callback(link.close)
            link.open()
            assert link.await_ready(60)
            return link

        yield connect


def test_standbys_share_the_work_and_one_that_becomes_active_takes_no_more(start: Start) -> None:
    active = start(bytes.title, lambda: False)
    assert active.delegate(lambda: b"aB") is None
    promoted = threading.Event()
    start(bytes.upper)
    start(bytes.lower, lambda: not promoted.is_set())
    until(lambda: active.finishers == 2)
    assert {active.delegate(lambda: b"aB") for _ in range(4)} == {b"AB", b"ab"}
    promoted.set()
    until(lambda: active.finishers == 1)
    assert {active.delegate(lambda: b"aB") for _ in range(4)} == {b"AB"}


@pytest.mark.slow
@pytest.mark.parametrize("answer", [b"WORK", None])
def test_work_of_a_lost_finisher_goes_to_another_or_back(
    start: Start, answer: bytes | None
) -> None:
    begun = threading.Event()
    over = threading.Event()

    def hang(body: bytes) -> bytes:
        begun.set()
        over.wait(300)
        return b"late"

    active = start(bytes.title, lambda: False)
    lost = start(hang)
    until(lambda: active.finishers == 1)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(active.delegate, lambda: b"work")
        assert begun.wait(60)
        if answer is not None:
            start(bytes.upper)
            until(lambda: active.finishers == 2)
        lost.close()
        assert waiting.result(60) == answer
    over.set()


@pytest.mark.slow
def test_finisher_without_the_store_returns_its_work_and_pauses(start: Start) -> None:
    def fail(body: bytes) -> bytes:
        raise StoreError("wrong credentials")

    active = start(bytes.title, lambda: False)
    start(fail)
    until(lambda: active.finishers == 1)
    assert active.delegate(lambda: b"work") is None
    until(lambda: active.finishers == 0)


@pytest.mark.slow
def test_busy_finisher_is_waited_for_but_a_silent_one_is_not(start: Start) -> None:
    def sleep(seconds: bytes) -> bytes:
        time.sleep(float(seconds))
        return b"done"

    active = start(bytes.title, lambda: False, silence_seconds=3)
    start(sleep)
    until(lambda: active.finishers == 1)
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(active.delegate, lambda: b"7")
        until(lambda: active.delegate(lambda: b"0") and slow.done())
    assert slow.result() == b"done"
    assert active.delegate(lambda: b"7") is None
    assert active.delegate(lambda: b"0") is None, "for a while no work is sent"
