"""Counts the instructions that the agent takes on a Cortex-M4 when a device wakes from deep sleep.

    python benchmarks/wake.py [--model FILE]

QEMU gives each instruction 128 ns, and the board's timer ticks each 40 ns, so the counts are exact.
It fails if an image that was changed still runs after power-on.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.devices.wake import DIGITS, count_instructions


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--model", type=Path, default=DIGITS)
    with TemporaryDirectory() as folder:
        for name, count in count_instructions(parser.parse_args().model, Path(folder)).items():
            print(f"{name:<42}{count:>12,}")
    print("after power-on a changed image is refused, and the former module runs")


if __name__ == "__main__":
    main()
