"""The commands `tinymlaas boards`, `boards show` and `boards check`."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli import completion
from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.client.reports import terminal
from tinymlaas.contract.errors import InvalidBoard, UsageError
from tinymlaas.contract.requests.options import Options, flag

if TYPE_CHECKING:
    from tinymlaas.targets.catalog import Board

app = typer.Typer(help="Boards: list them, show one, check your own profile.", add_completion=False)


@app.callback(invoke_without_command=True)
def boards(context: typer.Context, as_json: JsonOption = False) -> None:
    """List the boards known."""
    if context.invoked_subcommand is None:
        from tinymlaas.client.reports.render import catalog as render_catalog
        from tinymlaas.targets import catalog

        profiles = catalog.all_boards()
        output = Output(as_json)
        if as_json:
            output.json(catalog.BoardList(boards=tuple(profiles)))
        else:
            output.show(render_catalog.boards_table(profiles))
            for line in render_catalog.unused_npu_lines(profiles):
                output.line(line)
        user_boards = catalog.load_user_boards()
        if not as_json:
            for board in user_boards.boards.values():
                output.line(f"your own: {board.profile.name}, {board.path}")
        output.notices(
            (*user_boards.remarks, *(str(error) for error in user_boards.broken.values()))
        )


@app.command("show")
@job_options("clock", "flash_size", "ram_size")
def boards_show(
    name: Annotated[str, typer.Argument(metavar="NAME", autocompletion=completion.boards)],
    options: Options,
    as_toml: Annotated[
        bool, typer.Option("--toml", help="Print the board's profile, to save and edit.")
    ] = False,
    file: Annotated[
        Path | None,
        typer.Option(
            "-o", "--output", metavar="FILE.toml", readable=False, help="Write its profile there."
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show one board in full; NAME is anything that --board takes."""
    from tinymlaas.client.reports.render import catalog as render_catalog
    from tinymlaas.targets import catalog
    from tinymlaas.targets.overrides import Overrides

    if (as_toml or file) and as_json:
        raise UsageError("give one of --toml and --json: they select different output formats")
    board = catalog.find(name, Overrides.of(options.checked(flag)))
    output = Output(as_json)
    output.notices(board.remarks)
    if file is not None:
        _write_profile(board, file)
        output.line(f"profile     {file}")
    elif as_toml:
        sys.stdout.write(board.to_toml())
    elif as_json:
        output.json(board.profile)
    else:
        output.show(render_catalog.board_details_table(board.profile))


def _write_profile(board: Board, file: Path) -> None:
    """Write the board's profile to `file`, renamed after the file as `boards check` requires."""
    from tinymlaas.client.delivery.module_files import check_file, write_file
    from tinymlaas.targets.derived_profiles import to_board_name
    from tinymlaas.targets.profile_files import is_profile

    if not is_profile(file.name):
        raise UsageError(f"-o {file}: a board profile's name ends in .toml")
    if file.exists():  # it may have been edited
        raise UsageError(f"-o {file}: the file exists; remove it, or name another")
    check_file(file)
    line = f'name = "{to_board_name(file.stem)}"'
    write_file(file, re.sub(r"(?m)^name *=.*", line, board.to_toml(), count=1).encode())


@app.command("check")
def boards_check(
    file: Annotated[Path, typer.Argument(metavar="FILE.toml", readable=False)],
) -> None:
    """List all mistakes of a board profile, each with its line."""
    from tinymlaas.client.diagnostics.chip_check import check_chip
    from tinymlaas.targets import check

    mistakes = [*check.check_file(file, check_chip), *check.find_profile_warnings(file)]
    for mistake in mistakes:
        terminal.write(sys.stderr, f"{file}:{mistake}")
    count = sum(not mistake.warning for mistake in mistakes)
    if count:
        raise InvalidBoard(
            f"{file}: {count} mistake{'s' if count > 1 else ''} found. Correct the file, and check "
            "it again"
        )
    Output().line(f"ok: {file}")
