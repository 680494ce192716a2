"""Reports how many inputs a long simulation has done, from the size of the harness's output.

The job in the sandbox prints that size, and the caller turns it into a count.

Each job reports its count at most every 15 seconds.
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
_SIZE = re.compile(rb"harness output: (\d{1,12}) bytes(?: after (\d{1,12}) inputs)?")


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


def make_text_size_printer(
    text_file: Path, data_line: re.Pattern[str], earlier_inputs: int = 0
) -> Callable[[], int]:
    """Return the same for a simulator that prints the harness's output in hexadecimal.

    The group of `data_line` has the digits. `earlier_inputs` were done by earlier runs of the job.
    """
    due = time.monotonic()

    def print_size() -> int:
        nonlocal due
        if time.monotonic() >= due and text_file.exists():
            lines = data_line.findall(text_file.read_text(encoding="utf-8", errors="replace"))
            due = time.monotonic() + _POLL_SECONDS
            size = sum(map(len, lines)) // 2
            print(f"harness output: {size} bytes after {earlier_inputs} inputs", flush=True)
        return 0  # the time limit is for the whole run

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
        for size, earlier_inputs in _SIZE.findall(printed)[-1:]:
            done = min(int(earlier_inputs or 0) + bisect_right(ends, int(size)), len(ends))
            if done != reported and time.monotonic() >= due:
                due = time.monotonic() + _REPORT_EVERY_SECONDS
                reported = done
                listener(done, len(ends))

    return count_inputs
