"""``python -m tests.fuzz.stack``: does any run of a random graph exceed its computed stack?

The simulator measures on a painted stack, with inputs that also take the C library's rare paths.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import Counter
from dataclasses import replace
from pathlib import Path

import numpy as np

from tests.fuzz.graphs import cases
from tinymlaas.contract.errors import Rejection
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.module.verify.run_job import StackUse
from tinymlaas.sandbox import job_files

TARGETS = ("m4", "m0+", "rv32", "m55", "m3", "rv32f", "m7", "m33")
_FACTORS = (0.0, 1e-40, 1e3, -1.8e9, 1e30, np.inf)


def measure_case(seed: int, cache: Path) -> StackUse | None:
    """Return the stack of the graph of `seed`; None if it is refused. The targets take turns."""
    case = replace(cases.drawn(seed), target=TARGETS[seed % len(TARGETS)])
    if seed % 5 == 0:
        case = replace(case, options=case.options | {"steps": "layers"})
    samples = list(case.graph.samples())
    with np.errstate(all="ignore"):
        for factor in _FACTORS:
            samples.append(
                [
                    np.asarray(x * factor, x.dtype) if x.dtype == np.float32 else x
                    for x in samples[0]
                ]
            )
    with tempfile.TemporaryDirectory() as folder:
        try:
            task, compiled = cases._compiled(case, case.graph.file(), Path(folder))
        except Rejection:
            return None
        files = job_files.read(Path(folder))
    library = build_library(files, compiled, "net", task.target, cache=cache)
    ran = run_module(library, "net", task.target, compiled, samples, cache=cache, bound_stack=True)
    return ran.stack


def main() -> int:
    """Print each case, and fail if one has no bound that held."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.stack")
    parser.add_argument("--cases", type=int, default=200)
    parser.add_argument("--only", type=int, nargs="+", help="the numbers of single cases")
    options = parser.parse_args()
    counts = Counter[str]()
    with tempfile.TemporaryDirectory() as cache:
        for seed in options.only or range(options.cases):
            stack = measure_case(seed, Path(cache))
            verdict = "refused" if stack is None else "no bound" if stack.bound is None else "held"
            counts[verdict] += 1
            print(f"case {seed}, {TARGETS[seed % len(TARGETS)]}: {verdict}, {stack}", flush=True)
    print(dict(counts))
    return int(counts["no bound"] > 0)


if __name__ == "__main__":
    sys.exit(main())
