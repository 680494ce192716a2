"""Shows how the cycles of a model grow as its limit on RAM falls, from the most to the least.

    python benchmarks/ram_limits.py MODEL... [--board NAME] [--planned]

Each model is compiled by `native` with eight values of ``--max-ram``. The lowest is what generic
kernels need in their smallest schedule, and the next is a ninth more. The highest is what the
fastest module takes, and the others lie between in equal ratios.
With ``--planned`` nothing is built, and RAM and cycles are the compiler's estimates.
The exit status is 1 if a looser limit gives a module that is slower by over 2%, a race's margin.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from itertools import pairwise
from math import ceil
from pathlib import Path
from typing import Any, NamedTuple

from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.compiler.cycle_estimate import estimate_cycles
from tinymlaas.compiler.estimate import sizes
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.requests.race import NEAR
from tinymlaas.models.summary import inspect
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.compile_model import build

LIMITS = 8
LEAST_RAM = {"objective": "ram", "specialise": "off"}


class CyclesAndRam(NamedTuple):
    """The cycles and the bytes of RAM of a module."""

    cycles: int
    ram_bytes: int


def compile_best(model: Path, board: str, limit: int | None, *, least: bool) -> CyclesAndRam | None:
    """Return the costs of a job's winner within `limit`, or of the module with the `least` RAM."""
    asked: dict[str, Any] = {"objective": "ram", "options": LEAST_RAM} if least else {}
    options = Options(compiler="native", max_ram=limit, **asked)
    with tempfile.TemporaryDirectory() as folder:
        result = compile_here(model, board, Path(folder), options).result
    if result.chosen is None:
        return None
    winner = result.candidates[result.chosen]
    return CyclesAndRam(winner.cycles or 0, winner.ram_bytes or 0)


def plan_best(model: Path, board: str, limit: int | None, *, least: bool) -> CyclesAndRam | None:
    """Return what `compile_best` does, but from the estimates of the variants that would race."""
    device = catalog.get(board)
    target = device.capability_class()
    inspected = inspect(model.read_bytes(), model.name)
    variants: list[dict[str, str]] = [LEAST_RAM] if least else [{}]
    if limit is not None:
        limited = {"max-ram": str(limit)}
        variants += [limited, {"objective": "ram"}, limited | {"specialise": "off"}]
    plans = []
    for variant in variants:
        switches = parse(board_options(device, {}) | variant)
        built = build(inspected.model, "model", target, switches, fmt=inspected.format)
        cycles = estimate_cycles(built, target, device.timing)
        plans.append(CyclesAndRam(cycles, sizes(built, target).ram_bytes))
    return min((plan for plan in plans if plan.ram_bytes <= (limit or sys.maxsize)), default=None)


def list_limits(least: int, most: int) -> list[int]:
    """Return up to `LIMITS` limits from `least` to `most` bytes."""
    second = min(least / 0.9, most)
    steps = LIMITS - 2
    return sorted(
        {least, *(ceil(second * (most / second) ** (n / steps)) for n in range(steps + 1))}
    )


def main() -> int:
    """Print a line for each limit, and each model's worst step."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("models", nargs="+", type=Path)
    parser.add_argument("--board", default="nucleo-l4r5zi")
    parser.add_argument("--planned", action="store_true", help="take estimates, and build nothing")
    arguments = parser.parse_args()
    find_best = plan_best if arguments.planned else compile_best
    is_monotonic = True
    for model in arguments.models:
        smallest = find_best(model, arguments.board, None, least=True)
        fastest = find_best(model, arguments.board, None, least=False)
        if smallest is None or fastest is None:
            sys.exit(f"{model} has no module for {arguments.board}")
        rows = []
        for limit in list_limits(min(smallest.ram_bytes, fastest.ram_bytes), fastest.ram_bytes):
            if (costs := find_best(model, arguments.board, limit, least=False)) is None:
                print(f"{model.stem:16} {limit:9,} B allowed: no module", flush=True)
                continue
            figures = f"{costs.ram_bytes:9,} B {costs.cycles:13,} cycles"
            print(f"{model.stem:16} {limit:9,} B allowed: {figures}", flush=True)
            rows.append((limit, costs.cycles))
        steps = [
            (tight_cycles / loose_cycles, 1 - tight / loose)
            for (tight, tight_cycles), (loose, loose_cycles) in pairwise(rows)
        ]
        is_monotonic &= all(ratio * (1 + NEAR) >= 1 for ratio, _ in steps)
        ratio, saving = max(steps, default=(1, 0))
        print(f"{model.stem:16} worst step: {ratio:.2f} times the cycles for {saving:.0%} less RAM")
    print("a looser limit is " + ("never slower" if is_monotonic else "SLOWER at times"))
    return int(not is_monotonic)


if __name__ == "__main__":
    sys.exit(main())
