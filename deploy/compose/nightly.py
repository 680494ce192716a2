"""Runs a command once a day, in place of a CronJob: ``python nightly.py HH:MM COMMAND…``.

The time is in UTC. This program runs in a container of the Compose file, with the standard library
alone.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

# The clock may be set, or the machine suspended, so the program does not sleep for a whole day.
_POLL_SECONDS = 5


def next_run(time_of_day: str, now: datetime) -> datetime:
    """Return the first moment after `now` at which the clock shows `time_of_day`.

    Raises:
        ValueError: `time_of_day` is not written as HH:MM.
    """
    clock = datetime.strptime(time_of_day, "%H:%M").replace(tzinfo=UTC)
    today = now.replace(hour=clock.hour, minute=clock.minute, second=0, microsecond=0)
    return today if today > now else today + timedelta(days=1)


def _run_daily(time_of_day: str, command: Sequence[str]) -> None:
    # The first process of a container gets no default action for a signal.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    while True:
        start = next_run(time_of_day, datetime.now(UTC))
        print(f"next run at {start:%Y-%m-%d %H:%M} UTC: {' '.join(command)}", flush=True)
        while datetime.now(UTC) < start:
            time.sleep(_POLL_SECONDS)
        print(f"ended with status {subprocess.run(command, check=False).returncode}", flush=True)


if __name__ == "__main__":
    _run_daily(sys.argv[1], sys.argv[2:])
