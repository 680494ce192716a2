"""Declares the debug probe options of commands, and asks for consent before a board is used."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.client.reports import terminal
from tinymlaas.contract.errors import UsageError

if TYPE_CHECKING:
    from tinymlaas.module.verify.probe.connection import ProbeSetup

_PANEL = "Through a debug probe"

GdbOption = Annotated[
    str | None,
    typer.Option(
        "--gdb",
        metavar="HOST:PORT",
        rich_help_panel=_PANEL,
        help="Run on the board that this GDB server controls.",
    ),
]
ProbeOption = Annotated[
    bool,
    typer.Option("--probe", rich_help_panel=_PANEL, help="Start pyOCD or OpenOCD for the board."),
]
ProbeIdOption = Annotated[
    str | None,
    typer.Option(
        "--probe-id",
        metavar="SERIAL",
        rich_help_panel=_PANEL,
        help="The probe's serial number, if you have several.",
    ),
]
ProbeTargetOption = Annotated[
    list[str] | None,
    typer.Option(
        "--probe-target",
        metavar="NAME",
        rich_help_panel=_PANEL,
        help="pyOCD's target, or OpenOCD's .cfg; repeatable.",
    ),
]
FlashOption = Annotated[
    bool,
    typer.Option("--flash", rich_help_panel=_PANEL, help="Run from free flash, not from RAM."),
]
RamAddressOption = Annotated[
    str | None,
    typer.Option(
        "--ram-address",
        metavar="0x…",
        rich_help_panel=_PANEL,
        help="The start of the RAM that the run may borrow.",
    ),
]
FlashRangeOption = Annotated[
    str | None,
    typer.Option(
        "--flash-range", metavar="START:END", rich_help_panel=_PANEL, help="Borrow only this flash."
    ),
]
FirmwareOption = Annotated[
    Path | None,
    typer.Option(
        "--firmware",
        metavar="FILE",
        readable=False,
        rich_help_panel=_PANEL,
        help="The firmware's ELF or map file, to find free memory.",
    ),
]
LayerTimesOption = Annotated[
    bool, typer.Option("--profile", rich_help_panel=_PANEL, help="Time each layer too.")
]
YesOption = Annotated[
    bool,
    typer.Option("--yes", rich_help_panel=_PANEL, help="Do not ask before using the board."),
]


def probe_connection(
    gdb: str | None,
    probe: bool,
    probe_id: str | None,
    probe_target: list[str] | None,
    flash: bool,
    ram_address: str | None,
    timeout: float,
    flash_range: str | None = None,
    firmware: Path | None = None,
) -> ProbeSetup | None:
    """Return the debug probe connection that the options describe, or None if there is none.

    Raises:
        UsageError: they contradict each other, or one is malformed.
    """
    if gdb is not None and (probe or probe_id or probe_target):
        raise UsageError(
            "--gdb uses a server that runs already, so it cannot be combined with --probe, "
            "--probe-id or --probe-target"
        )
    if flash_range is not None and not flash:
        raise UsageError("--flash-range needs --flash")
    if gdb is None and not (probe or probe_id or probe_target):
        probe_flags = {
            "--flash": flash or None,
            "--ram-address": ram_address,
            "--firmware": firmware,
        }
        if unused := [name for name, value in probe_flags.items() if value is not None]:
            raise UsageError(f"{unused[0]} needs --probe or --gdb")
        return None
    from tinymlaas.module.verify.probe.connection import ProbeSetup, parse_flash_range
    from tinymlaas.module.verify.probe.firmware_layout import read_firmware_layout

    try:
        ram = None if ram_address is None else int(ram_address, 0)
    except ValueError:
        raise UsageError("--ram-address takes a number, such as 0x20010000") from None
    return ProbeSetup(
        gdb=gdb,
        probe_id=probe_id,
        targets=tuple(probe_target or ()),
        flash=flash,
        ram=ram,
        timeout=timeout,
        flash_range=None if flash_range is None else parse_flash_range(flash_range),
        firmware=None if firmware is None else read_firmware_layout(firmware),
        warn=lambda text: terminal.write(sys.stderr, f"warning: {text}"),
    )


def confirm_board_use(text: str, yes: bool) -> None:
    """Print what is about to happen to the attached board, and return only if the user agrees.

    Raises:
        UsageError: the user has declined, or cannot be asked.
    """
    terminal.write(sys.stderr, text)
    if yes:
        return
    if sys.stdin is None or not sys.stdin.isatty():
        raise UsageError(
            "there is no terminal to ask for permission to use the board: add --yes to agree"
        )
    print("Continue? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise UsageError("cancelled: the board was not touched")
