"""The command `tinymlaas compress`."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli import completion
from tinymlaas.cli.arguments import JsonOption, ModelPath
from tinymlaas.cli.options import job_options, with_class_names
from tinymlaas.cli.output import Output
from tinymlaas.cli.stopping import Stopped
from tinymlaas.contract.requests.options import READING, Options, flag, to_arguments

if TYPE_CHECKING:
    from tinymlaas.prepare.compression.request import CompressedVariant

_DEFAULT_BOARD = "nucleo-l4r5zi"
# The options that the suggested `compile` command repeats.
_PASSED_TO_COMPILE = (
    *("clock", "flash_size", "ram_size", "classes", "classes_encoding"),
    *("max_time", "features", "stream", "state"),
)


@job_options(
    *("calibration", "data", "max_loss", "max_flash", "max_ram", "max_instructions"),
    *("objective", "shapes", "signature", "classes", "classes_encoding"),
    *(
        "meanings",
        "limits",
        "accept_loss",
        *READING,
        "leave_out_classes",
        "clock",
        "flash_size",
        "ram_size",
    ),
    *("fastest", "max_time", "features", "stream", "time_axis", "state"),
)
def compress(
    model: ModelPath,
    options: Options,
    board: Annotated[
        str | None,
        typer.Option(
            metavar="NAME",
            autocompletion=completion.boards,
            help=f"The board to estimate flash, RAM and time for; default: {_DEFAULT_BOARD}.",
        ),
    ] = None,
    output: Annotated[
        Path | None,
        typer.Option("-o", "--output", metavar="FILE", help="A file ending in .tflite or .onnx."),
    ] = None,
    student: Annotated[
        Path | None,
        typer.Option(
            metavar="MODEL",
            readable=False,
            help="A smaller model to train as a replacement (distillation).",
        ),
    ] = None,
    effort: Annotated[
        float, typer.Option(metavar="N", help="Train N times as long; 0 for no training.")
    ] = 1.0,
    plot: Annotated[
        Path | None,
        typer.Option(metavar="FILE.png", help="Draw accuracy against flash, RAM and time."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Make a model smaller: prune it, distil it, round it to few bits.

    The result is the most accurate int8 model that is estimated to meet the limits and the board's
    memory. If none of them is in the way, it is the smallest that keeps well within --max-loss.
    New networks compete for a model whose input runs along time, if --max-loss is given
    and another limit is in the way, or with --fastest.
    Ctrl-C keeps the best so far.
    """
    from tinymlaas.cli import compression_plot
    from tinymlaas.client.delivery.module_files import write_model
    from tinymlaas.client.reports.render import compression as render
    from tinymlaas.client.workflows.local import compression
    from tinymlaas.targets import catalog
    from tinymlaas.targets.overrides import Overrides

    is_default_board = board is None
    board = _DEFAULT_BOARD if board is None else board
    console = Output(as_json)
    options = options.checked(flag)
    board_match = catalog.find(board, Overrides.of(options))
    profile = board_match.profile
    # The profile was generated or overridden, and is not one of the catalogue as it stands.
    if board_match.made:
        console.notices(board_match.remarks)
    options_as_given = options
    options = with_class_names(options, console)
    target = _choose_outputs(model, output, plot, (model, student, *options_as_given.list_files()))
    request = compression.make_compression_request(
        model=model,
        board=profile,
        options=options,
        output=target,
        student=student,
        effort=effort,
        front=plot is not None,
    )
    if is_default_board:
        console.notices(
            [f"memory, sizes and times are those of {board}; for another board, use --board"]
        )
    # The search appends each new best variant, so that Ctrl-C can save the last one.
    best: list[CompressedVariant] = []
    try:
        with console.progress() as progress:
            result = compression.run(request, progress, best.append)
    except Stopped:
        if best:
            write_model(best[-1].model, target)
        console.notices(
            [render.describe_saved(best[-1].form, target) if best else "no model was ready yet"]
        )
        raise
    # The forms are the compressed variants; the first is the one to write.
    write_model(result.forms[0].model, target)
    report = compression.report(request, result, profile, target)
    if as_json:
        console.json(report)
    else:
        console.show(*render.report_tables(report))
        console.facts(render.summary_rows(report))
        if report.met:
            # Name the time axis, since `compile` might guess another one in the written file.
            stream = request.module.summary.stream if request.module else None
            axis = {"time_axis": stream.window.axis} if stream and stream.window else {}
            flags = to_arguments(
                {name: options_as_given[name] for name in _PASSED_TO_COMPILE} | axis
            )
            command_words = [
                render.suggest_compile_command(report, request.goal, board),
                *map(shlex.quote, flags),
            ]
            console.line(f"next        {' '.join(command_words)}")
    console.notices(report.notes)
    compression_plot.draw(plot, report, profile.clock_hz)
    if not report.met:
        console.reasons("rejected", report.reasons)
        raise typer.Exit(2)


def _choose_outputs(
    model: Path, output: Path | None, plot: Path | None, inputs: Sequence[object]
) -> Path:
    """Check the files that the command writes against its `inputs`; return that of the model."""
    from tinymlaas.cli.plot import check_plot_path
    from tinymlaas.client.delivery.module_files import choose_output

    check_plot_path(plot, inputs)
    return choose_output(output, Path(f"{model.stem}_compressed.tflite"), inputs)
