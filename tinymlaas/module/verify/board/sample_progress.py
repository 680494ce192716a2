"""Reports how many samples a board has run, and how long the others will take."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from tinymlaas.contract.progress import Progress

_Sample = TypeVar("_Sample")
_WHO = "board"
_REPORT_EVERY_SECONDS = 2.0


def with_progress(
    samples: Sequence[_Sample], progress: Progress, clock: Callable[[], float] = time.monotonic
) -> Iterator[_Sample]:
    """Yield each of `samples`; a sample counts as done when the next one is asked for."""
    total = len(samples)
    progress.stage(_WHO, f"0 of {total:,} samples")
    start_time = reported = clock()
    for done, sample in enumerate(samples, 1):
        yield sample
        now = clock()
        if done < total and now - reported >= _REPORT_EVERY_SECONDS:
            left = (now - start_time) / done * (total - done)
            progress.stage(_WHO, f"{done:,} of {total:,} samples, about {_format_time(left)} left")
            reported = now
    progress.end(_WHO, f"{total:,} of {total:,} samples")


def _format_time(seconds: float) -> str:
    return f"{max(round(seconds), 1)} s" if seconds < 100 else f"{round(seconds / 60):,} min"
