"""The commands `tinymlaas features check` and `write`, for audio and sensor features."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.contract.requests.options import READING, Options

if TYPE_CHECKING:
    from tinymlaas.contract.front_ends.feature_reports import FeatureChange, FeatureCheck

app = typer.Typer(
    help="Check features against your own, or write them for training.",
    no_args_is_help=True,
    add_completion=False,
)

_Features = Annotated[
    Path, typer.Argument(metavar="FEATURES.toml", readable=False, help="The file of --features.")
]
_Columns = Annotated[
    str | None,
    typer.Option(metavar="X,Y,Z", help="The columns of a log; default: by their headings."),
]


@app.callback()
def features() -> None:
    """Check features against your own, or write them for training."""


@app.command("check")
def check(
    features_file: _Features,
    clip: Annotated[
        Path, typer.Argument(metavar="CLIP", readable=False, help="A sound file or sensor log.")
    ],
    expected: Annotated[
        Path,
        typer.Argument(
            metavar="YOURS.npy",
            readable=False,
            help="The features that your training code computed from the clip.",
        ),
    ],
    columns: _Columns = None,
    as_json: JsonOption = False,
) -> None:
    """Compare a module's features of one clip with those of your training code.

    If they differ, it looks for the settings that make them match, and the exit status is 2.
    """
    from tinymlaas.client.inference.features.feature_check import check_features
    from tinymlaas.contract.python_interface import with_cli_flags

    console = Output(as_json)
    report = with_cli_flags(check_features)(features_file, clip, expected, columns=columns)
    if as_json:
        console.json(report)
    else:
        console.facts(_check_report_rows(report, features_file.name))
        for change in report.changes:
            console.line(_as_toml(change))
    console.notices(report.notes)
    if not report.matches:
        raise typer.Exit(2)


@app.command("write")
@job_options(*READING, "index")
def write(
    features_file: _Features,
    folder: Annotated[
        Path,
        typer.Argument(
            metavar="FOLDER", readable=False, help="Sound files or logs, labelled as for --data."
        ),
    ],
    options: Options,
    output: Annotated[
        Path | None,
        typer.Option("-o", "--output", metavar="OUT.npz", help="Default: the folder's name."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Write the features of a folder of recordings to an .npz file, for training."""
    from tinymlaas.client.delivery.module_files import choose_output
    from tinymlaas.client.inference.features.training_files import write_features
    from tinymlaas.contract.python_interface import with_cli_flags

    console = Output(as_json)
    target = choose_output(output, Path(f"{folder.resolve().name}.npz"), [features_file])
    with console.progress() as progress:
        report = with_cli_flags(write_features)(
            features_file,
            folder,
            target,
            **{name: options[name] for name in READING},
            index=options.index,
            progress=progress,
        )
    if as_json:
        console.json(report)
    else:
        clips = f"{report.shape[0]:,} of {report.samples:,} samples"
        facts = [("file", report.path), ("clips", clips), ("x", f"float32{list(report.shape)}")]
        console.facts([*facts, ("classes", ", ".join(report.classes))] if report.classes else facts)
    console.notices(report.notes)


def _check_report_rows(report: FeatureCheck, name: str) -> Iterator[tuple[str, str]]:
    """Yield the label and text of each line of a check; `name` is that of the features file.

    The report's `error` is ours against the user's features. `fixed_error` is the same in fixed
    point, and `changed_error` is what remains with the suggested `changes`.
    """
    our_shape, user_shape = (
        " × ".join(map(str, shape)) for shape in (report.shape, report.their_shape)
    )
    yield "shape", f"ours {our_shape}, yours {user_shape}"
    if report.error is None:
        yield "result", "no match: the shapes differ"
    else:
        verdict = "match" if report.matches else "no match"
        limit = f"up to {report.tolerance:g} is a match"
        yield "result", f"{verdict}: they differ by {report.error:.2g} of their range; {limit}"
    if report.layout:
        yield "layout", f"your features are {report.layout}"
    if report.fixed_error not in (None, report.error):
        yield "fixed point", f"differs by {report.fixed_error:.2g}; cores without an FPU use it"
    remaining_error = "" if report.changed_error is None else f", to {report.changed_error:.2g}"
    if report.explained and not report.changes:
        yield "cause", "in your training code; see the note"
    elif report.explained:
        yield "cause", f"they match{remaining_error}, with this in {name}:"
    elif report.changes:
        yield "cause", f"not found; they come closer{remaining_error}, with this in {name}:"
    elif not report.matches:
        yield "cause", "not found"


def _as_toml(change: FeatureChange) -> str:
    """Format a suggested change of a setting as a line of TOML for the features file."""
    # A former value of more than two items is not written out.
    was = "a list" if isinstance(change.was, tuple) and change.was[2:] else _toml(change.was)
    if change.value is None:
        return f"# remove {change.key}, which is {was}"
    return f"{change.key} = {_toml(change.value)}{'' if change.was is None else f'  # not {was}'}"


def _toml(value: object) -> str:
    return json.dumps(int(value) if isinstance(value, float) and value.is_integer() else value)
