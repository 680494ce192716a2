"""The command `tinymlaas image`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.arguments import JsonOption, KeyOption, MeaningOption, ModulePath
from tinymlaas.cli.fleet_options import SignWithOption
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError


def image(
    module: ModulePath,
    output: Annotated[
        Path | None,
        typer.Option("-o", "--output", metavar="FILE", help="Default: MODULE.tmi."),
    ] = None,
    version: Annotated[
        int | None,
        typer.Option(metavar="N", help="Devices refuse older versions. Default: the Unix time."),
    ] = None,
    address: Annotated[
        str | None, typer.Option(metavar="0x10000", help="For AVR: the slot's address, in bytes.")
    ] = None,
    meaning: MeaningOption = None,
    key: KeyOption = None,
    as_json: JsonOption = False,
    sign_with: SignWithOption = None,
) -> None:
    """Make a module's image, which devices install over the air.

    The module is verified first, and the image is run in the simulator.
    """
    from tinymlaas.tools import modules
    from tinymlaas.tools.module_tools import images

    lines = Output(as_json)
    try:
        slot = None if address is None else int(address, 0)
    except ValueError:
        raise UsageError("--address takes a number, as in 0x10000 or 65536") from None
    checked = modules.verify(module, key)
    target = output or module.with_suffix(".tmi")
    made = images.write_image(
        checked, target, version, slot, meaning=meaning, sign_with=sign_with, module=module
    )
    if as_json:
        lines.json(made)
        return
    lines.notices(made.remarks)
    lines.line(f"{made.file}: {made.bytes:,} bytes, version {made.version}, run on {made.machine}")
