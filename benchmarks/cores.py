"""Measures fifteen workloads, or your models, on several cores: modelled cycles, flash and RAM.

    python benchmarks/cores.py [--only conv1d,attention] [--cores s3,m55] [--layers]
    python benchmarks/cores.py FOLDER_OR_MODEL ... --int8 --cores m55,rpi-pico2 [--kinds] [--check]
    python benchmarks/cores.py --against main --goals latency,flash,ram

Each module is compiled by `native`, and traced on one random input. Cycles include the board's
waits for flash, and RAM includes the stack. Only --check compares outputs with a reference.

With --int8, a float model is first quantised on 16 samples of standard normal noise, scaled from
0.6 to 1. With --keep, a later run reuses the quantised files.

With --against, that commit's compiler gets the same model files, and only modules whose C differs
are measured. The exit status is 1 if one has become 2% slower, has other integer results, or was
built for flash or RAM and has become 2% larger.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from itertools import groupby, product
from pathlib import Path

# Last, so that the package of another commit on PYTHONPATH comes first.
sys.path.append(str(Path(__file__).resolve().parents[1]))

import numpy as np
from core_workloads import WORKLOADS

import tinymlaas
from tinymlaas.contract.compiler_names import FAST_REGION
from tinymlaas.contract.device import DeviceProfile, Fpu
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.board_fit import link
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.prepare.quantise.source_model import is_quantised
from tinymlaas.sandbox import job_files
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.system.settings import from_environment
from tinymlaas.targets import catalog, speed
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
MAX_FLOAT_ERROR = 1e-3
"""Of an output's largest magnitude."""
_CALIBRATION_SAMPLES = 16
_RECORD = "compiled.json"
_LINE = "{:<16} {:<13} {:<8} {:>11} {:>6} {:>8} {:>8}"
_HEAD = _LINE.format("workload", "core", "goal", "cycles", "a MAC", "flash", "RAM")


@dataclass(frozen=True)
class Row:
    """The figures of one module.

    Attributes:
        results: A digest of its integer outputs.
        layers: The operator, the cycles and the profile's note of each layer.
        agrees: Whether its outputs are the reference's; None if they were not compared.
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
    agrees: bool | None = None

    def __str__(self) -> str:
        each = f"{self.cycles / self.macs:.2f}" if self.macs else "–"
        figures = f"{self.cycles:,}", each, f"{self.flash:,}", f"{self.ram:,}"
        verdict = {None: "", True: "  agrees", False: "  DIFFERS from the reference"}[self.agrees]
        return _LINE.format(self.workload, self.core, self.goal, *figures) + verdict

    def sum_by_operator(self) -> list[tuple[str, int, str]]:
        """Return `layers` with one entry for each operator, the slowest first."""
        counts = Counter[str]()
        totals = Counter[str]()
        for numbered, cycles, _ in self.layers:
            operator = re.sub(r" \d+", "", numbered)
            counts[operator] += 1
            totals[operator] += cycles
        return [(name, cycles, f"× {counts[name]}") for name, cycles in totals.most_common()]

    def list_regressions(self, before: Row) -> list[str]:
        """Return the names of the figures that are worse than they were `before`."""
        names = ("cycles",) if self.goal == "latency" else ("cycles", "flash", "ram")
        worse = [n for n in names if getattr(self, n) > MAX_GROWTH * getattr(before, n)]
        return worse + ["results"] * (self.results != before.results)


@dataclass(frozen=True)
class Case:
    """A model's file, and the core or board, the goal and further options to compile it with.

    `macs` are those of the user's file, so that work which is removed shows as a gain. Without
    them, those of the module's layers count.
    """

    model: Path
    core: str
    goal: str
    options: Mapping[str, str] = field(default_factory=dict)
    macs: int = 0

    @property
    def board(self) -> DeviceProfile:
        """The profile of the board that stands for the core, or of the board that is named."""
        return catalog.get(BOARDS.get(self.core, self.core))

    @property
    def name(self) -> str:
        """The name of the folder with its C."""
        return f"{self.model.stem}-{self.core}-{self.goal}"

    def generate(self, folder: Path) -> None:
        """Write the module's C and the compiler's record below `folder`."""
        board = self.board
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
            options={"objective": self.goal, **board_options(board, self.options), **self.options},
        )
        (folder / self.name).mkdir(parents=True, exist_ok=True)
        compiled = plugin.compile(task, found.model, folder / self.name)
        (folder / self.name / _RECORD).write_text(compiled.model_dump_json())

    def read(self, folder: Path) -> tuple[dict[str, bytes], Compiled]:
        """Return the sources and the record that `generate` wrote below `folder`."""
        files = job_files.read(folder / self.name)
        return files, Compiled.model_validate_json(files.pop(_RECORD))

    def build_and_trace(self, folder: Path, *, check: bool = False) -> Row:
        """Return the figures of what `generate` wrote below `folder`."""
        files, compiled = self.read(folder)
        board = self.board
        target = board.capability_class()
        cache = from_environment().toolchain_cache
        library = build_library(files, compiled, "net", target, cache=cache)
        sizes = link(library, "net", target, cache=cache)
        sample = [_draw_input(each.spec) for each in compiled.inputs]
        has_slow_arena = FAST_REGION in {**board_options(board, self.options), **self.options}
        ran = run_module(
            library,
            "net",
            target,
            compiled,
            [sample],
            cache=cache,
            layers=compiled.layers,
            slow_arena=has_slow_arena,
        )
        if ran.work is None:
            raise SystemExit(f"this machine cannot trace a module for {board.name}")
        integers = b"".join(each.tobytes() for each in ran.outputs[0] if each.dtype.kind != "f")
        return Row(
            workload=self.model.stem,
            core=self.core,
            goal=self.goal,
            cycles=speed.estimate_cycles(ran.work.total, board),
            macs=self.macs or sum(each.macs for each in compiled.layers),
            flash=sizes.flash_bytes,
            ram=sizes.ram_bytes + (ran.stack_bytes or 0),
            results=hashlib.sha256(integers).hexdigest()[:16],
            layers=[
                (each.operator, speed.estimate_cycles(each.work, board), each.why_slow)
                for each in ran.work.layers
            ],
            agrees=self._agrees_with_reference(sample, ran.outputs[0]) if check else None,
        )

    def _agrees_with_reference(
        self, sample: Sequence[np.ndarray], outputs: Sequence[np.ndarray]
    ) -> bool | None:
        """Return whether integers are equal and floats near; None for a module with features."""
        workload = WORKLOADS.get(self.model.name)
        if workload and workload.features:
            return None
        found = inspect(self.model.read_bytes(), self.model.name)
        expected = open_reference(found.model, found.format, found.summary.dtype).run(sample)
        for got, want in zip(outputs, expected, strict=True):
            bound = MAX_FLOAT_ERROR * np.abs(want).max() if want.dtype.kind == "f" else 0
            if not np.allclose(got.ravel(), want.ravel(), rtol=0, atol=bound):
                return False
        return True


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


def list_models(paths: Sequence[Path]) -> Iterator[Path]:
    """Yield each path, or for a folder its ONNX and TFLite files."""
    for path in paths:
        if path.is_dir():
            yield from sorted(x for x in path.iterdir() if x.suffix in (".onnx", ".tflite"))
        else:
            yield path


def quantise_on_noise(model: Path, folder: Path) -> Path:
    """Return the int8 form of a float `model`, which is written unless `folder` has it already."""
    data = model.read_bytes()
    path = folder / hashlib.sha256(data).hexdigest()[:16] / f"{model.stem}.tflite"
    if path.exists():
        return path
    summary = inspect(data, model.name).summary
    if is_quantised(summary):
        return model
    # Imported here, since `--against` also loads this file with a commit that has another path.
    from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

    random = np.random.default_rng(0)
    arrays = {}
    for spec in summary.inputs:
        loudness = np.linspace(0.6, 1, _CALIBRATION_SAMPLES)
        arrays[spec.name] = np.array([random.normal(0, x, spec.shape) for x in loudness], "f4")
    samples = io.BytesIO()
    np.savez(samples, **arrays)
    path.parent.mkdir(parents=True, exist_ok=True)
    request = QuantisationRequest(data, model.name, samples.getvalue(), "noise.npz", precisions=())
    path.write_bytes(quantise(request, path.parent).model)
    return path


def generate_with_commit(commit: str, folder: Path) -> None:
    """Run this command again with the package of `commit`, to write its C into `folder`."""
    from scripts import commits

    command = [sys.executable, *sys.argv, "--keep", folder, "--generate-only"]
    try:
        with commits.tree_of(commit) as tree:
            for folder_name in ("scripts", "tests"):  # both runs use the same builders of models
                shutil.rmtree(tree / folder_name)
            subprocess.run(command, env=os.environ | {"PYTHONPATH": str(tree)}, check=True)
    except (commits.Failed, subprocess.CalledProcessError) as error:
        raise SystemExit(f"error: {error}") from None


def has_same_code(case: Case, *folders: Path) -> bool:
    """Return whether two `folders` hold the same C, flags and arena for a case."""
    old, new = ((files, each.cflags, each.arena) for files, each in map(case.read, folders))
    return old == new


def describe(row: Row, before: Row | None, *, layers: bool, kinds: bool) -> str:
    """Return a module's line of the table, with its changes since `before`, and its profile."""
    text = str(row)
    if before:
        for name in ("cycles", "flash", "ram"):
            text += f"  {name} {getattr(row, name) / getattr(before, name) - 1:+.1%}"
        text += "".join(f"  WORSE: {name}" for name in row.list_regressions(before))
    profile = (row.layers if layers else []) + (row.sum_by_operator() if kinds else [])
    for operator, cycles, note in profile:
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
    parser.add_argument("models", nargs="*", type=Path, help="files or folders to measure instead")
    parser.add_argument("--only", help=f"some of {', '.join(WORKLOADS)}")
    parser.add_argument("--cores", default=",".join(BOARDS), help="or boards; default: %(default)s")
    parser.add_argument("--goals", default=GOALS[0], help=f"some of {', '.join(GOALS)}")
    parser.add_argument("--layers", action="store_true", help="also the cycles of each layer")
    parser.add_argument("--kinds", action="store_true", help="also the cycles of each operator")
    parser.add_argument("--int8", action="store_true", help="quantise the given float models")
    parser.add_argument("--check", action="store_true", help="compare outputs with the reference")
    parser.add_argument("--option", action="append", default=[], metavar="NAME=VALUE")
    parser.add_argument("--json", action="store_true", help="a JSON object a line")
    parser.add_argument("--table", action="store_true", help="only the manual's table of cycles")
    parser.add_argument("--against", metavar="COMMIT", help="compare with that commit")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the models and the C here")
    parser.add_argument("--generate-only", action="store_true", help=argparse.SUPPRESS)
    asked = parser.parse_args()
    asked.only = asked.only or ("" if asked.models else ",".join(WORKLOADS))
    known: Mapping[str, Sequence[str]] = {"only": [*WORKLOADS], "goals": GOALS}
    for option, names in known.items():
        chosen = getattr(asked, option).replace(",", " ").split()
        if unknown := set(chosen) - set(names):
            parser.error(f"--{option} has no {min(unknown)}: choose from {', '.join(names)}")
        setattr(asked, option, chosen)
    asked.cores = asked.cores.replace(",", " ").split()
    if not all("=" in each for each in asked.option):
        parser.error("--option takes NAME=VALUE, such as weights=ram")
    asked.option = dict(each.split("=", 1) for each in asked.option)
    details = asked.against or asked.json or asked.layers or asked.kinds or asked.check
    if asked.table and (details or len(asked.goals) > 1):
        parser.error("--table takes one goal, and no --against, --json, --layers, --kinds, --check")
    return asked


def run(asked: argparse.Namespace, folder: Path) -> int:
    """Print each row as soon as it is known; return the exit status."""
    macs = dict.fromkeys(write_models(asked.only, folder / "models"), 0)
    for path in list_models(asked.models):
        model = quantise_on_noise(path, folder / "int8") if asked.int8 else path
        macs[model] = inspect(path.read_bytes(), path.name).summary.macs
    cases = [
        Case(model, core, goal, asked.option, macs[model])
        for model, core, goal in product(macs, asked.cores, asked.goals)
    ]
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
        row = case.build_and_trace(new, check=asked.check)
        before = case.build_and_trace(old) if asked.against else None
        worse += bool(before and row.list_regressions(before)) or row.agrees is False
        record = asdict(row) | ({"before": asdict(before)} if before else {})
        text = describe(row, before, layers=asked.layers, kinds=asked.kinds)
        print(json.dumps(record) if asked.json else text, flush=True)
    if asked.against:
        print(f"of {len(cases)} modules, {same} are the same and {worse} worse", file=sys.stderr)
    return int(worse > 0)


if __name__ == "__main__":
    given = parse_arguments()
    with tempfile.TemporaryDirectory() as scratch:
        try:
            sys.exit(run(given, given.keep or Path(scratch)))
        except (Rejection, OSError) as error:
            sys.exit(f"error: {error}")
