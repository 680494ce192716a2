"""Ctrl-C waits for the board, and hides no news of it."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from tinymlaas.module.verify.probe.errors import BoardError
from tinymlaas.module.verify.probe.signals import Interrupted, postpone_signals


@pytest.fixture
def received() -> Iterator[list[int]]:
    numbers: list[int] = []
    former = signal.signal(signal.SIGINT, lambda number, _: numbers.append(number))
    yield numbers
    signal.signal(signal.SIGINT, former)


def test_postponed_signal_is_delivered_when_the_context_ends(received: list[int]) -> None:
    with postpone_signals():
        signal.raise_signal(signal.SIGINT)
        assert received == []
    assert received == [signal.SIGINT]


def test_a_signal_does_not_replace_an_error_of_the_board(received: list[int]) -> None:
    def interrupted_run() -> None:
        with postpone_signals():
            signal.raise_signal(signal.SIGINT)
            raise BoardError("pyOCD has failed to erase the borrowed flash after the run")

    with pytest.raises(BoardError):
        interrupted_run()
    assert received == []


@pytest.mark.usefixtures("received")
def test_interrupt_exception_notes_the_state_of_the_board() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with (
        pytest.raises(KeyboardInterrupt) as stop,
        postpone_signals(outcome=lambda: "it was restored"),
    ):
        signal.raise_signal(signal.SIGINT)
    assert stop.value.__notes__ == ["it was restored"]


def test_only_the_first_signal_unwinds_a_waiting_thread(received: list[int]) -> None:
    with postpone_signals(unwind=True):
        with pytest.raises(Interrupted):
            signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGINT)
        assert received == []
    assert received == [signal.SIGINT]
