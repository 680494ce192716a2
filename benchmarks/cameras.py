"""Measures what a camera's front end adds to MLPerf Tiny's visual wake words: cycles and bytes.

    python benchmarks/cameras.py [--board nucleo-l4r5zi]

Each row is a module of `native` for a frame of 320×240 pixels, less the module of the bare model.
Cycles are modelled. The exit status is 1 if a module is not exact, or needs a buffer of its own.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from math import prod
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import tinymlaas
from tests.support.models import mlperf
from tinymlaas.contract.results.report import CandidateReport

_FRAME = {"kind": "image", "width": 320, "height": 240, "deviation": 255}
_ROWS = (
    ("rgb565-be", "bilinear"),
    ("rgb565-be", "nearest"),
    ("yuyv", "bilinear"),
    ("grey", "bilinear"),
)
_MAX_BYTES_BESIDE_FRAME = 256  # bytes, for the pointer and the stack
_LINE = "{:<22} {:>11} {:>8} {:>9} {:>17}  {}"


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--board", default="nucleo-l4r5zi")
    mlperf.add_option(parser)
    asked = parser.parse_args()
    missed = False

    def built(**options: Any) -> CandidateReport:
        model = asked.mlperf / "vww_int8.tflite"
        usual = {"options": "objective=latency"}
        with tempfile.TemporaryDirectory() as folder:
            return tinymlaas.compile(
                model, asked.board, folder, farm="none", compiler="native", **usual, **options
            ).report

    bare = built()
    print(_LINE.format("", "cycles", "flash", "frame", "RAM beside frame", ""))
    print(_LINE.format("the model", bare.cycles, bare.flash_bytes, "", bare.ram_bytes, ""))
    for pixels, interpolation in _ROWS:
        keys = tinymlaas.read_features(_FRAME | {"format": pixels, "interpolation": interpolation})
        found = built(features=keys)
        frame = prod(keys.frame_shape)
        ram = found.ram_bytes - bare.ram_bytes - frame
        wrong = not found.bit_exact or ram > _MAX_BYTES_BESIDE_FRAME
        missed |= wrong
        added = (found.cycles - bare.cycles, found.flash_bytes - bare.flash_bytes, frame, ram)
        cells = (f"{each:+,}" for each in added)
        print(_LINE.format(f"{pixels}, {interpolation}", *cells, "MISSED" if wrong else ""))
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
