"""Prints what the FPGA compiler makes of the digits and MLPerf Tiny, beside a Cortex-M4.

    python benchmarks/fpga.py [NAME ...]

It routes each design, which takes minutes. Cycles are Verilator's, all else is nextpnr's.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import zipfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import tinymlaas
from tests.support.models import mlperf

DIGITS = Path(__file__).parents[1] / "examples" / "digits" / "digits_int8.tflite"
CASES = {"digits": ("icebreaker", 8), "kws": ("colorlight-i5", 32), "ic": ("ulx3s-85f", 32)}
HEAD = "model", "board", "lanes", "cycles", "MHz", "at most", "ms", "M4, ms"


def row(name: str, folder: str) -> list[object]:
    """Return the figures of a model."""
    model = DIGITS if name == "digits" else mlperf.FOLDER / f"{name}_int8.tflite"
    board, lanes = CASES[name]
    made = tinymlaas.compile(model, board, folder, options={"multipliers": str(lanes)})
    ours = made.report
    other = tinymlaas.compile(model, "nucleo-l4r5zi", folder, compiler="native").report
    if not ours.bit_exact:
        raise SystemExit(f"{name} is not bit-exact")
    clock = json.loads(zipfile.ZipFile(made.path).read("src/fpga/clock.json"))
    return [
        *(name, board, lanes, f"{ours.cycles:,}"),
        *(f"{clock[each] / 1e6:.3g}" for each in ("clock_hz", "fastest_hz")),
        *(f"{each.milliseconds:.3g}" for each in (ours, other)),
        *(f"{each.used:,} of {each.available:,}" for each in ours.chip.resources),
    ]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(CASES)}")
    names = parser.parse_args().names or CASES
    print("", *HEAD, "LUTs", "block RAMs", "multipliers", "", sep=" | ")
    with tempfile.TemporaryDirectory() as folder:
        for name in names:
            print("", *row(name, folder), "", sep=" | ", flush=True)


if __name__ == "__main__":
    main()
