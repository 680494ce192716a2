"""Measures our kernels beside Arm's: on networks drawn from a seed, and on MLPerf Tiny's.

    python benchmarks/kernels.py [--seed 1] [--networks unet,my.tflite] [--cores m4,m55] [--trained]
    python benchmarks/kernels.py --models kws_int8,ad_fp32 [--cores m4,m0+] [--compilers native]
    python benchmarks/kernels.py --floats [signal,separable] [--seed 1] [--cores rv32,m0+]

Arm's kernels need TINYMLAAS_CMSIS_NN_ROOT. The exit status is 1 if a limit or a goal was missed.

The first form builds a network of each family in `networks.py`, and prints modelled cycles, and
ours over Arm's (`beside_arm.py`). Another seed gives other sizes, and --trained gives them dead,
quiet and loud channels.

--models, --compilers or --mlperf choose the second form, for MLPerf Tiny's models.
Every row is a candidate of `tinymlaas compile`, from the same service and store, so a second run
only reads. Instructions are exact counts of the simulator; cycles are modelled. Code and
weights come from the linker for the board, the stack from the run. `exact` shows whether the
outputs equal the reference's bit for bit on the golden inputs (for int8 the reference is TFLM),
else the largest relative error. `of direct` is the ratio to the instructions of direct CMSIS-NN
calls (`direct_cmsis.py`), for which the portable kernels have goals. Notes below the table explain
missing counts. `unpruned` computes vww's dead channels.

A second table sets our fewest cycles beside those of Arm's kernels (if TINYMLAAS_CMSIS_NN_ROOT
names them) and the best published ones (`published.py`). In both tables cycles are for the shipped
profile, except that `m0+` has the flash of a NUCLEO-G0B1RE and `m4/1` one bank of flash.

--floats chooses the third form, for the float networks of `floats.py`.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import beside_arm
import floats
import published
from direct_cmsis import DIRECT, SIZES, SOURCE

from tests.support.models import mlperf
from tests.support.models.tflite import networks
from tinymlaas.client.inference.profiles import profile_of
from tinymlaas.client.reports import report_text
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.client.workflows.local import this_machine
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.module.archive import read_archive
from tinymlaas.targets import catalog

MODELS = ("ad_int8", "kws_int8", "ic_int8", "vww_int8")
# A board with room for every model, for each core that can be simulated.
BOARDS = {
    "m0+": "rpi-pico",
    "m3": "mps2-an385",
    "m4": "nucleo-l4r5zi",
    "m4/1": "nucleo-l4r5zi",  # with one bank of flash: see `published`
    "m7": "nucleo-h7a3zi-q",
    "m33": "nucleo-u575zi-q",
    "m55": "mps3-an547",
    "rv32": "esp32-c3-devkitm-1",
}
# Bytes for the alignment of sections and for the module's tables, which kernels do not cause.
_PADDING = 64
_VARIANTS = {
    "": {},
    "flash": {"objective": "flash"},
    "winograd": {"convolution": "winograd"},
    "fma=on": {"fma": "on"},
    "unpruned": {"dead-channels": "off"},
}
_HEAD = (
    "model",
    "core",
    "compiler",
    "Mcycles",
    "Minstr",
    "code",
    "weights",
    "arena",
    "stack",
    "exact",
)
_LINE = "{:<9} {:<5} {:<27} {:>8} {:>8} {:>8} {:>9} {:>8} {:>7} {:>10} {:>10}  {}"


@dataclass(frozen=True)
class Row:
    """One candidate. Bytes and `instructions` are None if they cannot be measured here.

    `of_direct` is the ratio to direct CMSIS-NN calls, None if there is no such figure. `missed`
    names the missed goals.
    """

    model: str
    core: str
    board: str
    compiler: str
    kernels: str
    status: str
    instructions: int | None = None
    code_bytes: int | None = None
    weight_bytes: int | None = None
    arena_bytes: int | None = None
    stack_bytes: int | None = None
    bit_exact: bool | None = None
    max_rel_error: float | None = None
    of_direct: float | None = None
    missed: tuple[str, ...] = ()
    reasons: tuple[str, ...] = ()
    cycles: int | None = None
    variant: str = ""


def measure(file: Path, core: str, compiler: str, folder: Path) -> list[Row]:
    """Return a row for each kernel library and variant of `compiler`."""
    variants = [""]
    if file.stem == "vww_int8" and compiler in ("native", "cmsis-nn"):
        variants.append("unpruned")
    if compiler == "native" and file.stem.endswith("fp32"):
        if core in ("m4", "m33"):
            variants.append("fma=on")
    elif compiler == "native":
        if core == "m4":
            variants.append("flash")
        if file.stem == "ic_int8" and core in ("m4", "m4/1", "m7", "m33"):
            variants.append("winograd")
    return [r for v in variants for r in _compiled(file, core, compiler, folder, v)]


def _one_variant(compiler: str, variant: str) -> dict[str, str]:
    """Return options that pick one variant: a compiler that is only named races all of them."""
    has_variants = compiler.partition("/")[0] in ("native", "cmsis-nn")
    return ({"objective": "latency"} if has_variants else {}) | _VARIANTS[variant]


def _compiled(file: Path, core: str, compiler: str, folder: Path, variant: str = "") -> list[Row]:
    model = file.stem
    flags = Options(compiler=compiler, options=_one_variant(compiler, variant))
    try:
        result = compile_here(file, BOARDS[core], folder, flags).result
    except TinymlaasError as error:
        status = CandidateStatus.REJECTED
        reason = str(error)
        return [Row(model, core, BOARDS[core], compiler, "-", status, reasons=(reason,))]
    rows = [replace(row_of(model, core, report), variant=variant) for report in result.candidates]
    if result.module and result.chosen is not None:
        rows[result.chosen] = replace(rows[result.chosen], cycles=_cycles(result.module, core))
    return [judged(row) for row in rows]


def _cycles(module: str, core: str) -> int | None:
    board = catalog.get(BOARDS[core])
    best = published.BEST.get(core)
    if best and best.timing:
        board = board.model_copy(update={"timing": best.timing})
    profile = profile_of(read_archive(Path(module).read_bytes()), board)
    return profile.cycles if profile else None


def row_of(model: str, core: str, report: CandidateReport) -> Row:
    """Return the figures of one candidate."""
    weights = sum(use.bytes for use in report.sections if use.section == ".weights")
    flash = report.flash_bytes
    ran = report.instructions is not None
    direct = DIRECT.get(model, {}).get(core)
    return Row(
        model,
        core,
        BOARDS[core],
        report.compiler,
        report.kernels,
        report.status,
        instructions=report.instructions,
        code_bytes=flash - weights if ran and flash is not None else None,
        weight_bytes=weights if ran else None,
        arena_bytes=report.arena_bytes,
        stack_bytes=report.stack_bytes,
        bit_exact=report.bit_exact,
        max_rel_error=report.max_rel_error,
        of_direct=report.instructions / 1e6 / direct.minstr
        if report.instructions is not None and direct
        else None,
        reasons=report.reasons,
    )


def judged(row: Row) -> Row:
    """Return `row` with the goals that it misses. Only portable int8 kernels have goals."""
    if (row.compiler, row.kernels) != ("native", "portable") or row.model not in SIZES:
        return row
    return replace(row, missed=tuple(_missed(row)))


def _missed(row: Row) -> Iterator[str]:
    if row.status != CandidateStatus.VERIFIED or not row.bit_exact:
        yield "bit-exact"
        return
    size = SIZES[row.model]
    direct = DIRECT[row.model].get(row.core)
    if row.variant == "unpruned":  # the goals are for the model without its dead channels
        return
    if direct and row.of_direct is not None and row.of_direct > direct.goal:
        yield f"instructions {row.of_direct:.2f} > {direct.goal:.2f} of direct calls"
    if row.variant != "flash":  # the others spend memory on speed
        return
    bounds = (
        ("code", row.code_bytes, size.code),
        ("weights", row.weight_bytes, size.data + _PADDING),
        ("arena", row.arena_bytes, size.arena + _PADDING),
    )
    for name, got, most in bounds:
        if got is not None and got > most:
            yield f"{name} {got:,} > {most:,} B"


def text(row: Row) -> str:
    """Return `row` as a line of the table."""
    ran = row.instructions
    error = row.max_rel_error
    return _LINE.format(
        row.model,
        row.core,
        f"{row.compiler}/{row.kernels} {row.variant}",
        _millions(row.cycles),
        _millions(ran),
        report_text.number(row.code_bytes),
        report_text.number(row.weight_bytes),
        report_text.number(row.arena_bytes),
        report_text.number(row.stack_bytes),
        "–" if error is None else report_text.format_error(error, row.bit_exact),
        "–" if row.of_direct is None else f"{row.of_direct:.2f}",
        f"MISSED: {'; '.join(row.missed)}" if row.missed else row.status,
    )


def _millions(count: int | None) -> str:
    return "–" if count is None else f"{count / 1e6:.3f}"


def side_by_side(rows: Sequence[Row]) -> Iterator[str]:
    """Yield the table of million cycles: ours and Arm's modelled, the published ones measured."""
    line = "{:<5} {:<9} {:>9} {:>9} {:>9}  {}"
    yield line.format("core", "model", "ours", "Arm's", "published", "(million cycles)")
    for core, best in published.BEST.items():
        for model, theirs in zip(published.MODELS, best.mcycles, strict=True):
            own = [row for row in rows if (row.core, row.model) == (core, model)]
            ours, arms = (
                min((r.cycles for r in own if r.cycles and r.kernels == kernels), default=None)
                for kernels in ("portable", "arm")
            )
            if ours is not None:
                ratio = ours / 1e6 / theirs
                verdict = f"{ratio:.2f} of it: {'ahead' if ratio < 1 else 'BEHIND'}"
                yield line.format(core, model, _millions(ours), _millions(arms), theirs, verdict)
        if any(row.core == core for row in rows):
            yield f"      modelled for, and published on, a {best.board} ({best.engines})"
            for chip in published.ACCELERATED.get(core, ()):
                mcycles = ", ".join(map(str, chip.mcycles))
                yield f"      with an accelerator, on a {chip.board} ({chip.engines}): {mcycles}"


def notes(rows: Sequence[Row]) -> list[str]:
    """Return the reasons for missing counts, each with the number of rows that it explains."""
    reasons = Counter(
        (f"{row.compiler}/{row.kernels}", str(row.status), "; ".join(row.reasons))
        for row in rows
        if row.reasons
    )
    return [
        f"{who} ({status}, {number} of the rows): {reason}"
        for (who, status, reason), number in reasons.items()
    ]


def _show(rows: Iterable[Row]) -> None:
    for row in rows:
        print(text(row), flush=True)


def _chosen(text_list: str, known: Sequence[str], what: str) -> list[str]:
    """Return the names in a comma-separated list; leave with a reason if one is unknown."""
    names = text_list.split(",")
    for name in names:
        if name not in known:
            sys.exit(f"there is no {what} {name}: choose from {', '.join(known)}")
    return names


def _arguments(compilers: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seed", type=int, default=1, help="default: %(default)s")
    families = ",".join(networks.FAMILIES)
    parser.add_argument("--networks", default=families, help="or files; default: %(default)s")
    parser.add_argument("--trained", action="store_true", help="weights as training leaves them")
    parser.add_argument("--cores", help=f"of {','.join(BOARDS)}")
    parser.add_argument("--models", help=f"default: {','.join(MODELS)}")
    parser.add_argument("--compilers", help=f"default: {','.join(compilers)}")
    every = ",".join(floats.NETWORKS)
    parser.add_argument("--floats", nargs="?", const=every, help=f"alone: {every}")
    mlperf.add_option(parser)
    parser.set_defaults(mlperf=None)
    parser.add_argument("--json", action="store_true", help="one JSON list instead of the table")
    return parser.parse_args()


def main() -> int:
    """Print the table, a line as soon as it is known; return the exit status."""
    offered = [entry.description.name for entry in this_machine.list_compilers().compilers]
    arguments = _arguments(offered)
    if arguments.floats:
        return _of_floats(arguments)
    if arguments.models or arguments.compilers or arguments.mlperf:
        return _of_mlperf(arguments, offered)
    return _of_seed(arguments)


def _of_seed(arguments: argparse.Namespace) -> int:
    shipped = [core for core in BOARDS if core != "m4/1"]
    cores = _chosen(arguments.cores or ",".join(beside_arm.CORES), shipped, "core")
    files = [name for name in arguments.networks.split(",") if Path(name).is_file()]
    names = _chosen(arguments.networks, [*networks.FAMILIES, *files], "network")
    pairs: list[beside_arm.Pair] = []
    if not arguments.json:
        print(f"seed {arguments.seed}\n{beside_arm.HEAD}")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        boards = {core: BOARDS[core] for core in cores}
        for each in names:
            file = Path(each)
            if each not in files:
                file = networks.write(each, arguments.seed, folder, trained=arguments.trained)
            for pair in beside_arm.measure(file, boards, folder):
                pairs.append(pair)
                if not arguments.json:
                    print(beside_arm.text(pair), flush=True)
    if arguments.json:
        rows = [asdict(pair) | {"ratio": pair.ratio, "missed": pair.missed} for pair in pairs]
        print(json.dumps(rows, indent=1))
    else:
        print("\n".join(beside_arm.summary(pairs)))
    return int(any(pair.missed for pair in pairs))


def _of_floats(arguments: argparse.Namespace) -> int:
    shipped = [core for core in BOARDS if core != "m4/1"]
    cores = _chosen(arguments.cores or ",".join(floats.CORES), shipped, "core")
    names = _chosen(arguments.floats, list(floats.NETWORKS), "float network")
    rows: list[floats.Row] = []
    if not arguments.json:
        print(f"seed {arguments.seed}\n{floats.HEAD}")
    with tempfile.TemporaryDirectory() as folder:
        boards = {core: BOARDS[core] for core in cores}
        for name in names:
            for row in floats.measure(name, arguments.seed, boards, Path(folder)):
                rows.append(row)
                if not arguments.json:
                    print(floats.text(row), flush=True)
    if arguments.json:
        print(json.dumps([asdict(row) | {"missed": row.missed} for row in rows], indent=1))
    return int(any(row.missed for row in rows))


def _of_mlperf(arguments: argparse.Namespace, offered: Sequence[str]) -> int:
    source = arguments.mlperf or mlperf.FOLDER
    if not source.is_dir():
        sys.exit(mlperf.MISSING)
    files = {path.stem: path for path in source.glob("*.tflite")}
    models = _chosen(arguments.models or ",".join(MODELS), sorted(files), "model")
    cores = _chosen(arguments.cores or ",".join(BOARDS), list(BOARDS), "core")
    compilers = _chosen(arguments.compilers or ",".join(offered), offered, "compiler")
    rows: list[Row] = []
    if not arguments.json:
        print(_LINE.format(*_HEAD, "of direct", "").rstrip())
    with tempfile.TemporaryDirectory() as folder:
        for model in models:
            for core in cores:
                for compiler in compilers:
                    found = measure(files[model], core, compiler, Path(folder))
                    rows += found
                    if not arguments.json:
                        _show(row for row in found if row.status != CandidateStatus.REJECTED)
    if arguments.json:
        print(json.dumps([asdict(row) for row in rows], indent=1))
    else:
        print(f"of direct: instructions beside {SOURCE}; bytes are of the linked board image")
        print("\n".join((*notes(rows), "", *side_by_side(rows))))
    return int(any(row.missed for row in rows))


if __name__ == "__main__":
    sys.exit(main())
