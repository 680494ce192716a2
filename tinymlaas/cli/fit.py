"""The command ``fit``: which boards can run a model, the smallest first."""

from __future__ import annotations

import shlex
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli import preload
from tinymlaas.cli.arguments import (
    JsonOption,
    ModelPath,
)
from tinymlaas.cli.errors import silence_logs
from tinymlaas.cli.options import job_options, parse_boards
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import TinymlaasError, UsageError
from tinymlaas.contract.requests.options import Options, flag

if TYPE_CHECKING:
    from tinymlaas.contract.device import DeviceProfile
    from tinymlaas.contract.progress import Progress
    from tinymlaas.contract.results.fit import BoardFit
    from tinymlaas.tools.model_tools.this_machine import LocalMachine


@job_options("compiler", "shapes", "options", "signature", "clock", "max_time")
def fit(
    model: ModelPath,
    options: Options,
    verify: Annotated[
        int,
        typer.Option(
            min=0, metavar="N", help="Compile for and run on the N smallest that can be linked."
        ),
    ] = 0,
    compare: Annotated[
        bool, typer.Option("--compare", help="Time, memory and energy on a board of each class.")
    ] = False,
    board: Annotated[
        str | None, typer.Option(metavar="A,B,C", help="Compare these boards instead.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """List the boards that can run a model, the smallest first.

    Sizes are estimated. The board with the least memory is usually the cheapest.
    --clock leaves out the boards that cannot run so fast, and times the others at that clock.
    --max-time leaves out those that take longer; it compiles once for each kind of core.
    """
    if model.is_file():
        preload.preload_estimator()
    from tinymlaas.contract.results.fit import FitReport, Verdict
    from tinymlaas.contract.tensors import DType
    from tinymlaas.reports.render.fit import board_fits
    from tinymlaas.scheduler.rules.fitting import sort_board_fits
    from tinymlaas.targets import catalog
    from tinymlaas.tools.model_tools.this_machine import LocalMachine

    output = Output(as_json)
    silence_logs()
    typed, options = options, options.checked(flag)
    if compare or board is not None:
        if verify:
            raise UsageError("leave --verify out: a comparison compiles for all of its boards")
        _compare_boards(model, options, board, output)
        return
    with output.progress() as progress:
        machine = LocalMachine(progress)
        progress.stage("estimates", "asking the compilers for each core")
        boards = sort_board_fits(estimate_board_fits(machine, model, options))
        progress.end("estimates", f"of {len(boards)} boards")
        if options.max_time is not None:
            from tinymlaas.cli.fit_times import add_times  # loads the whole client

            profiles = _profiles_with_clock(boards, options["clock"])
            boards = sort_board_fits(add_times(model, options, boards, profiles, progress))
        boards = sort_board_fits(verify_best_boards(model, options, boards, verify, progress))
        inspection = machine.inspect(model, options)
    output.notices(inspection.notes)
    quantisable = inspection.summary.dtype is DType.FLOAT32 and not any(
        use.dtype in (DType.INT8, DType.UINT8) for use in inspection.summary.operators
    )
    quantisable &= not inspection.summary.stays_float
    report = FitReport(model=model.name, boards=tuple(boards))
    if as_json:
        output.json(report)
    else:
        output.show(*board_fits(report, quantisable=quantisable))
        output.notices(catalog.load_user_boards().remarks)
        if boards and boards[0].verdict is Verdict.FITS:
            command = ["tinymlaas", "compile", str(model), "--board", boards[0].board]
            command += [] if typed.compiler == "auto" else ["--compiler", typed.compiler]
            command += [] if typed.signature is None else ["--signature", typed.signature]
            for name in ("clock", "max_time"):
                command += [] if typed[name] is None else [flag(name), typed[name]]
            for name, given in (("--shape", typed.shapes), ("--option", typed.options)):
                command += [part for each in given or () for part in (name, each)]
            output.line(f"next        {shlex.join(command)}")


def _compare_boards(model: Path, options: Options, boards: str | None, output: Output) -> None:
    from tinymlaas.cli.comparison import CLASSES, compile_for_boards
    from tinymlaas.contract.results.fit import FitReport
    from tinymlaas.reports.render.comparison import render_board_comparison
    from tinymlaas.scheduler.rules.fitting import fit_from_result
    from tinymlaas.tools.model_tools.this_machine import LocalMachine

    LocalMachine().inspect(model, options)  # a bad model is refused once, not for each board
    names = CLASSES if boards is None else parse_boards(boards)
    with tempfile.TemporaryDirectory() as folder:
        rows = compile_for_boards(model, names, Path(folder), options, output)
    if output.as_json:
        fits = tuple(fit_from_result(row.board, row.result) for row in rows)
        output.json(FitReport(model=model.name, boards=fits))
    else:
        output.show(*render_board_comparison({row.board.name: row.result for row in rows}))


def estimate_board_fits(machine: LocalMachine, model: Path, options: Options) -> list[BoardFit]:
    """Estimate whether the model fits each known board. Compilers are asked once for each core."""
    from tinymlaas.scheduler.rules.fitting import apply_clock_requirement, core_group_key
    from tinymlaas.scheduler.rules.fitting import fit as judged
    from tinymlaas.targets import catalog

    by_core: dict[str, list[DeviceProfile]] = {}
    for profile in catalog.all_boards():
        if not profile.memory or profile.accelerator or profile.capability_class().custom_core:
            continue  # nothing is estimated for these
        by_core.setdefault(core_group_key(profile), []).append(profile)
    groups = [*by_core.values()]
    return [
        apply_clock_requirement(judged(profile, found), profile, options["clock"])
        for group, found in zip(groups, machine.estimate_sizes(model, options, groups), strict=True)
        for profile in group
    ]


def verify_best_boards(
    model: Path, options: Options, boards: list[BoardFit], count: int, progress: Progress
) -> list[BoardFit]:
    """Replace the estimates of the first `count` promising boards by a real compile and run.

    Boards for which this machine has no toolchain are skipped and not counted.
    """
    from tinymlaas.cli.errors import explain
    from tinymlaas.contract.progress import PrefixedProgress
    from tinymlaas.contract.results.fit import Verdict
    from tinymlaas.contract.results.report import CompileResult
    from tinymlaas.scheduler.rules.fitting import update_fit_from_result
    from tinymlaas.toolchain.cross_compilers import why_cannot_link

    done = []
    for board in boards:
        if count == 0 or board.verdict is Verdict.NO:
            done.append(board)
            continue
        unlinkable = why_cannot_link(board.core)
        if unlinkable:
            reasons = (*board.reasons, unlinkable)
            done.append(board.model_copy(update={"reasons": reasons}))
            continue
        from tinymlaas.client.compilation import compile_here  # slow, and seldom needed

        count -= 1
        with tempfile.TemporaryDirectory() as folder:
            try:
                board_progress = PrefixedProgress(progress, board.board)
                result = compile_here(
                    model, board.board, Path(folder), options, board_progress
                ).result
            except TinymlaasError as error:  # keep the results of the other boards
                failure = explain(error).report
                result = CompileResult(status=failure.status, reasons=failure.reasons)
        done.append(update_fit_from_result(board, result))
    return done


def _profiles_with_clock(boards: list[BoardFit], clock: int | None) -> dict[str, DeviceProfile]:
    """Return each board's profile by name, with its clock set to `clock` Hz if that is given."""
    from tinymlaas.targets import catalog
    from tinymlaas.targets.overrides import Overrides

    return {board.board: catalog.get(board.board, Overrides(clock)) for board in boards}
