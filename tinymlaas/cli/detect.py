"""The command `tinymlaas detect`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.arguments import JsonOption, KeyOption, ModulePath
from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.contract.requests.options import READING, Options, flag

_EVENTS = "What counts as an event"
_SETTINGS = "The detector; default: as in the header, or chosen"


@job_options(*READING, "index")
def detect(
    module: ModulePath,
    recordings: Annotated[
        list[Path],
        typer.Argument(
            metavar="RECORDING...",
            readable=False,
            help="Sound files or logs, or folders of clips that are named after their class.",
        ),
    ],
    options: Options,
    limit: Annotated[
        list[str] | None,
        typer.Option(
            metavar="METRIC=MOST",
            help="Tune the detector to a limit: false-accepts=0.5/h, misses=5% or delay=1s. "
            "Repeatable.",
        ),
    ] = None,
    output: Annotated[
        Path | None,
        typer.Option(
            "-o",
            "--output",
            metavar="FILE.zip",
            readable=False,
            help="Write the module with the settings in its header.",
        ),
    ] = None,
    model: Annotated[
        Path | None,
        typer.Option(readable=False, help="With -o: the module's model, if your store lacks it."),
    ] = None,
    calibration: Annotated[
        Path | None,
        typer.Option(readable=False, help="With --model: the samples that quantised it."),
    ] = None,
    plot: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE.png", readable=False, help="Plot the results against the threshold."
        ),
    ] = None,
    events: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            readable=False,
            rich_help_panel=_EVENTS,
            help="An Audacity label track or a CSV file; default: the one beside each recording.",
        ),
    ] = None,
    positive: Annotated[
        list[str] | None,
        typer.Option(
            metavar="LABEL[=CLASS]",
            rich_help_panel=_EVENTS,
            help="A label or folder that is an event; repeatable.",
        ),
    ] = None,
    tolerance: Annotated[
        str | None,
        typer.Option(
            metavar="1s",
            rich_help_panel=_EVENTS,
            help="How long after an event's end a detection still counts.",
        ),
    ] = None,
    threshold: Annotated[
        float | None,
        typer.Option(
            metavar="SCORE",
            rich_help_panel=_SETTINGS,
            help="The score at which an event is detected.",
        ),
    ] = None,
    smooth: Annotated[
        int | None,
        typer.Option(
            metavar="HOPS",
            rich_help_panel=_SETTINGS,
            help="Average the scores over this many hops.",
        ),
    ] = None,
    pause: Annotated[
        int | None,
        typer.Option(
            metavar="HOPS", rich_help_panel=_SETTINGS, help="Hops to wait after a detection."
        ),
    ] = None,
    ignore: Annotated[
        list[str] | None,
        typer.Option(
            metavar="CLASS", rich_help_panel=_SETTINGS, help="Never report this class; repeatable."
        ),
    ] = None,
    simulate: Annotated[
        bool, typer.Option("--simulate", help="Run the library in its simulator, which is slow.")
    ] = False,
    key: KeyOption = None,
    as_json: JsonOption = False,
) -> None:
    """Measure a detector's misses and false accepts, and tune it.

    The exit status is 1 if a limit is not met.
    """
    from tinymlaas.cli import detection_plot
    from tinymlaas.cli.plot import check_plot_path
    from tinymlaas.client.reports.render import detection as render
    from tinymlaas.client.workflows.detector_evaluation import evaluate_detector
    from tinymlaas.contract.python_interface import with_cli_flags

    out = Output(as_json)
    check_plot_path(plot)
    with out.progress() as progress:
        report = with_cli_flags(evaluate_detector)(
            module,
            recordings,
            events=events,
            limits=limit,
            threshold=threshold,
            smooth=smooth,
            pause=pause,
            ignore=ignore or None,
            positive=positive or (),
            tolerance=tolerance,
            simulate=simulate,
            columns=options.checked(flag).columns,
            label_column=options.label_column,
            group_column=options.group_column,
            file_pattern=options.file_pattern,
            average_channels=options.average_channels,
            index=options.index,
            output=output,
            model=model,
            calibration=calibration,
            key=key,
            progress=progress,
        )
    out.notices(report.remarks)
    if as_json:
        out.json(report)
    else:
        out.facts(render.summary_rows(report))
        out.show(*render.report_tables(report))
        for line in render.list_detection_errors(report):
            out.line(line)
    out.notices(report.doubts)
    out.reasons("not met", report.broken)
    if output is not None and report.written is None:
        out.notices([f"the tuned module {output} was not written"])
    detection_plot.draw(plot, report, module.name)
    if report.broken:
        raise typer.Exit(1)
