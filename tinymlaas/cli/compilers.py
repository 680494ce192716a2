"""The commands `tinymlaas compilers` and `compilers check`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.output import Output

app = typer.Typer(add_completion=False)


@app.callback(invoke_without_command=True)
def compilers(context: typer.Context, as_json: JsonOption = False) -> None:
    """List the compilers and what each can do."""
    if context.invoked_subcommand is not None:
        return
    from tinymlaas.client.reports.render import catalog as render_catalog
    from tinymlaas.client.workflows.local import this_machine

    output = Output(as_json)
    compiler_list = this_machine.list_compilers()
    if as_json:
        output.json(compiler_list)
    else:
        entries = (*compiler_list.compilers, *compiler_list.for_accelerators)
        missing = compiler_list.unavailable | compiler_list.not_installed
        sources = {c.description.name: c.sources for c in entries}
        rows = [(c.description, c.origin) for c in entries]
        output.show(render_catalog.compilers_table(rows, missing, sources))


@app.command("check")
def compilers_check(
    compiler: Annotated[
        str, typer.Argument(metavar="FOLDER", help="A compiler's folder, or a built-in one's name.")
    ],
    board: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Test on these boards. Default: two that suit it."),
    ] = None,
    model: Annotated[
        list[Path] | None,
        typer.Option(metavar="FILE", readable=False, help="Test with your models, not small ones."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Test a compiler against the plugin interface."""
    from tinymlaas.cli.errors import silence_logs
    from tinymlaas.cli.options import parse_boards
    from tinymlaas.client.diagnostics.conformance.plugin_checks import check
    from tinymlaas.contract.results.compiler_check import Mark

    output = Output(as_json)
    silence_logs()
    boards = [name for text in board or () for name in parse_boards(text)]
    with output.progress() as progress:
        report = check(compiler, boards, model or (), progress)
    failed = sum(test.mark is Mark.FAILED for test in report.tests)
    if as_json:
        output.json(report)
    else:
        for test in report.tests:
            output.line(f"{test.mark:8} {test.name}")
            for line in (*test.reasons, *(f"| {log_line}" for log_line in test.log)):
                output.line(f"         {line}")
        output.line(
            f"{failed} of {len(report.tests)} tests failed" if failed else f"ok: {compiler}"
        )
    if failed:
        raise typer.Exit(1)
