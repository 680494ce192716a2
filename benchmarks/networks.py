"""Writes integer networks of thirteen families, whose sizes and weights are drawn from a seed.

python benchmarks/networks.py FOLDER [--seed 1] [--trained] [FAMILY ...]
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.models.tflite.networks import FAMILIES, write

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("families", nargs="*", metavar="FAMILY", help=", ".join(FAMILIES))
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--trained", action="store_true", help="weights as training leaves them")
    asked = parser.parse_intermixed_args()
    if unknown := set(asked.families) - set(FAMILIES):
        parser.error(f"there is no family {min(unknown)}: choose from {', '.join(FAMILIES)}")
    for each in asked.families or FAMILIES:
        print(write(each, asked.seed, asked.folder, trained=asked.trained))
