"""The command ``fit``: which boards can run a model, the smallest first."""

from __future__ import annotations

import shlex
import tempfile
from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli import preload
from tinymlaas.cli.arguments import (
    JsonOption,
    ModelPath,
)
from tinymlaas.cli.errors import silence_logs
from tinymlaas.cli.options import job_options, parse_boards
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import FITTING, Options, flag
from tinymlaas.system.addresses import find_address


@job_options(*FITTING)
def fit(
    model: ModelPath,
    options: Options,
    verify: Annotated[
        int,
        typer.Option(
            min=0,
            metavar="N",
            help="Compile and run the model for the N smallest boards that it can be linked for.",
        ),
    ] = 0,
    int8: Annotated[
        bool, typer.Option("--int8", help="Answer for a float model as int8; needs no samples.")
    ] = False,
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
    With --board, the exit status is 2 if the model fits none of those boards.
    """
    if model.is_file():
        preload.preload_estimator()
    from tinymlaas.client.reports.render.fit import board_fits
    from tinymlaas.client.workflows.fit.estimates import find_board_fits, to_int8
    from tinymlaas.client.workflows.local.this_machine import LocalMachine
    from tinymlaas.contract.results.fit import Verdict
    from tinymlaas.targets import catalog

    output = Output(as_json)
    silence_logs()
    raw_options = options
    options = options.checked(flag)
    if compare or board is not None:
        if verify:
            raise UsageError("leave --verify out: a comparison compiles for all of its boards")
        if int8:
            raise UsageError("leave --int8 out: compare the model that 'tinymlaas quantize' writes")
        _compare_boards(model, options, board, output)
        return
    with output.progress() as progress:
        machine = LocalMachine(progress)
        form, form_options = to_int8(machine, model, options) if int8 else (model, options)
        report = find_board_fits(machine, form, form_options, verify, progress)
        inspection = machine.inspect(model, options)
    output.notices(inspection.notes)
    quantisable = inspection.summary.is_float and not inspection.summary.stays_float and not int8
    boards = report.boards
    if as_json:
        output.json(report)
    else:
        output.show(*board_fits(report, quantisable=quantisable))
        output.notices(catalog.load_user_boards().remarks)
        if boards and boards[0].verdict is Verdict.FITS:
            # Suggest the command that compiles for the smallest board, with the options as typed.
            given_model = find_address(model) or str(model)
            command = ["tinymlaas", "compile", given_model, "--board", boards[0].board]
            command += (
                [] if raw_options.compiler == "auto" else ["--compiler", raw_options.compiler]
            )
            command += (
                [] if raw_options.signature is None else ["--signature", raw_options.signature]
            )
            for name in ("clock", "max_time", "features"):
                command += [] if raw_options[name] is None else [flag(name), str(raw_options[name])]
            command += [] if form is model else ["--int8", "--calibration", "SAMPLES.npz"]
            for name, arguments in (
                ("--shape", raw_options.shapes),
                ("--option", raw_options.options),
            ):
                command += [part for argument in arguments or () for part in (name, argument)]
            output.line(f"next        {shlex.join(command)}")


def _compare_boards(model: Path, options: Options, boards: str | None, output: Output) -> None:
    """Compile for the listed `boards`, or one of each class, and print a comparison."""
    from tinymlaas.cli.board_comparison import CLASSES, compile_for_boards, list_next_steps
    from tinymlaas.client.reports.render.board_table import render_board_comparison
    from tinymlaas.client.workflows.local.this_machine import LocalMachine
    from tinymlaas.contract.results.fit import FitReport
    from tinymlaas.contract.results.report import ResultStatus
    from tinymlaas.scheduler.rules.fitting import fit_from_result

    LocalMachine().inspect(model, options)  # a bad model is refused once, not for each board
    names = CLASSES if boards is None else parse_boards(boards)
    with tempfile.TemporaryDirectory() as folder:
        rows = compile_for_boards(model, names, Path(folder), options, output)
    if output.as_json:
        fits = tuple(fit_from_result(row.board, row.result, options["max_time"]) for row in rows)
        output.json(FitReport(model=model.name, boards=fits))
    else:
        output.show(*render_board_comparison({row.board.name: row.result for row in rows}))
        output.notices([] if boards is None else list_next_steps(rows, model, options))
    statuses = {row.result.status for row in rows}
    if boards is not None and statuses <= {ResultStatus.REJECTED, ResultStatus.FAILED}:
        raise typer.Exit(1 if ResultStatus.FAILED in statuses else 2)
