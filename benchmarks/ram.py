"""Shows what less RAM costs in cycles, and what more of it saves, for MLPerf Tiny's int8 models.

    python benchmarks/ram.py [--board NAME]

Each line is a verified module of `native`; the last column compares its cycles with the first's.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.models import mlperf
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.requests.options import Options

MIN_RAM_OPTIONS: dict[str, Any] = {"objective": "ram"}
GENERIC = MIN_RAM_OPTIONS | {"options": "specialise=off"}
ASKED: dict[str, tuple[dict[str, Any], ...]] = {
    "ic": ({}, {"max_ram": 21_000}, MIN_RAM_OPTIONS, GENERIC),
    "vww": ({}, {"max_ram": 33_000}, MIN_RAM_OPTIONS, GENERIC),
    "kws": ({}, MIN_RAM_OPTIONS, GENERIC),
    "ad": ({}, {"options": "weights=ram"}),
}


def main() -> int:
    """Print the table; return 1 if a module is not bit-exact."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--board", default="nucleo-l4r5zi")
    mlperf.add_option(parser)
    arguments = parser.parse_args()
    wrong = False
    if not arguments.mlperf.is_dir():
        sys.exit(mlperf.MISSING)
    with tempfile.TemporaryDirectory() as folder:
        for name, choices in ASKED.items():
            model = arguments.mlperf / f"{name}_int8.tflite"
            usual = None
            for asked in choices:
                variant = [f"objective={asked.get('objective', 'latency')}"]
                variant += [asked["options"]] if "options" in asked else []
                options = Options(compiler="native", **asked | {"options": variant})
                done = compile_here(model, arguments.board, Path(folder), options).result
                head = f"{name:4} {' '.join(f'{k}={v}' for k, v in asked.items()):38}"
                if done.chosen is None:
                    print(head, "; ".join(done.reasons))
                    continue
                r = done.candidates[done.chosen]
                usual = usual or r.cycles
                wrong = wrong or not r.bit_exact
                sizes = f"{r.ram_bytes:8,} B RAM {r.flash_bytes:8,} B flash"
                time = (
                    f"{r.cycles:11,} cycles {r.cycles / usual - 1:+6.1%}"
                    if r.cycles and usual
                    else ""
                )
                print(head, sizes, time, flush=True)
    return int(wrong)


if __name__ == "__main__":
    sys.exit(main())
