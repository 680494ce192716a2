"""Compares the two toolchains on MLPerf Tiny's int8 models: ``python -m benchmarks.toolchains``.

The same C is built by gcc and by zig, and traced in the simulator that this machine would use.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.models import mlperf
from tests.support.toolchain.gcc_beside_zig import BOARDS, MODELS, compare
from tinymlaas.system.settings import from_environment


def main() -> None:
    """Print a row for each board and model."""
    parser = argparse.ArgumentParser(description=__doc__)
    mlperf.add_option(parser)
    parser.add_argument("--boards", nargs="+", default=BOARDS)
    parser.add_argument("--models", nargs="+", default=MODELS, choices=MODELS)
    options = parser.parse_args()
    if not options.mlperf.is_dir():
        parser.error(mlperf.MISSING)
    print("| board | model | gcc's cycles | zig's | flash | stack | outputs |\n" + "|---" * 7 + "|")
    for board in options.boards:
        for name in options.models:
            model = options.mlperf / f"{name}_int8.tflite"
            gcc, zig = compare(model, board, from_environment().toolchain_cache)
            print(
                f"| {board} | {name} | {gcc.cycles:,} | {zig.cycles / gcc.cycles - 1:+.1%} "
                f"| {zig.flash_bytes - gcc.flash_bytes:+,} B "
                f"| {zig.stack_bytes - gcc.stack_bytes:+,} B "
                f"| {'the same' if gcc.output == zig.output else 'differ'} |",
                flush=True,
            )


if __name__ == "__main__":
    main()
