"""Measures how long one inference takes on a board that runs the UART harness.

The board's own timer is used if the firmware provides one. Otherwise this computer times the
request and subtracts the time of an empty request, which is the delay of the link.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tinymlaas.module.verify.board.protocol import BatchTiming, HarnessClient

_LONG_ENOUGH = 0.1  # seconds; a USB adapter's delay of 1 ms is then an error of 1%
_ENOUGH_TICKS = 4000  # an AVR's micros() advances in steps of 4, which is then an error of 0.1%
_MIN_TICKS = 100  # for an inference that cannot be repeated
_TIMER_RANGE = 1 << 32
_REPEATS = (1, 8, 64, 512, 4096, 32768)  # the sizes of the batches, in inferences
_TRIES = 3  # the fastest try is used, since this computer and interrupts can only add delays


@dataclass(frozen=True)
class InferenceTime:
    """The duration of one inference, and how it was measured.

    `timer_hz` is the frequency of the board's timer, or None if this computer's clock was used.
    `clock_hz` is the frequency of the core, or None if the firmware does not report it.
    """

    seconds: float
    timer_hz: int | None = None
    clock_hz: int | None = None


@dataclass(frozen=True)
class _BatchDuration:
    """The duration of a batch of inferences, by this computer's clock and by the board's timer."""

    seconds: float
    answer: BatchTiming


def time_inference(
    board: HarnessClient,
    inputs: Sequence[bytes],
    *,
    repeatable: bool,
    clock: Callable[[], float] = time.perf_counter,
) -> InferenceTime | None:
    """Measure one inference on `inputs`, which holds the bytes of each input tensor.

    An inference may overwrite its inputs. `repeatable` says that it is safe to run the module again
    on the overwritten data. A short inference is then run in ever larger batches, until a batch
    takes long enough to be measured accurately. `clock` returns this computer's time in seconds.

    The result is None if even the largest batch is too short to measure, or if the board does not
    run a batch. Harnesses from early releases do not know that request.
    """

    def shortest(times: int) -> _BatchDuration | None:
        """Time a batch of `times` inferences repeatedly; return the fastest, or None if refused."""
        seconds = []
        answers = []
        for _ in range(_TRIES):
            if times:
                board.write_inputs(inputs)
            start_time = clock()
            answer = board.time_batch(times)
            if answer is None:
                return None
            seconds.append(clock() - start_time)
            answers.append(answer)
        return _BatchDuration(min(seconds), min(answers, key=lambda reply: reply.ticks))

    empty = shortest(0)
    for times in _REPEATS if repeatable else _REPEATS[:1]:
        if empty is None or (batch := shortest(times)) is None:
            break
        timer_hz = batch.answer.timer_hz
        clock_hz = batch.answer.clock_hz or None
        ticks = batch.answer.ticks - empty.answer.ticks
        seconds = batch.seconds - empty.seconds
        # Use the board's timer only if it has advanced, and the batch was too short for it to wrap.
        if ticks > 0 and 0 < batch.seconds * timer_hz < _TIMER_RANGE:
            if ticks >= (_ENOUGH_TICKS if repeatable else _MIN_TICKS):
                return InferenceTime(ticks / timer_hz / times, timer_hz, clock_hz)
        elif seconds >= _LONG_ENOUGH:
            return InferenceTime(seconds / times, None, clock_hz)
    return None
