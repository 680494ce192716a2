"""The commands `tinymlaas boards`, `boards show` and `boards check`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli import completion, terminal
from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import InvalidBoard, UsageError

app = typer.Typer(help="Boards: list them, show one, check your own profile.", add_completion=False)


@app.callback(invoke_without_command=True)
def boards(context: typer.Context, as_json: JsonOption = False) -> None:
    """List the boards known."""
    if context.invoked_subcommand is None:
        from tinymlaas.cli.render import catalog as render_catalog
        from tinymlaas.targets import catalog

        profiles = catalog.all_boards()
        output = Output(as_json)
        if as_json:
            output.json(catalog.BoardList(boards=tuple(profiles)))
        else:
            output.show(render_catalog.boards(profiles))
        own = catalog.own_boards()
        if not as_json:
            for board in own.boards.values():
                output.line(f"your own: {board.profile.name}, {board.path}")
        output.notices((*own.remarks, *(str(each) for each in own.broken.values())))


@app.command("show")
def boards_show(
    name: Annotated[str, typer.Argument(metavar="NAME", autocompletion=completion.boards)],
    as_toml: Annotated[
        bool, typer.Option("--toml", help="Print its profile, to save and edit.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Show one board in full."""
    from tinymlaas.cli.render import catalog as render_catalog
    from tinymlaas.targets import catalog

    if as_toml and as_json:
        raise UsageError("give one of --toml and --json")
    found = catalog.find(name)
    output = Output(as_json)
    output.notices(found.remarks)
    if as_toml:
        sys.stdout.write(catalog.read_text(found.path))
    elif as_json:
        output.json(found.profile)
    else:
        output.show(render_catalog.board(found.profile))


@app.command("check")
def boards_check(
    file: Annotated[Path, typer.Argument(metavar="FILE.toml", readable=False)],
) -> None:
    """List all mistakes of a board profile, each with its line."""
    from tinymlaas.client.chip_check import check_chip
    from tinymlaas.targets import check

    found = check.check_file(file, check_chip)
    for mistake in found:
        terminal.write(sys.stderr, f"{file}:{mistake}")
    count = sum(not mistake.warning for mistake in found)
    if count:
        raise InvalidBoard(f"{file}: {count} mistake{'s' if count > 1 else ''} found")
    Output().line(f"ok: {file}")
