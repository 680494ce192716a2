"""``python -m tests.fuzz.graphs.routes``: random graphs by gcc and QEMU, and by zig and Unicorn.

Both routes must give each graph the same verdict; the exit status says whether they did.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from unittest import mock

from tests.fuzz.graphs import cases
from tests.fuzz.graphs.__main__ import Apart
from tests.fuzz.graphs.cases import CRASHED, Case, Verdict

ROUTES = (
    {"TINYMLAAS_TOOLCHAIN": "gcc", "TINYMLAAS_SIMULATOR": "qemu"},
    {"TINYMLAAS_TOOLCHAIN": "zig", "TINYMLAAS_SIMULATOR": "unicorn"},
)
TARGETS = ("m4", "m0+", "rv32", "m7", "m33", "m3", "rv32f")


def judge_on_both_routes(numbers: Iterable[int]) -> Iterator[tuple[int, Verdict, Verdict]]:
    """Yield each case's number and its two verdicts. The targets take turns."""
    apart = Apart()
    try:
        for number in numbers:
            if (case := apart(cases.drawn, number)) is None:
                continue
            case = replace(
                case, target=TARGETS[number % len(TARGETS)], simulated=True, toolchain=""
            )
            died = Verdict(CRASHED, "the process died or hung")
            by_gcc, by_zig = (apart(_judge, (case, route)) or died for route in ROUTES)
            yield number, by_gcc, by_zig
    finally:
        apart.close()


def _judge(asked: tuple[Case, dict[str, str]]) -> Verdict:
    case, route = asked
    with mock.patch.dict(os.environ, route):
        return cases.verdict(case)


def main() -> int:
    """Print the cases that are not right on both routes, and the counts."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.graphs.routes")
    parser.add_argument("--cases", type=int, default=300)
    parser.add_argument("--only", type=int, nargs="+", help="the numbers of single cases")
    options = parser.parse_args()
    counts = Counter[tuple[str, str]]()
    for number, by_gcc, by_zig in judge_on_both_routes(options.only or range(options.cases)):
        counts[by_gcc.kind, by_zig.kind] += 1
        if {by_gcc.kind, by_zig.kind} != {cases.RIGHT}:
            print(f"case {number}: gcc: {by_gcc.kind} {by_gcc.why[:200]}", flush=True)
            print(f"case {number}: zig: {by_zig.kind} {by_zig.why[:200]}", flush=True)
    for (one, other), count in counts.most_common():
        print(f"{count:6,}  gcc: {one}; zig: {other}")
    return int(any(one != other for one, other in counts))


if __name__ == "__main__":
    sys.exit(main())
