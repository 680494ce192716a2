"""Measures thirteen workloads on eight cores: modelled cycles, flash and RAM.

    python benchmarks/cores.py [--only conv1d,attention] [--cores s3,m55] [--layers] [MODEL ...]
    python benchmarks/cores.py --against main --goals latency,flash,ram

Each module is compiled by `native`, and traced on one random input. Cycles include the board's
waits for flash, and RAM includes the stack. Outputs are not compared with a reference.

With --against, that commit's compiler gets the same model files, and only modules whose C differs
are measured. The exit status is 1 if one has become 2% slower, has other integer results, or was
built for flash or RAM and has become 2% larger.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import groupby, product
from pathlib import Path

import numpy as np
from core_workloads import WORKLOADS

import tinymlaas
from tinymlaas.contract.device import Fpu
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.summary import inspect
from tinymlaas.sandbox import job_files
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.settings import from_environment
from tinymlaas.targets import catalog, speed
from tinymlaas.toolchain.board_fit import link
from tinymlaas.toolchain.static_library import build_library
from tinymlaas.verify.run import run_module
from tinymlaas.workers.compilers.native import plugin

BOARDS = {
    "m0+": "rpi-pico",
    "m4": "nucleo-l4r5zi",
    "m33": "nucleo-u575zi-q",
    "m7": "nucleo-h7a3zi-q",
    "m55": "mps3-an547",
    "c3": "esp32-c3-devkitm-1",
    "esp32": "esp32-devkitc",
    "s3": "esp32-s3-devkitc-1",
}
GOALS = ("latency", "flash", "ram")
MAX_GROWTH = 1.02
_RECORD = "compiled.json"
_LINE = "{:<16} {:<6} {:<8} {:>11} {:>6} {:>8} {:>8}"
_HEAD = _LINE.format("workload", "core", "goal", "cycles", "a MAC", "flash", "RAM")


@dataclass(frozen=True)
class Row:
    """The figures of one module.

    Attributes:
        results: A digest of its integer outputs.
        layers: The operator, the cycles and the profile's note of each layer.
    """

    workload: str
    core: str
    goal: str
    cycles: int
    macs: int
    flash: int
    ram: int
    results: str
    layers: list[tuple[str, int, str]]

    def __str__(self) -> str:
        each = f"{self.cycles / self.macs:.2f}" if self.macs else "–"
        figures = f"{self.cycles:,}", each, f"{self.flash:,}", f"{self.ram:,}"
        return _LINE.format(self.workload, self.core, self.goal, *figures)

    def list_regressions(self, before: Row) -> list[str]:
        """Return the names of the figures that are worse than they were `before`."""
        names = ("cycles",) if self.goal == "latency" else ("cycles", "flash", "ram")
        worse = [n for n in names if getattr(self, n) > MAX_GROWTH * getattr(before, n)]
        return worse + ["results"] * (self.results != before.results)


@dataclass(frozen=True)
class Case:
    """A model's file, and the core and the goal to compile it for."""

    model: Path
    core: str
    goal: str

    @property
    def name(self) -> str:
        """The name of the folder with its C."""
        return f"{self.model.stem}-{self.core}-{self.goal}"

    def generate(self, folder: Path) -> None:
        """Write the module's C and the compiler's record below `folder`."""
        board = catalog.get(BOARDS[self.core])
        target = board.capability_class()
        found = inspect(self.model.read_bytes(), self.model.name)
        summary = found.summary
        workload = WORKLOADS.get(self.model.name)
        if workload and workload.features:
            features = tinymlaas.read_features(workload.features)
            fpu = target.fpu is not Fpu.NONE
            end = front_end(features, summary.inputs[0], continuous=False, fpu=fpu)
            summary = summary.behind(end)
        task = CompileTask(
            name="net",
            model="model",
            format=found.format,
            summary=summary,
            target=target,
            kernels="portable",
            options={"objective": self.goal, **board_options(board, {})},
        )
        (folder / self.name).mkdir(parents=True, exist_ok=True)
        compiled = plugin.compile(task, found.model, folder / self.name)
        (folder / self.name / _RECORD).write_text(compiled.model_dump_json())

    def read(self, folder: Path) -> tuple[dict[str, bytes], Compiled]:
        """Return the sources and the record that `generate` wrote below `folder`."""
        files = job_files.read(folder / self.name)
        return files, Compiled.model_validate_json(files.pop(_RECORD))

    def build_and_trace(self, folder: Path) -> Row:
        """Return the figures of what `generate` wrote below `folder`."""
        files, compiled = self.read(folder)
        board = catalog.get(BOARDS[self.core])
        target = board.capability_class()
        cache = from_environment().toolchain_cache
        library = build_library(files, compiled, "net", target, cache=cache)
        sizes = link(library, "net", target, cache=cache)
        sample = [_draw_input(each.spec) for each in compiled.inputs]
        ran = run_module(
            library, "net", target, compiled, [sample], cache=cache, layers=compiled.layers
        )
        if ran.work is None:
            raise SystemExit(f"this machine cannot trace a module for {board.name}")
        integers = b"".join(each.tobytes() for each in ran.outputs[0] if each.dtype.kind != "f")
        return Row(
            workload=self.model.stem,
            core=self.core,
            goal=self.goal,
            cycles=speed.estimate_cycles(ran.work.total, board),
            macs=sum(each.macs for each in compiled.layers),
            flash=sizes.flash_bytes,
            ram=sizes.ram_bytes + (ran.stack_bytes or 0),
            results=hashlib.sha256(integers).hexdigest()[:16],
            layers=[
                (each.operator, speed.estimate_cycles(each.work, board), each.why_slow)
                for each in ran.work.layers
            ],
        )


def _draw_input(spec: TensorSpec) -> np.ndarray:
    dtype = np.dtype(spec.dtype.value)
    spread = 1 if dtype.kind == "f" else 25 if dtype.itemsize == 1 else 3000
    return np.random.default_rng(0).normal(0, spread, spec.shape).astype(dtype)


def write_models(names: Sequence[str], folder: Path) -> Iterator[Path]:
    """Yield the file of each workload. One that `folder` has already is not written again."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in names:
        if not (folder / name).exists():
            (folder / name).write_bytes(WORKLOADS[name].write())
        yield folder / name


def generate_with_commit(commit: str, folder: Path) -> None:
    """Run this command again with the package of `commit`, to write its C into `folder`."""
    from scripts import commits

    command = [sys.executable, *sys.argv, "--keep", folder, "--generate-only"]
    try:
        with commits.tree_of(commit) as tree:
            subprocess.run(command, env=os.environ | {"PYTHONPATH": str(tree)}, check=True)
    except (commits.Failed, subprocess.CalledProcessError) as error:
        raise SystemExit(f"error: {error}") from None


def has_same_code(case: Case, *folders: Path) -> bool:
    """Return whether two `folders` hold the same C, flags and arena for a case."""
    old, new = ((files, each.cflags, each.arena) for files, each in map(case.read, folders))
    return old == new


def describe(row: Row, before: Row | None, *, layers: bool) -> str:
    """Return a module's line of the table, with its changes since `before`, and its `layers`."""
    text = str(row)
    if before:
        for name in ("cycles", "flash", "ram"):
            text += f"  {name} {getattr(row, name) / getattr(before, name) - 1:+.1%}"
        text += "".join(f"  WORSE: {name}" for name in row.list_regressions(before))
    for operator, cycles, note in row.layers if layers else ():
        text += f"\n  {operator:<30} {cycles:>11,} {cycles / row.cycles:>6.0%}  {note}".rstrip()
    return text


def format_table(rows: Sequence[Row]) -> str:
    """Return the manual's table: cycles for each MAC, or all cycles of a workload without MACs."""
    cores = [*dict.fromkeys(row.core.upper() for row in rows)]
    lines = [["workload", *cores], ["---", *["---:"] * len(cores)]]
    for workload, group in groupby(rows, lambda row: row.workload):
        cells = (f"{r.cycles / r.macs:.2f}" if r.macs else f"{r.cycles:,}" for r in group)
        lines.append([f"`{workload}`", *cells])
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def parse_arguments() -> argparse.Namespace:
    """Return the command line's arguments, with lists for those that have commas."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("models", nargs="*", type=Path, help="files to measure instead")
    parser.add_argument("--only", help=f"some of {', '.join(WORKLOADS)}")
    parser.add_argument("--cores", default=",".join(BOARDS), help="default: %(default)s")
    parser.add_argument("--goals", default=GOALS[0], help=f"some of {', '.join(GOALS)}")
    parser.add_argument("--layers", action="store_true", help="also the cycles of each layer")
    parser.add_argument("--json", action="store_true", help="a JSON object a line")
    parser.add_argument("--table", action="store_true", help="only the manual's table of cycles")
    parser.add_argument("--against", metavar="COMMIT", help="compare with that commit")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the models and the C here")
    parser.add_argument("--generate-only", action="store_true", help=argparse.SUPPRESS)
    asked = parser.parse_args()
    asked.only = asked.only or ("" if asked.models else ",".join(WORKLOADS))
    known: Mapping[str, Sequence[str]] = {"only": [*WORKLOADS], "cores": [*BOARDS], "goals": GOALS}
    for option, names in known.items():
        chosen = getattr(asked, option).replace(",", " ").split()
        if unknown := set(chosen) - set(names):
            parser.error(f"--{option} has no {min(unknown)}: choose from {', '.join(names)}")
        setattr(asked, option, chosen)
    if asked.table and (asked.against or asked.json or asked.layers or len(asked.goals) > 1):
        parser.error("--table takes one goal, and none of --against, --json and --layers")
    return asked


def run(asked: argparse.Namespace, folder: Path) -> int:
    """Print each row as soon as it is known; return the exit status."""
    models = [*write_models(asked.only, folder / "models"), *asked.models]
    cases = [Case(*each) for each in product(models, asked.cores, asked.goals)]
    old, new = folder / "before", folder / "after"
    if asked.generate_only:
        for case in cases:
            case.generate(old)
        return 0
    if asked.table:
        for case in cases:
            case.generate(new)
        print(format_table([case.build_and_trace(new) for case in cases]))
        return 0
    if asked.against:
        generate_with_commit(asked.against, folder)
    if not asked.json:
        print(_HEAD)
    same = worse = 0
    for case in cases:
        case.generate(new)
        if asked.against and has_same_code(case, old, new):
            same += 1
            continue
        row = case.build_and_trace(new)
        before = case.build_and_trace(old) if asked.against else None
        worse += bool(before and row.list_regressions(before))
        record = asdict(row) | ({"before": asdict(before)} if before else {})
        line = json.dumps(record) if asked.json else describe(row, before, layers=asked.layers)
        print(line, flush=True)
    if asked.against:
        print(f"of {len(cases)} modules, {same} are the same and {worse} worse", file=sys.stderr)
    return int(worse > 0)


if __name__ == "__main__":
    given = parse_arguments()
    with tempfile.TemporaryDirectory() as scratch:
        sys.exit(run(given, given.keep or Path(scratch)))
