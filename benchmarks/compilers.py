"""Compares all installed compilers on the digits and MLPerf Tiny, in one run and one table.

    python benchmarks/compilers.py [--models digits,kws_int8] [--board NAME] [--objective NAME]

Each model is one `tinymlaas compile --compiler all`, from the usual store, so a second run only
reads. A cell is the compiler's best candidate by the rules of a race: modelled cycles, and bytes of
flash and RAM from the linker. The race's winner is bold. Notes below the table explain the gaps.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.models import mlperf
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import ALL, NATIVE
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import (
    NEAR,
    CandidateReport,
    CandidateStatus,
    CompileResult,
    candidate_name,
)
from tinymlaas.scheduler.rules.race_rules import rank

DIGITS = Path(__file__).parents[1] / "examples" / "digits"
MODELS = ("digits", "digits_int8", "kws_int8", "ic_int8", "vww_int8", "ad_int8", "ad_fp32")
_REASON = 160  # characters


def racer(report: CandidateReport) -> str:
    """Return the name of a candidate's row: its compiler and kernels."""
    return candidate_name(report.compiler, report.kernels, {})


def best_of(result: CompileResult, name: str, objective: Objective) -> CandidateReport | None:
    """Return the best candidate of the racer `name`, or one that says why it has no module."""
    own = [report for report in result.candidates if racer(report) == name]
    chosen = rank(own, objective).chosen
    return own[chosen or 0] if own else None


def cell(report: CandidateReport | None) -> str:
    """Return the figures of a verified candidate, else its status."""
    if report is None or report.status is not CandidateStatus.VERIFIED:
        return "–" if report is None else report.label
    speed = f"{report.cycles / 1e6:.3g}" if report.cycles else "?"
    near = f" ({NEAR})" if report.verdict == NEAR else ""
    return f"{speed} / {report.flash_bytes:,} / {report.ram_bytes:,}{near}"


def table(results: Mapping[str, CompileResult], objective: Objective) -> Iterator[str]:
    """Yield the lines of a Markdown table with a row for each racer, then the notes."""
    names = {racer(report) for result in results.values() for report in result.candidates}
    yield f"| compiler | {' | '.join(results)} |"
    yield "| --- |" + " ---: |" * len(results)
    gaps: dict[tuple[str, str], list[str]] = {}
    for name in sorted(names, key=lambda each: (not each.startswith(NATIVE), each)):
        cells = []
        for model, result in results.items():
            report = best_of(result, name, objective)
            won = result.chosen is not None and racer(result.candidates[result.chosen]) == name
            cells.append(
                f"**{cell(result.candidates[result.chosen or 0])}**" if won else cell(report)
            )
            if report is not None and report.status is not CandidateStatus.VERIFIED:
                gaps.setdefault((name, "; ".join(report.reasons)[:_REASON]), []).append(model)
        yield f"| `{name}` | {' | '.join(cells)} |"
    yield ""
    for (name, reason), models in gaps.items():
        yield f"- `{name}` on {', '.join(models)}: {reason}"
    notes = (note for result in results.values() for note in result.notes)
    yield from (f"- {note}" for note in dict.fromkeys(notes) if Code.DID_NOT_RACE.matches(note))


def main() -> int:
    """Print the table; return 1 if a candidate failed."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--models", default=",".join(MODELS), help="default: %(default)s")
    parser.add_argument("--board", default="nucleo-l4r5zi", help="default: %(default)s")
    parser.add_argument(
        "--objective", choices=[each.value for each in Objective], default="latency"
    )
    mlperf.add_option(parser)
    arguments = parser.parse_args()
    paths = (*DIGITS.glob("*.onnx"), *DIGITS.glob("*.tflite"), *arguments.mlperf.glob("*.tflite"))
    files = {path.stem: path for path in paths}
    models = arguments.models.split(",")
    if unknown := [name for name in models if name not in files]:
        known = f"there is no model {unknown[0]}: choose from {', '.join(sorted(files))}"
        sys.exit(known if arguments.mlperf.is_dir() else mlperf.MISSING)
    objective = Objective(arguments.objective)
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        for name in models:
            print(f"compiling {name}", file=sys.stderr, flush=True)
            asked = Options(compiler=ALL, objective=objective)
            try:
                results[name] = compile_here(
                    files[name], arguments.board, Path(folder), asked
                ).result
            except TinymlaasError as error:
                sys.exit(str(error))
    print(f"Million cycles / bytes of flash / bytes of RAM on {arguments.board}:\n")
    print("\n".join(table(results, objective)))
    reports = (report for result in results.values() for report in result.candidates)
    return int(any(report.status is CandidateStatus.FAILED for report in reports))


if __name__ == "__main__":
    sys.exit(main())
