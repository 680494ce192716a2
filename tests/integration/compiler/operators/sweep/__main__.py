"""``python -m tests.integration.compiler.operators.sweep CORE...``: sweeps the table of kernels.

It prints each fault, and the exit status is 1 if there was one.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from pathlib import Path

from tests.integration.compiler.operators.sweep.cases import Extent, RowCases, list_rows
from tests.integration.compiler.operators.sweep.running import (
    SYSTEM,
    TARGETS,
    CaseRunner,
    use_toolchain,
)
from tinymlaas.system import startup, tool_paths
from tinymlaas.system.settings import from_environment


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}")
    parser.add_argument("cores", nargs="+", choices=TARGETS)
    parser.add_argument("--toolchain", choices=(SYSTEM, tool_paths.ZIG), default=SYSTEM)
    parser.add_argument("--rows", default="", help="a part of their names, such as SoftmaxLayer[0]")
    parser.add_argument("--extent", type=Extent, choices=Extent, default=Extent.ALL)
    parser.add_argument("--seed", default="", help="pair sizes, series and options in another way")
    options = parser.parse_args()
    startup.reduce_garbage_collection()
    rows = [row for row in list_rows() if options.rows in str(row)]
    fault_count = 0
    for core in options.cores:
        began = sum(os.times()[:4])
        with use_toolchain(options.toolchain), tempfile.TemporaryDirectory() as folder:
            finders = (
                RowCases(row, TARGETS[core], options.toolchain + options.seed) for row in rows
            )
            cases = [case for row in finders for case in row.list_cases(options.extent)]
            runner = CaseRunner(TARGETS[core], Path(folder), from_environment().toolchain_cache)
            for fault in runner.find_faults(cases):
                print(f"{core}: {fault}", flush=True)
                fault_count += 1
        seconds = sum(os.times()[:4]) - began
        row_count = len({case.row for case in cases})
        print(f"{core}: {len(cases)} cases of {row_count} rows in {seconds:.0f} s", flush=True)
    return int(fault_count > 0)


if __name__ == "__main__":
    sys.exit(main())
