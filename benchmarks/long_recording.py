"""Measures the memory that `tinymlaas run` needs for a long recording.

    python benchmarks/long_recording.py MODULE [--minutes 60] [--rate 16000] [--channels 1]

The module must take audio. The figure is the largest sum of resident memory of the command and
all of its descendants, sampled ten times a second; pages that they share count more than once.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import subprocess
import sys
import tempfile
import time
import wave
from pathlib import Path

import numpy as np


def write_noise(path: Path, minutes: int, rate: int, channels: int) -> None:
    """Write a WAV file of seeded noise."""
    random = np.random.default_rng(0)
    with wave.open(str(path), "wb") as file:
        file.setparams((channels, 2, rate, 0, "NONE", ""))
        for _ in range(minutes):
            file.writeframes(random.integers(-3000, 3000, 60 * rate * channels, "<i2").tobytes())


def resident_bytes(pid: int) -> int:
    """Return the resident memory of a process and its descendants."""
    total = 0
    process = Path(f"/proc/{pid}")
    with contextlib.suppress(OSError):  # it may end at any moment
        total = int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        for children in process.glob("task/*/children"):
            total += sum(resident_bytes(int(child)) for child in children.read_text().split())
    return total


def main() -> int:
    """Run the module on noise, and print the peak of memory."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("module")
    parser.add_argument("--minutes", type=int, default=60)
    parser.add_argument("--rate", type=int, default=16000)
    parser.add_argument("--channels", type=int, default=1)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "noise.wav")
        peak = 0
        write_noise(path, given.minutes, given.rate, given.channels)
        command = [sys.executable, "-m", "tinymlaas", "run", given.module, str(path), "--json"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as child:
            while child.poll() is None:
                peak = max(peak, resident_bytes(child.pid))
                time.sleep(0.1)
    print(f"{given.minutes} minutes at {given.rate:,} Hz: at most {peak / 1e6:,.0f} MB")
    return child.returncode


if __name__ == "__main__":
    sys.exit(main())
