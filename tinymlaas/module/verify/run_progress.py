"""Reports how many inputs a long simulation has done, from the size of the harness's output.

The job in the sandbox prints that size, and the caller turns it into a count.

A compile shows the count of QEMU or Unicorn at most every 15 seconds.
"""

from __future__ import annotations

import re
import time
from bisect import bisect_right
from collections.abc import Callable, Sequence
from pathlib import Path

from tinymlaas.contract.progress import get_input_listener

_POLL_SECONDS = 1.0
_REPORT_EVERY_SECONDS = 15.0
_SIZE = re.compile(rb"harness output: (\d{1,12}) bytes")


def make_size_printer(output: Path) -> Callable[[], int]:
    """Return a `progress` for `tools.run`: the size of `output`, which it prints now and then."""
    due = time.monotonic() + _POLL_SECONDS

    def print_size() -> int:
        nonlocal due
        if not output.exists():
            return 0
        size = output.stat().st_size
        if time.monotonic() >= due:
            due = time.monotonic() + _POLL_SECONDS
            print(f"harness output: {size} bytes", flush=True)
        return size

    return print_size


def make_input_counter(ends: Sequence[int]) -> Callable[[bytes], None]:
    """Return a callback that reads what a sandbox job prints, and reports the inputs that are done.

    It is for the sandbox's argument `hears`. `ends` has the output's size after each input.
    """
    listener = get_input_listener()
    due = time.monotonic() + _REPORT_EVERY_SECONDS
    reported = None

    def count_inputs(printed: bytes) -> None:
        nonlocal due, reported
        for size in _SIZE.findall(printed)[-1:]:
            done = bisect_right(ends, int(size))
            if done != reported and time.monotonic() >= due:
                due = time.monotonic() + _REPORT_EVERY_SECONDS
                reported = done
                listener(done, len(ends))

    return count_inputs
