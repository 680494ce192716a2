"""``python -m tests.fuzz.fitting``: does `fit` agree with `compile` on boards near a model's limit?

Each seed gives a random graph, and a board whose RAM or flash is about what that needs. A whole job
is run only where `fit` has committed itself, since "tight" agrees with any result.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections import Counter
from dataclasses import replace
from pathlib import Path

import numpy as np

from tests.fuzz.graphs import cases
from tests.support.compiler.memory.tall_networks import Network
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.client.workflows.local.this_machine import LocalMachine
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import ReasonCode, Rejection
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.fit import BoardFit, Verdict
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.scheduler.rules.fitting import fit
from tinymlaas.targets import catalog
from tinymlaas.targets.overrides import Overrides

BOARDS = (
    *("nucleo-f446re", "arduino-zero", "longan-nano", "nucleo-f746zg", "nucleo-f103rb"),
    *("rpi-pico2", "atmega1284p-xplained"),
)
WRONG = "wrong"
_MIN_BYTES = 256


def draw_model(seed: int, folder: Path) -> Path:
    """Write a graph of any operators, or for odd seeds a CNN, which can save RAM in strips."""
    data = Network(seed).model.to_bytes() if seed % 2 else cases.drawn(seed).graph.file()
    path = folder / ("net.tflite" if data[4:8] == b"TFL3" else "net.onnx")
    path.write_bytes(data)
    return path


def ask_fit(machine: LocalMachine, model: Path, board: DeviceProfile, options: Options) -> BoardFit:
    return fit(board, machine.estimate_sizes(model, options, [[board]])[board.name])


def check_case(seed: int, folder: Path) -> tuple[str, str]:
    """Return how the case of `seed` has ended, and a line that describes it."""
    rng = np.random.default_rng(seed)
    model = draw_model(seed, folder)
    name = BOARDS[seed % len(BOARDS)]
    options = Options(compiler="native").checked()
    machine = LocalMachine()
    try:
        roomy = ask_fit(machine, model, catalog.get(name), options)
    except Rejection as error:
        return "refused", error.reasons[0]
    if not (roomy.flash_bytes and roomy.ram_bytes):
        return "refused", "; ".join(roomy.reasons)
    if rng.random() < 0.6:
        spare = int(rng.integers(0, 600)) if rng.random() < 0.5 else 0  # for the stack
        size = max(_MIN_BYTES, round(roomy.ram_bytes * rng.uniform(0.2, 1.1)) + spare)
        options = replace(options, ram_size=size // 16 * 16)
    else:
        size = max(_MIN_BYTES, round(roomy.flash_bytes * rng.uniform(0.3, 1.7)))
        options = replace(options, flash_size=size // 16 * 16)
    answer = ask_fit(machine, model, catalog.get(name, Overrides.of(options)), options)
    line = (
        f"{name} with {answer.flash_capacity:,} B of flash and {answer.ram_capacity:,} B of RAM: "
        f"fit says {answer.verdict} ({answer.flash_bytes} B, {answer.ram_bytes} B)"
    )
    if answer.verdict is Verdict.TIGHT:
        return "tight", line

    def compile_model(*, first: bool) -> CompileResult:
        return compile_here(model, name, folder, replace(options, first=first)).result

    result = compile_model(first=answer.verdict is Verdict.FITS)
    if result.chosen is None and answer.verdict is Verdict.FITS:  # a whole race has more variants
        result = compile_model(first=False)
    if result.chosen is not None:
        winner = result.candidates[result.chosen]
        line += f", compile takes {winner.flash_bytes} B, {winner.ram_bytes} B"
        return "fits" if answer.verdict is Verdict.FITS else WRONG, line
    line += f", compile says: {result.reasons[0]}"
    if all(report.cause is not ReasonCode.TOO_LARGE for report in result.candidates):
        return "refused", line
    return WRONG if answer.verdict is Verdict.FITS else "too large", line


def main() -> int:
    """Print each case, and fail if `fit` was wrong in one."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.fitting")
    parser.add_argument("--seed", type=int, default=0, help="of the first case")
    parser.add_argument("--cases", type=int, default=300)
    arguments = parser.parse_args()
    counts = Counter[str]()
    with tempfile.TemporaryDirectory() as home:
        os.environ.update(TINYMLAAS_STORE=f"{home}/store", TINYMLAAS_KEYS=f"{home}/keys")
        for seed in range(arguments.seed, arguments.seed + arguments.cases):
            with tempfile.TemporaryDirectory() as folder:
                ending, line = check_case(seed, Path(folder))
            counts[ending] += 1
            print(f"seed {seed}: {ending}: {line}", flush=True)
    print(dict(counts))
    return int(counts[WRONG] > 0)


if __name__ == "__main__":
    sys.exit(main())
