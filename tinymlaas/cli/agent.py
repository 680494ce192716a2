"""The command `tinymlaas agent`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.output import Output


def agent(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="A new folder for the sources.")],
    board: Annotated[
        str | None, typer.Option(metavar="NAME", help="Fill in this board's core and flash.")
    ] = None,
    key: Annotated[
        list[Path] | None,
        typer.Option(
            metavar="FILE.pub",
            readable=False,
            help="A public key that the device trusts; repeatable. Default: your own key.",
        ),
    ] = None,
) -> None:
    """Write the C sources that let firmware install modules over the air."""
    from tinymlaas.client.images import own_key
    from tinymlaas.devices.export import export, remarks_on
    from tinymlaas.signing.keys import load_public_key
    from tinymlaas.signing.trust import MAX_KEY_BYTES
    from tinymlaas.system.inputs import read_input

    output = Output()
    trusted = [load_public_key(read_input(path, "key", MAX_KEY_BYTES)) for path in key or ()]
    if not trusted:
        own, remarks = own_key()
        output.notices(remarks)
        trusted = [own]
    for path in export(folder, board, trusted):
        output.line(f"{folder / path}")
    output.notices(remarks_on(board))
    output.line(f"fill in {folder / 'port.c'} for your board")
