"""The command `tinymlaas inspect`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import JsonOption, model_path
from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import OPTIONS, READING, Options, flag

if TYPE_CHECKING:
    from tinymlaas.contract.results.data_set_summary import DataSetSummary


@job_options("shapes", "signature", *READING, "classes", "classes_encoding")
def inspect(
    model: Annotated[
        Path,
        typer.Argument(
            metavar="MODEL|DATA",
            parser=model_path,
            help="A model, module or image; or a folder, ZIP file, table, sound or NumPy file.",
        ),
    ],
    options: Options,
    rate: Annotated[
        str | None,
        typer.Option(metavar="HZ", help="A data set's rate; default: by its time stamps."),
    ] = None,
    axes: Annotated[
        int | None,
        typer.Option(
            min=1, metavar="N", help="The number of sensor axes, if each row is a whole window."
        ),
    ] = None,
    is_table: Annotated[
        bool, typer.Option("--table", help="Each row is a sample, and not a reading of a signal.")
    ] = False,
    regression: Annotated[
        str | None, typer.Option(metavar="COLUMN", help="The column of values to predict.")
    ] = None,
    index: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE.csv",
            readable=False,
            help="Write a table of the takes, to correct; if it exists, read the data as it says.",
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show a model's operators and size, or what a data set holds."""
    from tinymlaas.client.orders.data_set_summary import inspect_data, is_new_index
    from tinymlaas.client.orders.model_files import is_data_set
    from tinymlaas.contract.python_interface import with_cli_flags
    from tinymlaas.prepare.frameworks.model_folders import find_kind

    output = Output(as_json)
    options = options.checked(flag)
    if _inspect_own_file(model, output):
        return
    reading = {name: options[name] for name in READING} | {"rate": rate, "axes": axes}
    reading |= {"classes": options.classes, "classes_encoding": options.classes_encoding}
    reading |= {"table": is_table, "regression": regression, "index": index}
    if not is_data_set(model):
        data_options = [name for name, value in reading.items() if value]
        if not data_options:
            _inspect_model(model, options, output)
            return
        if model.is_file() and find_kind(model.name):
            flags = ", ".join(flag(x) if x in OPTIONS else f"--{x}" for x in data_options)
            raise UsageError(f"{model.name} is a model, and not a data set: leave out {flags}")
    writes_index = index is not None and is_new_index(index)
    with output.progress():
        data_set = with_cli_flags(inspect_data)(model, **reading)
    if as_json:
        output.json(data_set)
    else:
        show_data_set(output, data_set)
    output.notices(data_set.notes)
    if writes_index:
        output.notices([f"wrote {index}: correct it, and give it to 'train' with --index"])
    elif index is not None:
        output.notices([f"the data was read as {index} says; to write a new index, delete it"])


def show_data_set(output: Output, data_set: DataSetSummary) -> None:
    """Print how a data set was read, without its notes."""
    from tinymlaas.client.reports.render.data_sets import list_class_rows, list_data_set_facts

    output.facts(list_data_set_facts(data_set))
    output.line("")
    output.columns(list_class_rows(data_set))


def _inspect_own_file(path: Path, output: Output) -> bool:
    """Describe a module or an image, and return whether `path` is one.

    Raises:
        UsageError: it is another file that tinymlaas has written.
    """
    from tinymlaas.client.own_files import OwnKind, identify_own_file

    kind = identify_own_file(path)
    if kind is None:
        return False
    if kind not in (OwnKind.MODULE, OwnKind.IMAGE):
        raise UsageError(f"{path.name} is {kind.value}")
    from tinymlaas.client.reports.module_description import (
        describe_image_file,
        describe_module_file,
    )

    describe = describe_module_file if kind is OwnKind.MODULE else describe_image_file
    summary, facts = describe(path)
    if output.as_json:
        output.json(summary)
    else:
        output.facts(facts)
    output.notices(["inspect does not check signatures"])
    return True


def _inspect_model(model: Path, options: Options, output: Output) -> None:
    from tinymlaas.client.reports.render import reports as render
    from tinymlaas.client.workflows.local.this_machine import LocalMachine

    with output.progress():
        inspection = LocalMachine().inspect(model, options)
    output.notices(inspection.notes)
    if output.as_json:
        output.json(inspection.summary)
    else:
        output.show(render.render_model_summary(model.name, inspection.summary))
